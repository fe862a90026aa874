#!/usr/bin/env python3
"""What do large messages cost?

    stored  QoS 1 messages are stored for absent sessions, and then drained. The CPU time and the written bytes include
            the compactions that follow, until the nodes have given the disk space back.
    live    QoS 1 messages go from one node to transient subscribers on another node.

Nodes talk to each other with TLS. With --against, the two programs take turns, each time on new nodes, and --program
makes the load for both. The script prints the medians, and ends with exit code 1 if a message was lost.

    cargo build --profile measure -p bifrust && benches/large.py
    benches/large.py --against OTHER/bifrust --content json
    benches/large.py --only stored --sizes 16384 --gigabytes 10 --nodes 1 --repeats 1
"""

import argparse
import contextlib
import dataclasses
import itertools
import pathlib
import statistics
import sys
import tempfile
import time

import command_line
import compare
import nodes
from rig import field

SIZES = {"stored": [2_000, 16_384], "live": [128 << 10]}
# A node has given the space back if its tables have fewer bytes. The script fails if that takes longer.
LEFT_BYTES, RECLAIM_SECONDS = 256 << 20, 600
# The bytes of all messages that are under way.
WINDOW_BYTES = 8 << 20


@dataclasses.dataclass(frozen=True)
class Case:
    """A row of the table."""

    load: str
    node_count: int
    size: int


@dataclasses.dataclass(frozen=True)
class Cost:
    """The figures of one run."""

    # Of all nodes, for each gigabyte of payload.
    cpu_seconds: float
    # By the average node, for each byte of payload.
    written: float


def cpu_seconds(brokers: list[compare.Broker]) -> float:
    return sum(compare.cpu_seconds(broker.process.pid) for broker in brokers)


def written_bytes(brokers: list[compare.Broker]) -> float:
    counters = [pathlib.Path(f"/proc/{broker.process.pid}/io").read_text() for broker in brokers]
    return statistics.mean(field(text, "\nwrite_bytes") for text in counters)


def table_bytes(data: pathlib.Path) -> int:
    total = 0
    for table in data.glob("engine/keyspaces/*/tables/*"):
        # The node deletes tables meanwhile.
        with contextlib.suppress(FileNotFoundError):
            total += table.stat().st_size
    return total


def wait_for_space(folder: pathlib.Path) -> None:
    deadline = time.monotonic() + RECLAIM_SECONDS
    while max(table_bytes(data) for data in folder.iterdir() if data.is_dir()) > LEFT_BYTES:
        if time.monotonic() > deadline:
            sys.exit(f"the space of delivered messages has not returned within {RECLAIM_SECONDS} s")
        time.sleep(0.5)


def measure(options: argparse.Namespace, program: pathlib.Path, case: Case) -> Cost:
    each = max(round(options.gigabytes * 1e9 / case.size / options.clients), 1)
    is_stored, payload_bytes = case.load == "stored", each * options.clients * case.size
    tls = 'tls = "always"\n' if case.node_count > 1 else ""
    with (
        tempfile.TemporaryDirectory(dir=options.folder) as folder,
        nodes.started(program, pathlib.Path(folder), case.node_count, cluster_keys=tls) as started,
    ):
        brokers = nodes.leader_last(started, "inbox" if is_stored else "dist")
        if is_stored:
            load = f"offline --messages {each}"
        else:
            load = f"p2p --messages {each * options.clients} --subscriber-port {brokers[1 % len(brokers)].port}"
        load += f" --clients {options.clients} --size {case.size} --content {options.content} --qos 1"
        load += f" --window {min(max(WINDOW_BYTES // case.size, 1), 1000)}"
        cpu_before, written_before = cpu_seconds(brokers), written_bytes(brokers)
        report = compare.run(options.program, brokers[0], load.split(), "large", "5", timeout=3600)
        if wrong := sum(phase["lost"] + phase["duplicates"] for phase in report.values()):
            sys.exit(f"{case}: {wrong} messages were lost or doubled")
        if is_stored:
            wait_for_space(pathlib.Path(folder))
        cpu, written = cpu_seconds(brokers) - cpu_before, written_bytes(brokers) - written_before
    return Cost(cpu / payload_bytes * 1e9, written / payload_bytes)


def cells(costs: list[Cost]) -> list[str]:
    seconds = [cost.cpu_seconds for cost in costs]
    spread = f"{statistics.median(seconds):.2f} ({min(seconds):.2f} to {max(seconds):.2f})"
    return [spread, f"{statistics.median(cost.written for cost in costs):.2f}"]


def row(options: argparse.Namespace, case: Case) -> list[str]:
    now: list[Cost] = []
    before: list[Cost] = []
    turns = [(options.program, now), *([(options.against, before)] if options.against else [])]
    for repeat in range(options.repeats):
        for program, costs in turns if repeat % 2 == 0 else turns[::-1]:
            costs.append(measure(options, program, case))
            print(f"{case}, {program}: {costs[-1]}", file=sys.stderr, flush=True)
    line = [case.load, str(case.node_count), f"{case.size:,}", *cells(now)]
    if before:
        medians = [statistics.median(cost.cpu_seconds for cost in costs) for costs in (before, now)]
        line += [*cells(before), f"{medians[0] / medians[1]:.2f}"]
    return line


def main() -> None:
    parser = command_line.parser(__doc__)
    command_line.add_only(parser, list(SIZES), "loads")
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust to compare with")
    parser.add_argument("--sizes", help=f"comma-separated bytes of a payload; default: {SIZES}")
    parser.add_argument("--content", default="random", choices=["random", "json"], help="default: %(default)s")
    parser.add_argument("--gigabytes", default=1.0, type=float, help="payload of each run; default: %(default)s")
    parser.add_argument("--clients", default=20, type=command_line.positive, help="sessions or pairs")
    parser.add_argument("--nodes", type=int, choices=[1, 3], help="default: both")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--repeats", default=3, type=command_line.positive)
    options = command_line.parse(parser, repeats=1, gigabytes=0.005)
    head = ["Load", "Nodes", "Bytes", "CPU-seconds for a GB", "Written for a byte"]
    head += ["Before: CPU-seconds", "Before: written", "Gain"] if options.against else []
    rows = []
    for load, count in itertools.product(options.only, [options.nodes] if options.nodes else [1, 3]):
        sizes = [int(size) for size in options.sizes.split(",")] if options.sizes else SIZES[load]
        rows += [row(options, Case(load, count, size)) for size in sizes]
    print(compare.markdown(head, rows))


if __name__ == "__main__":
    main()
