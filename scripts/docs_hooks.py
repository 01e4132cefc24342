"""MkDocs hooks: generate the reference pages, and include the files outside docs/ that the pages link to."""

import posixpath
import re
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

import pyredis_cluster
from directives_page import directives_page
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from pyredis_cluster import modules, recipes, testing
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.execution.acl.categories import acl_categories
from pyredis_cluster.node.main import create_server

ROOT = Path(__file__).resolve().parents[1]
ROOT_PAGES = ("ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md")
RELATIVE_LINK = re.compile(r"\[([^\]]+)\]\(([^)#:]+)(#[^)]*)?\)")


def api_page() -> Iterator[str]:
    yield "# Python API"
    for package in (pyredis_cluster, recipes, testing, modules):
        for name in package.__all__:
            member = getattr(package, name)
            if hasattr(member, "__qualname__") and member.__module__.startswith("pyredis_cluster"):
                yield f"\n::: {member.__module__}.{member.__qualname__}"
                yield f"    options:\n      heading: {package.__name__}.{name}\n      inherited_members: true"


def cli_page() -> Iterator[str]:
    yield "::: mkdocs-click"
    yield "    :module: pyredis_cluster.cli.commands.main\n    :command: cli\n    :prog_name: pyredis-cluster"


def commands_page() -> Iterator[str]:
    yield "# Commands"
    table = create_server(Config()).table
    commands = [each for each in table.each() if not each.subcommands]
    for group, members in groupby(sorted(commands, key=lambda each: each.group), key=lambda each: each.group):
        yield f"\n## {group.capitalize()}"
        for command in members:
            yield f"\n### {command.name.upper().replace('|', ' ')}\n\n```\n{command.syntax}\n```\n"
            yield f"{command.summary}\n\nACL categories: {', '.join(acl_categories(command))}."


def on_files(files: Files, config: MkDocsConfig) -> Files:
    def add(uri: str, content: str | bytes) -> None:
        if (existing := files.get_file_from_path(uri)) is not None:
            files.remove(existing)
        files.append(File.generated(config, uri, content=content))

    def relink(page: Path, folder: str) -> str:
        def replace(link: re.Match[str]) -> str:
            target = posixpath.normpath(posixpath.join(page.parent.relative_to(ROOT).as_posix(), link[2]))
            if (ROOT / target).is_dir():
                return link[1]
            if not target.startswith("docs/") and target not in ROOT_PAGES:
                add(uri := f"source/{target.removesuffix('.txt')}.txt", (ROOT / target).read_bytes())
                target = uri
            return f"[{link[1]}]({posixpath.relpath(target.removeprefix('docs/'), folder or '.')}{link[3] or ''})"

        return RELATIVE_LINK.sub(replace, page.read_text())

    for page in (*(ROOT / "docs").rglob("*.md"), *(ROOT / name for name in ROOT_PAGES)):
        uri = page.relative_to(ROOT).as_posix().removeprefix("docs/")
        add(uri, relink(page, posixpath.dirname(uri)))
    for name, generate in (
        ("api", api_page),
        ("cli", cli_page),
        ("directives", directives_page),
        ("commands", commands_page),
    ):
        add(f"reference/{name}.md", "\n".join(generate()))
    return files
