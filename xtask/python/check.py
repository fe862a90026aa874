#!/usr/bin/env python3
"""Checks every Python file that git tracks or would track: lints and format with ruff, types with mypy.

    xtask/python/check.py         changes no file of the work tree
    xtask/python/check.py --fix   first formats the files and applies ruff's safe fixes

tests/install installs the versions in requirements.txt.
"""

import argparse
import fcntl
import pathlib
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TOOLS = ROOT / "target/tools/python-checks"


def succeeds(*command: str | pathlib.Path) -> bool:
    return subprocess.run(command, cwd=ROOT).returncode == 0


def is_installed() -> bool:
    stamp = TOOLS / "installed"
    return stamp.exists() and stamp.read_bytes() == (HERE / "requirements.txt").read_bytes()


def python_files() -> list[pathlib.Path]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.py"]
    names = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\0")
    # Git also lists deleted files until the deletion is staged.
    return sorted({pathlib.Path(name) for name in names if (ROOT / name).is_file()})


def failed_checks(files: list[pathlib.Path], fixes: bool) -> list[str]:
    ruff, mypy = TOOLS / "bin/ruff", TOOLS / "bin/mypy"
    if fixes:
        succeeds(ruff, "check", "--no-cache", "--quiet", "--fix-only", *files)
        succeeds(ruff, "format", "--no-cache", "--quiet", *files)
    passed = {
        "ruff check": succeeds(ruff, "check", "--no-cache", "--quiet", *files),
        "ruff format (--fix corrects it)": succeeds(ruff, "format", "--no-cache", "--quiet", "--check", *files),
    }
    flags = [f"--config-file={HERE / 'mypy.ini'}", f"--cache-dir={TOOLS / 'mypy-cache'}", "--no-error-summary"]
    # One run for each folder, because mypy refuses two modules with the same name.
    for folder in sorted({file.parent for file in files}):
        passed[f"mypy in {folder}"] = succeeds(mypy, *flags, *(file for file in files if file.parent == folder))
    return [name for name, has_passed in passed.items() if not has_passed]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--fix", action="store_true", help="format the files and apply ruff's safe fixes first")
    options = parser.parse_args()
    if not is_installed():
        sys.exit("the current versions of ruff and mypy are missing: run tests/install")
    files = python_files()
    with open(TOOLS / "lock", "w") as lock:
        # Another run may be writing mypy's cache.
        fcntl.flock(lock, fcntl.LOCK_EX)
        failed = failed_checks(files, options.fix)
    if failed:
        print(f"FAILED: {', '.join(failed)}", file=sys.stderr)
        return 1
    print(f"{len(files)} Python files pass ruff and mypy")
    return 0


if __name__ == "__main__":
    sys.exit(main())
