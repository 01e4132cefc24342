"""Build and check the source distribution and the wheels of a release (`make release`).

Every wheel includes the C extension, targets an old glibc and installs without a compiler.
"""

from __future__ import annotations

import argparse
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PYTHONS = ("3.14", "3.15")
INSTALLED_PYTHONS = ROOT / "build" / "pythons"
"""Where `make pythons` installs the interpreters."""
MACHINES = ("x86_64", "aarch64")
GLIBC = "2.17"
"""The glibc version of manylinux2014, the oldest for which the dependencies have wheels."""
CHECK = Path(__file__).with_name("test_distribution.py")
COMPILER = """#!/bin/sh
exec {zig} cc -target {machine}-linux-gnu.{glibc} "$@"
"""
JOBS = os.cpu_count() or 1


class ReleaseError(Exception):
    """A release step failed. The message is shown to the user."""


def run(*command: str | Path, log: Path, **environment: str) -> None:
    """Run a command in the log file's directory and append its output to the log.

    Raises:
        ReleaseError: If the command fails. The message includes the end of the log.
    """
    with log.open("ab") as output:
        variables = os.environ | environment
        done = subprocess.run(command, stdout=output, stderr=output, env=variables, cwd=log.parent, check=False)
    if done.returncode:
        tail = "\n".join(log.read_text(errors="replace").splitlines()[-30:])
        raise ReleaseError(f"{' '.join(map(str, command))} failed. The end of {log}:\n{tail}")


def find_pythons(versions: list[str]) -> dict[str, str]:
    """Map each Python version to an interpreter, preferring those from `make pythons` to those on PATH.

    Raises:
        ReleaseError: If a version has no working interpreter with C headers.
    """
    found = {}
    for version in versions:
        candidates = [INSTALLED_PYTHONS / version / "bin" / f"python{version}", shutil.which(f"python{version}")]
        for program in filter(None, candidates):
            # Run the interpreter: a pyenv shim is on PATH even if its version is unavailable.
            probe = "import sysconfig, os.path; assert os.path.exists(sysconfig.get_path('include') + '/Python.h')"
            if Path(program).exists() and not subprocess.run([program, "-c", probe], capture_output=True).returncode:
                found[version] = str(program)
                break
    if missing := [version for version in versions if version not in found]:
        names = ", ".join(f"python{version}" for version in missing)
        raise ReleaseError(
            f"cannot find {names} with C headers. Run `make pythons` or `uv python install {' '.join(missing)}`, "
            "or choose other versions with PYTHONS=3.15."
        )
    return found


def compiler(machine: str, directory: Path) -> Path:
    """Write a `cc` wrapper that compiles for `machine` and `GLIBC` with Zig, and return its path."""
    import ziglang

    path = directory / f"cc-{machine}"
    zig = Path(ziglang.__file__).with_name("zig")
    path.write_text(COMPILER.format(zig=zig, machine=machine, glibc=GLIBC))
    path.chmod(0o755)
    return path


def build_wheel(python: str, version: str, machine: str, source: Path, output: Path, work: Path) -> Path:
    """Build a manylinux wheel from the source distribution and return its path."""
    name = f"{version}-{machine}"
    home = work / name
    home.mkdir()
    log = home / "log"
    cc = compiler(machine, home)
    tag = f"cpython-{version.replace('.', '')}-{machine}-linux-gnu"
    run(python, "-m", "venv", home / "venv", log=log)
    run(
        *(home / "venv/bin/pip", "wheel", "--disable-pip-version-check", "--verbose", "--no-deps", "--no-cache-dir"),
        *("--wheel-dir", home / "built", source),
        log=log,
        CC=str(cc),
        LDSHARED=f"{cc} -shared",
        SETUPTOOLS_EXT_SUFFIX=f".{tag}.so",
        _PYTHON_HOST_PLATFORM=f"linux-{machine}",
    )
    (built,) = (home / "built").glob("*.whl")
    # The extension is optional, so the build succeeds even if it fails to compile.
    if not any(name.endswith(f"_native.{tag}.so") for name in zipfile.ZipFile(built).namelist()):
        raise ReleaseError(f"{built.name} has no C extension: see {log}")
    # auditwheel tags the wheel with the oldest glibc that it supports.
    programs = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # auditwheel needs patchelf.
    command = (sys.executable, "-m", "auditwheel", "repair", "--wheel-dir", home / "repaired", built)
    run(*command, log=log, PATH=programs)
    (repaired,) = (home / "repaired").glob("*.whl")
    if f"manylinux_{GLIBC.replace('.', '_')}_{machine}" not in repaired.name:
        raise ReleaseError(f"{repaired.name} needs a later glibc than {GLIBC}")
    return Path(shutil.move(repaired, output / repaired.name))


def build(pythons: dict[str, str], output: Path, work: Path) -> None:
    """Build the source distribution, then build the wheels from it."""
    shutil.rmtree(output, ignore_errors=True)
    output.mkdir(parents=True)
    run(sys.executable, "-m", "build", "--sdist", "--outdir", output, ROOT, log=work / "sdist.log")
    (source,) = output.glob("*.tar.gz")
    wanted = [(version, machine) for machine in MACHINES for version in pythons]
    with ThreadPoolExecutor(JOBS) as pool:
        made = pool.map(lambda each: build_wheel(pythons[each[0]], *each, source, output, work), wanted)
        for wheel in made:
            print(f"built   {wheel.name}", flush=True)
    run(sys.executable, "-m", "twine", "check", "--strict", *sorted(output.iterdir()), log=work / "twine.log")


def check(version: str, python: str, pattern: str, output: Path, work: Path) -> None:
    """Install the distribution that matches `pattern` in a new environment, and test it there.

    It is tested first without its extras and then with them. Only a source distribution may use a compiler.
    """
    found = [*output.glob(pattern)]
    if len(found) != 1:
        raise ReleaseError(f"{output} has {len(found)} files named {pattern}")
    [package] = found
    home = work / f"check-{version}{package.suffix}"
    home.mkdir()
    log, programs = home / "log", home / "venv" / "bin"
    run(python, "-m", "venv", home / "venv", log=log)
    shutil.copy(CHECK, home)
    bare = {"PATH": str(programs), "PIP_ONLY_BINARY": ":all:"}
    install = (programs / "pip", "install", "--disable-pip-version-check")
    test = (programs / "pytest", "-p", "no:cacheprovider", CHECK.name, "-k")
    run(*install, package, "pytest", log=log, **(bare if package.suffix == ".whl" else {}))
    run(*test, "not extras", log=log, **bare)
    run(*install, "pyredis-cluster[all]", log=log, **bare)  # The installed version satisfies the name.
    run(*test, "extras", log=log, **bare)
    print(f"checked {package.name} on Python {version}", flush=True)


def main() -> int:
    """Run the requested steps and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", nargs="?", choices=["build", "check"], help="run only this step")
    parser.add_argument("--pythons", nargs="+", default=PYTHONS, metavar="VERSION")
    parser.add_argument("--output", type=Path, default=ROOT / "dist")
    options = parser.parse_args()
    work = Path(tempfile.mkdtemp(prefix="release-"))
    try:
        pythons = find_pythons(options.pythons)
        if options.step != "check":
            build(pythons, options.output.absolute(), work)
        if options.step != "build":
            for version, python in pythons.items():
                wheel = f"*-cp{version.replace('.', '')}-*{platform.machine()}.whl"
                for pattern in (wheel, "*.tar.gz"):
                    check(version, python, pattern, options.output.absolute(), work)
    except ReleaseError as error:
        print(error, file=sys.stderr)
        return 1
    shutil.rmtree(work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
