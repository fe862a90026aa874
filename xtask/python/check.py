#!/usr/bin/env python3
"""Checks every Python file that git tracks or would track: lints and format with ruff, types with mypy.

    xtask/python/check.py         changes no file of the work tree
    xtask/python/check.py --fix   first formats the files and applies ruff's safe fixes

The first run installs the versions in requirements.txt below the target folder. Exit code 77 means that this failed.
"""

import argparse
import fcntl
import os
import pathlib
import subprocess
import sys
import time

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CANNOT_RUN = 77
# The network may fail for a moment.
SECONDS_BEFORE_ATTEMPTS = (0, 5, 20)


def succeeds(*command: str | pathlib.Path) -> bool:
    return subprocess.run(command, cwd=ROOT).returncode == 0


def install(venv: pathlib.Path) -> str | None:
    """Installs the tools unless they are there. Returns the reason if that fails."""
    requirements, stamp = HERE / "requirements.txt", venv / "installed"
    # A virtual environment works only in its folder, and with the Python that made it.
    wanted = f"{venv}\n{sys.version}\n{requirements.read_text()}"
    if stamp.exists() and stamp.read_text() == wanted:
        return None
    if not succeeds(sys.executable, "-m", "venv", "--clear", venv):
        return "Python cannot make a virtual environment (Debian: python3-venv)"
    flags = ["--quiet", "--disable-pip-version-check", "--no-compile", "--require-hashes"]
    for seconds in SECONDS_BEFORE_ATTEMPTS:
        time.sleep(seconds)
        if succeeds(venv / "bin/python", "-m", "pip", "install", *flags, "-r", requirements):
            stamp.write_text(wanted)
            return None
    return f"pip failed {len(SECONDS_BEFORE_ATTEMPTS)} times; see its messages above"


def python_files() -> list[pathlib.Path]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.py"]
    names = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\0")
    # Git also lists deleted files until the deletion is staged.
    return sorted({pathlib.Path(name) for name in names if (ROOT / name).is_file()})


def failed_checks(tools: pathlib.Path, files: list[pathlib.Path], fixes: bool) -> list[str]:
    ruff, mypy = tools / "venv/bin/ruff", tools / "venv/bin/mypy"
    if fixes:
        succeeds(ruff, "check", "--no-cache", "--quiet", "--fix-only", *files)
        succeeds(ruff, "format", "--no-cache", "--quiet", *files)
    passed = {
        "ruff check": succeeds(ruff, "check", "--no-cache", "--quiet", *files),
        "ruff format (--fix corrects it)": succeeds(ruff, "format", "--no-cache", "--quiet", "--check", *files),
    }
    flags = [f"--config-file={HERE / 'mypy.ini'}", f"--cache-dir={tools / 'mypy-cache'}", "--no-error-summary"]
    # One run for each folder, because mypy refuses two modules with the same name.
    for folder in sorted({file.parent for file in files}):
        passed[f"mypy in {folder}"] = succeeds(mypy, *flags, *(file for file in files if file.parent == folder))
    return [name for name, has_passed in passed.items() if not has_passed]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--fix", action="store_true", help="format the files and apply ruff's safe fixes first")
    options = parser.parse_args()
    files = python_files()
    tools = pathlib.Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve() / "python-tools"
    tools.mkdir(parents=True, exist_ok=True)
    with open(tools / "lock", "w") as lock:
        # Another run may be installing the tools or writing mypy's cache.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if why := install(tools / "venv"):
            print(f"ruff and mypy could not be installed: {why}", file=sys.stderr)
            return CANNOT_RUN
        failed = failed_checks(tools, files, options.fix)
    if failed:
        print(f"FAILED: {', '.join(failed)}", file=sys.stderr)
        return 1
    print(f"{len(files)} Python files pass ruff and mypy")
    return 0


if __name__ == "__main__":
    sys.exit(main())
