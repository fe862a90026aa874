#!/usr/bin/env python3
"""Runs each benchmark in this folder with --short, and checks that it prints its figures. It judges no speed.

    cargo build -p bifrust -p bifrust-connect && benches/smoke.py --program target/debug/bifrust
    benches/smoke.py --program target/debug/bifrust nodes.py stuck.py

It goes on after a failure, and lists all failures at the end. tests/install installs what the benchmarks need.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import os
import pathlib
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time

import capacity
import command_line
import compare
import floods
import nodes
import peers
import round_trips
import stuck
import tenants

HERE = pathlib.Path(__file__).resolve().parent
# Only ends a script that hangs, so it is far longer than any of them takes.
TIMEOUT_SECONDS = 400
# The scripts wait more than they compute.
AT_ONCE = 3
# Set to end the running scripts. They have their own process groups, so Ctrl-C does not reach them.
STOPPING = threading.Event()
# Placeholders in expected lines. Growth of memory and differences may be zero or negative.
PLACEHOLDERS = {"POSITIVE": r"(?=[0.,]*[1-9])[\d,.]+", "NUMBER": r"-?[\d,.]+"}
SPREAD = "POSITIVE (POSITIVE to POSITIVE)"


@dataclasses.dataclass
class Run:
    """One run of a script. Each text in `lines` must be part of a line of its own in the standard output."""

    lines: list[str]
    arguments: list[str] = dataclasses.field(default_factory=list)
    # A program that must be installed.
    needs: str | None = None
    cores: int = 1
    # Whether the script takes --program and --short.
    measures: bool = True


def scale_lines() -> list[str]:
    return [
        "filters of persistent sessions: memory | POSITIVE MiB",
        "filters of transient sessions: each | NUMBER bytes",
        *["| POSITIVE | POSITIVE ms | POSITIVE ms | POSITIVE ms | POSITIVE ms |"] * 4,
        *["| restart with them, after kill -9 | POSITIVE s"] * 2,
        "retained topics of 256 bytes: memory | POSITIVE MiB",
        "new topics that match a filter: growth of memory | NUMBER MiB",
        "new topics that match none: growth of memory | NUMBER MiB",
        *(f"| POSITIVE idle connections, {kind}: each | NUMBER KiB" for kind in ("TCP", "WS", "TLS")),
        "| POSITIVE with one subscription, TCP: each | NUMBER KiB",
        "while they only ping | NUMBER %",
        "memory at its most | POSITIVE MiB",
        "acknowledged messages that were lost | 0 messages",
        "afterwards: their median latency | POSITIVE ms",
    ]


def backlog_runs() -> list[Run]:
    rehearsal = ["without journals and compactions | NUMBER MB", "healthy | POSITIVE s", "arrived | POSITIVE messages"]
    others = [
        "store: CPU time of a message | POSITIVE us",
        "bulk: more memory during the backup | NUMBER MiB",
        "bulk: largest folder after that wait | POSITIVE MiB",
        "pause: leader: until the API shows other leaders | NUMBER s",
        "catch-up: arrived | POSITIVE messages",
        "crowd: clients that fit | POSITIVE clients",
    ]
    return [Run(rehearsal), Run(others, ["--only", "store,bulk,pause,catch-up,crowd", "--nodes", "1"])]


def compare_runs(program: str) -> list[Run]:
    rows = [f"| {name} | POSITIVE | NUMBER |" for name, *_ in compare.SCENARIOS]
    one, row = ["--only", "p2p-qos1"], "| p2p-qos1 | POSITIVE | POSITIVE |"
    runs = [
        Run([*rows, "99th percentile | POSITIVE ms | POSITIVE ms |"], ["--peers", "mosquitto"], needs="mosquitto"),
        Run(
            [f"{row} POSITIVEx |", f"| p2p-qos1 | {SPREAD} | {SPREAD} |"],
            [*one, "--against", program, "--together"],
            cores=2,
        ),
    ]
    # The other peers get one scenario, because some of the others take them long.
    for name, (file, _, _) in peers.PEERS.items():
        if name == "mosquitto":
            continue
        if peers.find(file):
            runs.append(Run([row], [*one, "--peers", name]))
        else:
            print(f"note: the optional peer {name} is not installed, and is left out", flush=True)
    return runs


def fleet_runs() -> list[Run]:
    secrets = ["logins | a user for each device, with a generated secret", "logins | one user for all devices"]
    secrets += ["CPU time of a message | POSITIVE us", "the last device has it | NUMBER s"]
    secrets += ["CPU time of a device | POSITIVE us", "acknowledged and lost | 0 messages"]
    for phase in "rolling", "restart-all":
        secrets += [f"{phase}: CPU time of starting a node | POSITIVE s", f"{phase}: refused attempts | NUMBER"]
        secrets += [f"{phase}: CPU time of a reconnect, to {it} |" for it in ("that phase", "reconnect")]
    passwords = ["with a chosen password", "restart-all: CPU time of a reconnect | NUMBER us"]
    arguments = ["--logins", "passwords", "--only", "restart-all", "--no-baseline", "--nodes", "1", "--devices", "5"]
    return [Run(secrets, needs="openssl"), Run(passwords, arguments, needs="openssl")]


def users_runs(program: str) -> list[Run]:
    lines = ["200 users: passwords | generated secrets", "200 users: logins: users that tried | 200"]
    lines += [f"{it}: wait of the second tenant, longest | POSITIVE ms" for it in ("import", "logins")]
    lines += ["restart: until the node is ready | POSITIVE s", "change: time, median | POSITIVE ms"]
    lines += ["dry run: missing or changed | 0 users", "200 to 100 users: logins: time of a user | POSITIVE times"]
    lines += ["before: 100 users: restart: memory of a user on that node | NUMBER bytes"]
    return [Run([*lines, "200 users to before: import: memory of a user"], ["--against", program])]


def nodes_runs() -> list[Run]:
    runs = [Run([*(f"| {name} | POSITIVE |" for name in nodes.LOADS), "persistent session | POSITIVE us"])]
    for name, file in ((nodes.RABBITMQ, "rabbitmq-server"), (nodes.NATS, "nats-server")):
        if peers.find(file):
            row = "| persistent-light | POSITIVE | POSITIVE | POSITIVE |"
            runs.append(Run([row], ["--only", "persistent-light", "--beside", name]))
        else:
            print(f"note: the optional peer {name} is not installed, and is left out", flush=True)
    return runs


def queues_runs() -> list[Run]:
    one = [
        "broadcast, one node: most bytes that a node wrote | NUMBER MB",
        "burst, one node: stored twice | 0 messages",
        *(f"tenants-{name}, one node: beside an active tenant | POSITIVE x" for name in floods.STEADY),
        *(f"{name}, one node: acknowledged and lost | 0 messages" for name in ("stuck", "stuck-fast")),
        "join, one node: share of the new member | NUMBER %",
    ]
    three = ["latency 15 s after, median | POSITIVE ms", "until DISCONNECT 0x89 | NUMBER s"]
    return [Run(one, ["--nodes", "1"]), Run(three, ["--only", "overload,no-leader"])]


def tenants_runs() -> list[Run]:
    shared = [
        "a sign-up with a key, CPU time of the HTTP threads | POSITIVE ms",
        "a revocation behind a new setting, longest | POSITIVE ms",
        "idle writes in a day, from 1 s | NUMBER GB",
        "CPU time with 20 silent tenants | POSITIVE %",
        "acknowledged and not billed | 0 messages",
        "after a kill of the leader, for first clients | 0 topics",
        "until two new nodes serve | POSITIVE s",
    ]
    apart = [
        "room of a user or key | POSITIVE bytes",
        "refused by a full registry | 0 bans",
        "a login by issuer, 20 tenants | POSITIVE us",
        *(f"{name}: a message in 20 tenants | POSITIVE us" for name in tenants.LOADS),
    ]
    return [
        Run(shared, ["--only", ",".join(tenants.SHARED)]),
        Run(apart, ["--only", ",".join(tenants.APART)], needs="openssl"),
    ]


def runs_of(script: str, program: str) -> list[Run]:
    """The runs of a script; none if it is unknown."""
    match script:
        case "backlog.py":
            return backlog_runs()
        case "capacity.py":
            return [Run([f"| {name}: factor | NUMBER times |" for name in capacity.ROWS])]
        case "chart.py":
            return [Run(["matches the table"], ["--check"], measures=False)]
        case "compare.py":
            return compare_runs(program)
        case "connect.py":
            names = ["mqtt", "postgres", "kafka", "Kafka to MQTT", "Mosquitto's bridge"]
            return [
                Run([f"{name}: POSITIVE messages per CPU-second, POSITIVE MiB" for name in names], needs="mosquitto")
            ]
        case "fleet.py":
            return fleet_runs()
        case "groups.py":
            lines = ["CPU time of a message | POSITIVE us", *["until the last job is done | POSITIVE s"] * 2]
            return [Run(lines, ["--declared", "--nodes", "1"])]
        case "large.py":
            rows = [f"| {load} | {count} | POSITIVE | {SPREAD} |" for load in ("stored", "live") for count in (1, 3)]
            return [Run(rows)]
        case "growth.py":
            return [Run(["the busiest node | POSITIVE %", "refused, not answered or lost | 0 messages"])]
        case "import_users.py":
            return [Run(["until all nodes have them | POSITIVE s", "old passwords refused | 0 logins"])]
        case "instructions.py":
            lines = ["| persistent QoS 1 | POSITIVE | POSITIVE | POSITIVE |"]
            return [Run(lines, ["--against", program, "--only", "persistent QoS 1"], needs="valgrind")]
        case "neighbour.py":
            figures = "NUMBER | NUMBER% | POSITIVE ms | POSITIVE ms | POSITIVE ms | 0"
            return [
                Run([f"| 1 | {name} | {figures} |" for name in floods.LOADS], ["--nodes", "1"], cores=2),
                Run(
                    ["| POSITIVE ms (POSITIVE to POSITIVE) | at most POSITIVE ms"],
                    ["--nodes", "3", "--only", "fan-out", "--against", program],
                    cores=2,
                ),
            ]
        case "new_topics.py":
            lines = [f"{kind} topics: median of POSITIVE messages" for kind in ("new", "known")]
            return [Run(lines), Run(lines, ["--persistent"])]
        case "nodes.py":
            return nodes_runs()
        case "queues.py":
            return queues_runs()
        case "rebalance.py":
            return [Run(["after the rebalance | NUMBER %", "acknowledged and lost | 0 messages"], needs="haproxy")]
        case "rehearsal.py":
            lines = ["a session among 120, to one among 30 | POSITIVE times", "last PUBACK on node 3 | NUMBER s"]
            lines += [f"{it}: longest wait of the second tenant | POSITIVE ms" for it in ("split", "five", "kill")]
            lines += ["five: most memory of a node so far | POSITIVE MiB", "that 15 devices lack | 0 messages"]
            return [Run(lines)]
        case "roles.py":
            return [Run(["users: POSITIVE s", "clients have ended: POSITIVE s"])]
        case "routes.py":
            return [Run(["keeps of its rate"], ["--only", "fit"]), Run(["reads (goal: 0) | 0"], ["--only", "split"])]
        case "round_trips.py":
            lines = [f"| {name} | POSITIVE | POSITIVE | POSITIVE |" for name in round_trips.OPERATIONS]
            return [Run([*lines, *lines, "| Round trips before |"], ["--against", program])]
        case "scale.py":
            return [Run(scale_lines(), needs="openssl")]
        case "sessions.py":
            return [Run([*["POSITIVE sessions: median of POSITIVE messages"] * 2, "sessions | NUMBER %"])]
        case "slow_clients.py":
            rows = ["most memory of both | POSITIVE MiB", "second tenant beside the load | POSITIVE times"]
            lines = [f"{load}, one node: {row}" for load in ("backlog", "stalled") for row in rows]
            return [Run([*lines, "acknowledged and not received | 0 messages"], ["--nodes", "1"])]
        case "stuck.py":
            figures = "POSITIVE ms | POSITIVE ms | NUMBERx | 0"
            return [Run([f"| {name} | {figures} | {events[0]} POSITIVE |" for name, _, _, events in stuck.KINDS])]
        case "tenants.py":
            return tenants_runs()
        case "threads.py":
            return [Run(["| the busiest thread `kv-replicas` | POSITIVE %"])]
        case "users.py":
            return users_runs(program)
        case "wear.py":
            lines = [f"{it}, one node: written in a day | NUMBER GB" for it in ("default", "leader-memory")]
            return [Run(lines)]
    return []


def scripts() -> list[str]:
    """The other files of this folder that are executable or have an entry point."""
    files = (file for file in HERE.iterdir() if file.is_file() and not file.samefile(__file__))
    return sorted(file.name for file in files if os.access(file, os.X_OK) or b"__main__" in file.read_bytes())


def lacks(run: Run) -> str | None:
    if run.needs and not peers.find(run.needs):
        return f"{run.needs} is missing: run tests/install"
    if len(os.sched_getaffinity(0)) < run.cores:
        return f"it needs {run.cores} cores"
    return None


def missing_line(expected: list[str], output: str) -> str | None:
    lines = output.splitlines()
    for text in expected:
        pattern = re.escape(text)
        for placeholder, number in PLACEHOLDERS.items():
            pattern = pattern.replace(placeholder, number)
        found = [line for line in lines if re.search(pattern, line)]
        if not found:
            return text
        lines.remove(found[0])
    return None


def execute(command: list[str]) -> tuple[int | None, str, str]:
    """The exit code (None after the timeout), output and errors of a command. Leaves no process and no file."""
    with tempfile.TemporaryDirectory(prefix="bifrust-smoke-") as temporary:
        folder = pathlib.Path(temporary)
        folder.chmod(0o711)  # mosquitto gives up the rights of root.
        environment = {**os.environ, "TMPDIR": temporary}
        with open(folder / "output", "w") as output, open(folder / "errors", "w") as errors:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, env=environment, process_group=0
            )
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while (code := process.poll()) is None and time.monotonic() < deadline:
                if STOPPING.wait(0.1):
                    sys.exit("stopped")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        return code, (folder / "output").read_text(), (folder / "errors").read_text()


def failure(name: str, command: list[str], expected: list[str]) -> str | None:
    """Runs a script. If it fails, prints all that it printed, and returns the reason."""
    began = time.monotonic()
    try:
        code, output, errors = execute(command)
    except OSError as error:
        return str(error)
    if code is None:
        why = f"it has not ended after {TIMEOUT_SECONDS} s"
    elif code != 0:
        why = f"exit code {code}"
    elif "Traceback (most recent call last)" in errors:
        why = "one of its threads or processes raised an exception"
    elif line := missing_line(expected, output):
        why = f"it printed no line with `{line}`"
    else:
        print(f"{name}: ok, {time.monotonic() - began:.0f} s\n", end="", flush=True)
        return None
    print(f"{name}: {why}\n{errors}{output}\n", end="", flush=True)
    return why


def main() -> int:
    known = scripts()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--program", required=True, type=command_line.program, help="a debug build is enough")
    parser.add_argument("scripts", nargs="*", help=f"default: {' '.join(known)}")
    options = parser.parse_args()
    if unknown := set(options.scripts) - set(known):
        parser.error(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    failed, begun = [], {}
    pool = concurrent.futures.ThreadPoolExecutor(AT_ONCE)
    try:
        for script in options.scripts or known:
            runs = runs_of(script, str(options.program))
            if not runs:
                failed.append(f"{script}: it has no short run; give it --short, and add it to `runs_of` in smoke.py")
            for run in runs:
                arguments = ["--short", *run.arguments] if run.measures else run.arguments
                name = shlex.join([script, *arguments])
                arguments = ["--program", str(options.program), *arguments] if run.measures else arguments
                if why := lacks(run):
                    failed.append(f"{name}: {why}")
                else:
                    begun[name] = pool.submit(failure, name, [str(HERE / script), *arguments], run.lines)
        failed += [f"{name}: {why}" for name, outcome in begun.items() if (why := outcome.result())]
    finally:
        STOPPING.set()
        pool.shutdown(cancel_futures=True)
    for line in failed:
        print(f"FAILED: {line}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
