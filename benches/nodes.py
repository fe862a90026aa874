#!/usr/bin/env python3
"""What does it cost when publisher and subscriber are on different nodes?

Starts three nodes that share their data. 100 pairs of clients exchange messages: in turn, both clients of a
pair are on the same node, or on two. What counts is the CPU time of all three processes for each message.
On two nodes it may be 2.2 times (QoS 0) or 2.5 times (QoS 1) that on one node, and a message for a persistent
session, which three nodes store, may cost 100 us. The script prints the medians, pass or fail, and ends with
exit code 1 if something failed.

    cargo build --profile measure && benches/nodes.py
    benches/nodes.py --nodes 5
"""

import contextlib
import pathlib
import statistics
import sys
import tempfile
from collections.abc import Iterator

import command_line
import compare
import scale

P2P = ["p2p", "--clients", "100", "--size", "64", "--window", "1000"]
PERSIST = ["persist", "--clients", "100", "--size", "64", "--window", "1000"]
TIMED = ["--seconds", "6", "--warm-up", "1"]
# name, arguments, maximum ratio to the CPU time on one node, maximum CPU time of a message in us
SCENARIOS = [
    ("QoS 0", [*P2P, "--qos", "0"], 1 / 0.45, None),
    ("QoS 1", [*P2P, "--qos", "1"], 1 / 0.4, None),
    ("persistent QoS 1", [*PERSIST, "--qos", "1"], None, 100),
]
CLUSTER = """
[cluster]
bind = "127.0.0.1:{port}"
seeds = ["127.0.0.1:{first}"]
expect = {nodes}
key = "a key for the nodes on one machine"
"""


@contextlib.contextmanager
def started(
    program: pathlib.Path,
    folder: pathlib.Path,
    count: int,
    is_dev: bool = True,
    more: str = "",
    is_cluster: bool = False,
) -> Iterator[list[compare.Broker]]:
    """Nodes that are ready. Several form a cluster; a single one does so only with `is_cluster`."""
    ports = [compare.free_port() for _ in range(count)]
    processes = {}
    try:
        for number, port in enumerate(ports):
            cluster = CLUSTER.format(port=port, first=ports[0], nodes=count) if is_cluster or count > 1 else ""
            name = f"node-{number}"
            processes[name] = compare.launch_bifrust(program, folder, name, is_dev, more + cluster)
        yield [compare.wait_until_ready(process, folder, name) for name, process in processes.items()]
    finally:
        for process in processes.values():
            process.kill()
            process.wait()


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--nodes", default=3, type=int, help="how many are started; three of them store each message")
    parser.add_argument("--repeats", default=5, type=int)
    options = command_line.parse(parser, repeats=1)
    rates: dict[tuple[str, bool], list[float]] = {}
    with (
        tempfile.TemporaryDirectory(dir=options.folder) as folder,
        started(options.program, pathlib.Path(folder), options.nodes, is_cluster=True) as nodes,
    ):
        pids = ",".join(str(node.process.pid) for node in nodes)
        for repeat in range(options.repeats):
            for name, arguments, _, _ in SCENARIOS:
                places = [False, True][: options.nodes]
                for is_apart in places if repeat % 2 else reversed(places):
                    port = nodes[1 if is_apart else 0].port
                    load = [*arguments, *TIMED, "--subscriber-port", str(port)]
                    load = compare.shortened(load) if options.short else load
                    prefix = f"{name}-{repeat}-{is_apart}".replace(" ", "-")
                    figures = compare.run(options.program, nodes[0], load, prefix, "5", pids)["deliver"]
                    if figures["lost"] or figures["duplicates"]:
                        sys.exit(f"{name}: {figures['lost']} messages lost, {figures['duplicates']} doubled")
                    rates.setdefault((name, is_apart), []).append(figures["per_cpu_second"])
                    where = "two nodes" if is_apart else "one node"
                    print(f"{name}, {where}: {figures['per_cpu_second']:,.0f} messages/CPU-s", file=sys.stderr)
    results = scale.Results(options)
    for name, _, ratio, cost in SCENARIOS:
        if options.nodes == 1:
            print(f"{name}: {statistics.median(rates[name, False]):,.0f} messages per CPU-second")
            continue
        together, apart = (statistics.median(rates[name, is_apart]) for is_apart in (False, True))
        print(f"{name}: {together:,.0f} messages per CPU-second on one node, {apart:,.0f} on two")
        if ratio:
            results.add(f"{name}: CPU time of a message on two nodes, to that on one", together / apart, "x", ratio)
        if cost:
            results.add(f"{name}: CPU time of a message on two nodes", 1e6 / apart, "us", cost)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
