"""The table of figures and their goals that a benchmark prints."""

import argparse
import sys


class Results:
    """Each row also goes to the standard error as soon as it is known."""

    def __init__(self, options: argparse.Namespace, judges_speed: bool = True) -> None:
        self.rows: list[str] = []
        # The start of the name of each further row.
        self.prefix = ""
        self.judges_speed, self.failed = judges_speed and not options.short, False

    def add(self, name: str, value: float, unit: str, most: float) -> None:
        self.judge(name, f"{value:,.2f} {unit}", f"at most {most:,g} {unit}", value <= most)

    def add_least(self, name: str, value: float, unit: str, least: float) -> None:
        self.judge(name, f"{value:,.2f} {unit}", f"at least {least:,g} {unit}", value >= least)

    def add_lost(self, name: str, count: int, unit: str = "messages") -> None:
        """A count above 0 fails every run, also a short one."""
        self.row(name, f"{count:,} {unit}", "none", "FAIL" if count else "pass")
        self.failed |= count != 0

    def add_failure(self, reason: str) -> None:
        self.row("the load could not be finished", reason, "", "FAIL")
        self.failed = True

    def note(self, name: str, value: float, unit: str) -> None:
        """Adds a figure that has no goal."""
        self.row(name, f"{value:,.2f} {unit}", "", "")

    def judge(self, name: str, measured: str, goal: str, passed: bool) -> None:
        self.failed |= self.judges_speed and not passed
        self.row(name, measured, goal, "pass" if passed else "FAIL" if self.judges_speed else "missed")

    def row(self, name: str, measured: str, goal: str, verdict: str) -> None:
        self.rows.append(f"| {self.prefix}{name} | {measured} | {goal} | {verdict} |")
        print(self.rows[-1], file=sys.stderr, flush=True)

    def print(self) -> None:
        print("| what | measured | goal | |\n|---|---|---|---|\n" + "\n".join(self.rows))
