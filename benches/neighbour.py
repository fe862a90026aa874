#!/usr/bin/env python3
"""A noisy neighbour: does a tenant that sends as much as the broker takes delay another one?

Tenant B has 10 publishers and 10 subscribers with persistent sessions, and sends 1,000 messages of QoS 1 per second.
Tenant A floods the broker with one kind of load after the other (floods.py). B runs without and with A. With A, the
median of B's 99th percentiles may be 10 ms on one node and 30 ms on three, and B may lose nothing. The script ends with
exit code 1 otherwise.

A single node runs on one core, the clients on another. Three nodes share all cores with the clients; A uses all nodes,
and B's subscribers are on another node than its publishers. A's process runs only while a core is idle, so that it does
not delay B's. "busy" is the part of a core that the nodes used beside A.

With --against, the two programs take turns, and further columns compare B's 99th percentiles beside A. The loads in
COSTLY do not meet the limits above. Their goal is half of the other program's figure, and they fail the run only if B
loses a message or A is disconnected.

    cargo build --profile measure -p bifrust && benches/neighbour.py
    benches/neighbour.py --nodes 3 --only persistent,fan-out --seconds 2 --repeats 1
    benches/neighbour.py --nodes 1 --only qos0,qos1,connects,scans --transient
    benches/neighbour.py --only costly --against OTHER/bifrust
"""

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable

import clients
import command_line
import compare
import floods
import nodes

# By the number of nodes.
P99_MOST_MS = {1: 10.0, 3: 30.0}
TRANSIENT_P99_MOST_MS = 5.0
COSTLY = ["many-filters", "fan-out-64", "retained-1k", "connect-subscribe"]
SETTINGS = "[settings]\nReceivingMaximum = 65535\nMaxInflight = 65535\nSessionInboxSize = 100000\n"


def write_users(program: pathlib.Path, folder: pathlib.Path) -> str:
    """Returns the config for a users file with B's user, and A's with its many rules."""
    file = folder / "users.toml"
    for tenant, user, flags in [("b", "quiet", clients.ALL_TOPICS), ("a", "flood", ["--subscribe", "#"])]:
        command = [str(program), "user", "add", "--file", str(file), "--tenant", tenant, "--user", user, *flags]
        subprocess.run(command, input=clients.PASSWORD, text=True, check=True, capture_output=True)
    rules = [f"+/{number}/x" for number in range(floods.RULES)]
    file.write_text(f"{file.read_text()}publish = {json.dumps([*rules, '#'])}\n")
    return f'[auth]\nfile = "{file}"\n'


def quiet_load(
    options: argparse.Namespace, brokers: list[compare.Broker], prefix: str, warm_up: float
) -> compare.Phase:
    load = ["p2p" if options.transient else "persist", "--clients", "10", "--rate", "1000", "--qos", "1"]
    load += ["--user", "b/quiet", "--password", clients.PASSWORD, "--subscriber-port", str(brokers[-1].port)]
    load += ["--seconds", str(options.seconds), "--warm-up", str(0 if options.short else warm_up)]
    pids = ",".join(str(broker.process.pid) for broker in brokers)
    return compare.run(options.program, brokers[0], load, prefix, "5", pids)["deliver"]


def measure(options: argparse.Namespace, program: pathlib.Path, name: str, count: int) -> compare.Phase:
    """B's figures beside A, on new nodes. They include A's rate, and B's figures without A."""
    cores = sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary, contextlib.ExitStack() as stack:
        folder, has_users = pathlib.Path(temporary), name in floods.WITH_USERS
        users = write_users(program, folder) if has_users else ""
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[:1] if count == 1 else cores)
        brokers = stack.enter_context(nodes.started(program, folder, count, is_dev=not has_users, more=users))
        os.sched_setaffinity(0, cores[1:2] if count == 1 else cores)
        without = quiet_load(options, brokers, "alone", 0.5)
        ports, sessions = [broker.port for broker in brokers], 20 if options.short else 2_000
        with floods.running(floods.LOADS[name], ports, sessions) as (flood, process):
            assert process.pid is not None
            os.sched_setscheduler(process.pid, os.SCHED_IDLE, os.sched_param(0))
            begun, before = time.monotonic(), flood.answered.value
            # Nodes need up to 3 s to notice that B is active, and then store what A has under way.
            beside = quiet_load(options, brokers, "beside", 4)
            rate = (flood.answered.value - before) / (time.monotonic() - begun)
            return {**beside, "flood": rate, "is_cut": not process.is_alive(), "alone": without}


def p99s(runs: Iterable[compare.Phase]) -> list[float]:
    return [run["latency"]["p99_ms"] for run in runs]


def comparison(name: str, runs: list[compare.Phase], before: list[compare.Phase]) -> str:
    """The columns of --against."""
    now, then, rate = statistics.median(p99s(runs)), p99s(before), statistics.median(run["flood"] for run in before)
    most = statistics.median(then) / 2 if name in COSTLY else max(then)
    cut = ", disconnected" if any(run["is_cut"] for run in before) else ""
    spread = f"{statistics.median(then):.1f} ms ({min(then):.1f} to {max(then):.1f})"
    return f" {rate:,.0f}{cut} | {spread} | at most {most:.1f} ms: {'met' if now <= most else 'missed'} |"


def row(options: argparse.Namespace, name: str, count: int) -> tuple[str, bool]:
    """A row of the table, and whether it fails the run."""
    runs: list[compare.Phase] = []
    before: list[compare.Phase] = []
    turns = [(options.program, runs), *([(options.against, before)] if options.against else [])]
    for repeat in range(options.repeats):
        for program, figures in turns if repeat % 2 == 0 else turns[::-1]:
            figures.append(measure(options, program, name, count))
    alone = [run["alone"] for run in runs]
    without, with_it, worst = statistics.median(p99s(alone)), statistics.median(p99s(runs)), max(p99s(runs))
    busy = statistics.median(run["broker_cpu_seconds"] / run["seconds"] for run in runs)
    rate, lost = statistics.median(run["flood"] for run in runs), sum(run["lost"] for run in alone + runs)
    most = TRANSIENT_P99_MOST_MS if options.transient and count == 1 else P99_MOST_MS[count]
    is_cut = any(run["is_cut"] for run in runs)
    # A broker that starves A would pass otherwise.
    is_fast = with_it <= most and rate > 0
    is_failed = lost > 0 or is_cut or not (is_fast or options.short or name in COSTLY)
    verdict = "FAIL: A was disconnected" if is_cut else "FAIL" if is_failed else "pass" if is_fast else "missed"
    cells = f"{rate:,.0f} | {busy:.0%} | {without:.1f} ms | {with_it:.1f} ms | {worst:.1f} ms | {lost} | {verdict}"
    return f"| {count} | {name} | {cells} |{comparison(name, runs, before) if before else ''}", is_failed


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument(
        "--only", default=",".join(floods.LOADS), help="`costly` names the last four; default: %(default)s"
    )
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust to compare with")
    parser.add_argument("--nodes", type=int, choices=P99_MOST_MS, help="default: both")
    parser.add_argument("--transient", action="store_true", help="B has transient sessions: 5 ms on one node")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--repeats", default=3, type=int)
    parser.add_argument("--seconds", default=5.0, type=float, help="length of each run of B")
    options = command_line.parse(parser, repeats=1, seconds=0.5)
    names = options.only.replace("costly", ",".join(COSTLY)).split(",")
    if unknown := set(names) - set(floods.LOADS):
        parser.error(f"--only: unknown load {', '.join(sorted(unknown))}")
    if len(os.sched_getaffinity(0)) < 2:
        sys.exit("two cores are needed: one for the broker, one for the clients")
    compare.BIFRUST = SETTINGS
    head = "| nodes | load of A | A per second | busy | B's p99 without A | with A | worst run | lost by B | |"
    head += " before: A per second | before: B's p99 with A | goal |" if options.against else ""
    print(head, "|---" * (head.count("|") - 1) + "|", sep="\n", flush=True)
    failed = False
    for count, name in itertools.product([options.nodes] if options.nodes else P99_MOST_MS, names):
        line, is_failed = row(options, name, count)
        print(line, flush=True)
        failed |= is_failed
    sys.exit(failed)


if __name__ == "__main__":
    main()
