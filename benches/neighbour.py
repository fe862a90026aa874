#!/usr/bin/env python3
"""A noisy neighbour: does a tenant that sends as much as the broker takes delay another one?

Tenant B has 10 publishers and 10 subscribers with persistent sessions, and sends 1,000 messages of QoS 1 per second.
Tenant A floods the broker with one kind of load after the other (floods.py). B runs without and with A. With A, the
median of B's 99th percentiles may be 10 ms on one node and 30 ms on three, and B may lose nothing. The script ends with
exit code 1 otherwise.

A single node runs on one core, the clients on another. Three nodes share all cores with the clients; A uses all nodes,
and B's subscribers are on another node than its publishers. A's process runs only while a core is idle, so that it does
not delay B's. "busy" is the part of a core that the nodes used beside A.

    cargo build --profile measure -p bifrust && benches/neighbour.py
    benches/neighbour.py --nodes 3 --only persistent,fan-out --seconds 2 --repeats 1
    benches/neighbour.py --nodes 1 --only qos0,qos1,connects,scans --transient
"""

import argparse
import contextlib
import ctypes
import itertools
import json
import multiprocessing
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import command_line
import compare
import floods
import nodes

# By the number of nodes.
P99_MOST_MS = {1: 10.0, 3: 30.0}
TRANSIENT_P99_MOST_MS = 5.0
SETTINGS = "[settings]\nReceivingMaximum = 65535\nMaxInflight = 65535\nSessionInboxSize = 100000\n"


def write_users(program: pathlib.Path, folder: pathlib.Path) -> str:
    """Returns the config for a users file with B's user, and A's with its many rules."""
    file = folder / "users.toml"
    for tenant, user in [("b", "quiet"), ("a", "flood")]:
        command = [str(program), "user", "add", "--file", str(file), "--tenant", tenant, "--user", user]
        subprocess.run(command, input=floods.PASSWORD, text=True, check=True, capture_output=True)
    rules = [f"+/{number}/x" for number in range(floods.RULES)]
    file.write_text(f"{file.read_text()}publish = {json.dumps([*rules, '#'])}\n")
    return f'[auth]\nfile = "{file}"\n'


@contextlib.contextmanager
def neighbour(name: str, ports: list[int], sessions: int) -> Iterator[floods.Flood]:
    context = multiprocessing.get_context("fork")
    flood = floods.Flood(itertools.cycle(ports), sessions, context.Event(), context.RawValue(ctypes.c_uint64))
    process = context.Process(target=floods.LOADS[name], args=(flood,))
    process.start()
    try:
        if not flood.begun.wait(120):
            sys.exit(f"{name}: A has not connected after 120 s")
        assert process.pid is not None
        os.sched_setscheduler(process.pid, os.SCHED_IDLE, os.sched_param(0))
        yield flood
        if not process.is_alive():
            sys.exit(f"{name}: A ended before B")
    finally:
        process.kill()
        process.join()


def measure(options: argparse.Namespace, name: str, count: int) -> tuple[compare.Phase, compare.Phase]:
    """B's figures without and with A, on new nodes. The second also have A's rate."""
    quiet = ["p2p" if options.transient else "persist", "--clients", "10", "--rate", "1000", "--qos", "1"]
    quiet += ["--user", "b/quiet", "--password", floods.PASSWORD]
    quiet += ["--seconds", str(options.seconds), "--warm-up", "0" if options.short else "1"]
    cores = sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary, contextlib.ExitStack() as stack:
        folder, has_users = pathlib.Path(temporary), name in floods.WITH_USERS
        users = write_users(options.program, folder) if has_users else ""
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[:1] if count == 1 else cores)
        brokers = stack.enter_context(nodes.started(options.program, folder, count, is_dev=not has_users, more=users))
        os.sched_setaffinity(0, cores[1:2] if count == 1 else cores)
        ports, pids = [broker.port for broker in brokers], ",".join(str(broker.process.pid) for broker in brokers)
        quiet += ["--subscriber-port", str(ports[-1])]
        without = compare.run(options.program, brokers[0], quiet, "alone", "5", pids)["deliver"]
        with neighbour(name, ports, 20 if options.short else 2_000) as flood:
            begun, before = time.monotonic(), flood.answered.value
            beside = compare.run(options.program, brokers[0], quiet, "beside", "5", pids)["deliver"]
            return without, {**beside, "flood": (flood.answered.value - before) / (time.monotonic() - begun)}


def row(options: argparse.Namespace, name: str, count: int) -> tuple[str, bool]:
    """A row of the table, and whether it fails the run."""
    alone, beside = zip(*(measure(options, name, count) for _ in range(options.repeats)), strict=True)
    without, with_it = (statistics.median(run["latency"]["p99_ms"] for run in runs) for runs in (alone, beside))
    worst = max(run["latency"]["p99_ms"] for run in beside)
    busy = statistics.median(run["broker_cpu_seconds"] / run["seconds"] for run in beside)
    rate, lost = statistics.median(run["flood"] for run in beside), sum(run["lost"] for run in alone + beside)
    most = TRANSIENT_P99_MOST_MS if options.transient and count == 1 else P99_MOST_MS[count]
    # A broker that starves A would pass otherwise.
    passed = with_it <= most and lost == 0 and rate > 0
    figures = f"{rate:,.0f} | {busy:.0%} | {without:.1f} ms | {with_it:.1f} ms | {worst:.1f} ms | {lost}"
    is_failed = lost > 0 if options.short else not passed
    return f"| {count} | {name} | {figures} | {'pass' if passed else 'FAIL'} |", is_failed


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--only", default=",".join(floods.LOADS), help="default: %(default)s")
    parser.add_argument("--nodes", type=int, choices=P99_MOST_MS, help="default: both")
    parser.add_argument("--transient", action="store_true", help="B has transient sessions: 5 ms on one node")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--repeats", default=3, type=int)
    parser.add_argument("--seconds", default=5.0, type=float, help="length of each run of B")
    options = command_line.parse(parser, repeats=1, seconds=0.5)
    names = options.only.split(",")
    if unknown := set(names) - set(floods.LOADS):
        parser.error(f"--only: unknown load {', '.join(sorted(unknown))}")
    if len(os.sched_getaffinity(0)) < 2:
        sys.exit("two cores are needed: one for the broker, one for the clients")
    compare.BIFRUST = SETTINGS
    rows = []
    for count, name in itertools.product([options.nodes] if options.nodes else P99_MOST_MS, names):
        rows.append(row(options, name, count))
        print(rows[-1][0], file=sys.stderr, flush=True)
    print("| nodes | load of A | A per second | busy | B's p99 without A | with A | worst run | lost by B | |")
    print("|---|---|---|---|---|---|---|---|---|\n" + "\n".join(text for text, _ in rows))
    sys.exit(any(is_failed for _, is_failed in rows))


if __name__ == "__main__":
    main()
