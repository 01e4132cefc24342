"""The random mutants of whole nodes are repeatable, and an edit reaches any kind of function."""

import importlib
import re
import subprocess
import sys
from itertools import cycle
from pathlib import Path

import pytest

from tests.simulator.nodes.edits import Edit, Source, apply_patch
from tests.simulator.nodes.mutants.generator import (
    AREAS,
    ROOT,
    choose_mutant,
    find_mutant,
    list_files,
    list_sites,
    load_file,
)

MODULE = """
from contextlib import contextmanager

class Base:
    def get(self):
        return 10

class Derived(Base):
    def get(self):
        return super().get() + 1

    @property
    def size(self):
        return self.__size + 1

    @size.setter
    def size(self, value):
        self.__size = value + 1

@contextmanager
def wrapped(value):
    yield (lambda: value + 1)()
"""


def test_mutants_compile_and_differ_from_their_source_and_each_other() -> None:
    path = "gossip/recovery/rule.py"
    mutants = [mutant for site in list_sites(path) for mutant in site]
    assert len({mutant.name for mutant in mutants}) == len(mutants) > 20
    for mutant in mutants:
        assert find_mutant(mutant.name) == mutant
        assert mutant.function in [function.__qualname__ for function in mutant.compile()]


@pytest.mark.long
def test_areas_take_turns_and_another_process_chooses_the_same_mutants() -> None:
    mutants = [*map(choose_mutant, range(40))]
    for mutant, area in zip(mutants, cycle(AREAS)):
        assert mutant.path in list_files(area)
        assert compile(mutant.edit(), "", "exec") != compile(load_file(mutant.path).text, "", "exec"), mutant
    command = [sys.executable, "-m", "tests.simulator.nodes.mutants", "0-39", "--list"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert re.findall(r"^#\d+ (\S+)", output, re.MULTILINE) == [mutant.name for mutant in mutants]


def test_edit_reaches_properties_decorated_functions_and_closures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "edited_module.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("edited_module")
    apply_patch(Source(module).compile(MODULE.replace("+ 1", "- 1")))
    derived = module.Derived()
    derived.size = 10
    with module.wrapped(10) as value:
        assert (derived.get(), derived.size, value) == (9, 8, 9)


def test_deliberate_bug_can_edit_the_cluster_core() -> None:
    edit = Edit("gossip.state.rate_limit:RateLimit.acquire", "return True", "return False")
    assert [function.__qualname__ for function in edit.compile()] == ["RateLimit.acquire"]
