#!/usr/bin/env python3
"""Chooses the tests of the outer areas, such as the connector, that a change needs.

An area has changed if one of its files in tests/areas.toml is in the last day of commits, or is not committed yet.
"""

import argparse
import pathlib
import subprocess
import sys
import tomllib
from typing import TypedDict

ROOT = pathlib.Path(__file__).resolve().parents[1]
DAY_SECONDS = 24 * 60 * 60


class Area(TypedDict):
    files: list[str]
    tests: str
    always: str


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def has_changed(area: Area) -> bool:
    # The day ends with the newest commit, so a commit gets the same tests whenever it is checked.
    since = int(git("log", "-1", "--format=%ct")) - DAY_SECONDS
    commits = git("rev-list", "--full-history", f"--since-as-filter=@{since}", "HEAD", "--", *area["files"])
    return bool(commits or git("status", "--porcelain", "--", *area["files"]))


def read_areas() -> dict[str, Area]:
    areas: dict[str, Area] = tomllib.loads((ROOT / "tests/areas.toml").read_text())
    for name, area in areas.items():
        for pattern in area["files"]:
            if not git("ls-files", "--", pattern):
                sys.exit(f'tests/areas.toml: no file matches "{pattern}" of the area {name}; correct or delete it')
    return areas


def main() -> None:
    areas = read_areas()
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("changed", help="print the names of the areas that have changed")
    select = commands.add_parser("filter", help="print the filter of nextest for the core and these areas")
    select.add_argument("names", nargs="*", choices=["all", *areas])
    options = parser.parse_args()
    if options.command == "changed":
        print(*(name for name, area in areas.items() if has_changed(area)))
    else:
        others = [area for name, area in areas.items() if {name, "all"}.isdisjoint(options.names)]
        print("all()", *(f"- (({area['tests']}) - ({area['always']}))" for area in others))


if __name__ == "__main__":
    main()
