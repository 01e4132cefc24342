"""Run one coverage-guided fuzzer: `python -m tests.fuzz TARGET [LIBFUZZER OPTION | INPUT FILE ...]`.

`make fuzz` runs each target under the sanitizers. The corpus and any failing input are kept in build/fuzz/TARGET.
"""

import logging
import os
import sys
import tempfile
from hashlib import sha1
from pathlib import Path

import atheris

ROOT = Path(__file__).resolve().parents[2]
INSTRUMENTED = ("commands", "modules", "persistence", "protocol", "scripting", "storage")
"""The packages of node/ whose coverage guides the fuzzer, as does all C code. Instrumenting Python code is slow."""

INPUT_MAX_BYTES = 4096
INPUT_TIMEOUT_S = 30


def list_other_modules() -> list[str]:
    paths = (path.relative_to(ROOT) for top in ("client", "gossip", "node") for path in (ROOT / top).rglob("*.py"))
    others = (path.with_suffix("").parts for path in paths)
    return [".".join(("pyredis_cluster", *parts)) for parts in others if parts[1] not in INSTRUMENTED]


def main(name: str, *arguments: str) -> None:
    directory = ROOT / "build/fuzz" / name
    (corpus := directory / "corpus").mkdir(parents=True, exist_ok=True)
    options = [each for each in arguments if each.startswith("-")]
    inputs = [os.path.abspath(each) for each in arguments if each not in options]
    logging.getLogger("pyredis").setLevel(logging.ERROR)
    with tempfile.TemporaryDirectory() as working_directory:
        os.chdir(working_directory)
        with atheris.instrument_imports(include=["pyredis_cluster"], exclude=list_other_modules()):
            from .targets import TARGETS

            target = TARGETS[name]()
            for seed in target.seeds():  # This also imports the modules that a node loads on first use.
                (corpus / sha1(seed).hexdigest()).write_bytes(seed)
        limits = [f"-max_len={INPUT_MAX_BYTES}", f"-timeout={INPUT_TIMEOUT_S}", f"-artifact_prefix={directory}/"]
        atheris.Setup([sys.argv[0], *limits, *options, *(inputs or [str(corpus)])], target.check)
        atheris.Fuzz()


main(*sys.argv[1:])
