#!/usr/bin/env python3
"""Does one thread limit a node?

Starts three nodes, each with four threads for replicas, for links and for shards, and lets them split the sessions
into 16 ranges. Then each node has publishers whose persistent subscribers are on the next one. The script prints the
largest share of its node's CPU time that a thread of each kind has, and ends with exit code 1 if one is above 15 %.

    cargo build --profile measure -p bifrust && benches/threads.py
"""

import argparse
import collections
import concurrent.futures
import os
import pathlib
import re
import sys
import tempfile

import command_line
import compare
import goals
import nodes

SHARE_MOST = 15
THREADS = {
    "BIFRUST__CLUSTER__REPLICA_THREADS": "4",
    "BIFRUST__CLUSTER__LINK_THREADS": "4",
    "BIFRUST__LIMITS__SHARDS": "4",
    # Otherwise shards share a thread until it has a whole core, which it does not get on a small machine.
    "BIFRUST__LIMITS__LOW_LATENCY": "true",
}
# Rounds of a light load in which the ranges have to split.
ROUNDS_MOST = 40


def thread_times(node: compare.Broker) -> collections.Counter[tuple[str, str]]:
    """The CPU time of each thread in ns, by its id and name."""
    times: collections.Counter[tuple[str, str]] = collections.Counter()
    for task in pathlib.Path(f"/proc/{node.process.pid}/task").iterdir():
        try:
            times[task.name, (task / "comm").read_text().strip()] = int((task / "schedstat").read_text().split()[0])
        except OSError:
            continue  # The thread has ended.
    return times


def exchange(options: argparse.Namespace, brokers: list[compare.Broker], more: list[str]) -> list[compare.Phase]:
    """Runs the load on all nodes at once."""

    def run(at: int) -> compare.Phase:
        load = ["persist", "--qos", "1", "--size", "256", "--clients", "100", *more]
        load += ["--subscriber-port", str(brokers[(at + 1) % len(brokers)].port)]
        load = compare.shortened(load) if options.short else load
        return compare.run(options.program, brokers[at], load, f"node{at}", "5")["deliver"]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        return list(pool.map(run, range(len(brokers))))


def ranges_of_sessions(node: compare.Broker) -> int:
    return sum(it["service"] == "inbox" for it in nodes.items(node, "ranges"))


def split(options: argparse.Namespace, folder: pathlib.Path) -> None:
    """Runs nodes that split small ranges, until the sessions have enough of them."""
    os.environ["BIFRUST_TEST_SPLIT_BYTES"] = options.split_bytes
    with nodes.started(options.program, folder, 3) as brokers:
        for _ in range(ROUNDS_MOST):
            exchange(options, brokers, ["--rate", "50", "--seconds", "2"])
            if ranges_of_sessions(brokers[0]) >= options.ranges:
                break
        else:
            sys.exit(f"the sessions have fewer than {options.ranges} ranges; lower --split-bytes")
    del os.environ["BIFRUST_TEST_SPLIT_BYTES"]
    for ready in folder.glob("*.ready"):
        ready.unlink()


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--ranges", default=16, type=int, help="the least number of ranges of sessions")
    parser.add_argument("--seconds", default="10")
    parser.add_argument("--split-bytes", default="8000", help="size above which a range is split")
    options = command_line.parse(parser, ranges=1)
    os.environ |= THREADS
    results = goals.Results(options)
    with tempfile.TemporaryDirectory() as folder:
        if options.ranges > 1:
            split(options, pathlib.Path(folder))
        with nodes.started(options.program, pathlib.Path(folder), 3) as brokers:
            if not options.short:
                exchange(options, brokers, ["--rate", "50", "--seconds", "10"])  # The nodes spread the leaders.
            before = [thread_times(node) for node in brokers]
            phases = exchange(options, brokers, ["--seconds", options.seconds])
            used = [thread_times(node) - times for node, times in zip(brokers, before, strict=True)]
            print(f"{ranges_of_sessions(brokers[0])} ranges of sessions")
    results.add_lost("lost", sum(phase["lost"] for phase in phases))
    seconds = sum(times.total() for times in used) / 1e9
    print(f"{sum(phase['received'] for phase in phases) / seconds:,.0f} messages per CPU-second")
    shares: dict[str, float] = {}
    for times in used:
        for (_, name), time in times.items():
            kind = re.sub(r"-\d+$", "-N", name)
            shares[kind] = max(shares.get(kind, 0), 100 * time / times.total())
    for kind, share in sorted(shares.items(), key=lambda it: -it[1])[:6]:
        results.add(f"the busiest thread `{kind}`", share, "%", SHARE_MOST)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
