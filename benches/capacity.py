#!/usr/bin/env python3
"""How much more do 12 nodes carry than 3?

Each load runs on both clusters at the same rate for each node, with clients on all nodes, until the ranges are at rest.
Then the script takes the CPU time of the busiest node, less what that node used when idle, and divides it by the
operations of the whole cluster. The factor is that figure for 3 nodes divided by that for 12. It is a projection: all
nodes share one machine, so it says nothing about disks and networks. The script ends with exit code 1 if an operation
fails or a client is disconnected. It takes about a quarter of an hour for each program.

    cargo build --profile measure -p bifrust && benches/capacity.py
    benches/capacity.py --against OTHER/bifrust --only persistent,subscribes --nodes 6
"""

import argparse
import dataclasses
import functools
import pathlib
import statistics
import sys
from collections.abc import Callable

import command_line
import goals
import steady


@dataclasses.dataclass(frozen=True)
class Row:
    load: Callable[[steady.Cluster, float, int], steady.Load]
    # Operations per second on each node. Twelve nodes then need most of two cores.
    rate: int
    # For 12 nodes.
    least_factor: float = 3


ROWS = {
    "connects": Row(steady.Connects, 75),
    "live": Row(functools.partial(steady.Messages, is_persistent=False), 200),
    "persistent": Row(functools.partial(steady.Messages, is_persistent=True), 75),
    "retained": Row(steady.Retained, 100),
    "subscribes": Row(steady.Subscribes, 50, 2),
    "persistent-200-tenants": Row(functools.partial(steady.Messages, is_persistent=True, tenants=200), 75),
}
SPREAD_SECONDS_MAX = 180
WINDOWS = 3


def busiest_us(load: steady.Load, idle: list[float], seconds: float) -> float:
    """The CPU time of the busiest node for each operation of the cluster."""
    before = load.operations
    used = load.cluster.cpu_per_second(lambda: load.run(seconds))
    busiest = max(busy - rest for busy, rest in zip(used, idle, strict=True))
    rate = max(load.operations - before, 1) / seconds
    print(f"{rate:,.0f}/s; % of a core: {' '.join(f'{100 * it:.1f}' for it in used)}", file=sys.stderr)
    return 1e6 * busiest / rate


def measure(program: pathlib.Path, count: int, options: argparse.Namespace, results: goals.Results) -> dict[str, float]:
    """The median figure of each load. The loads follow each other on the same nodes."""
    figures, seconds = {}, 1 if options.short else 5
    with steady.started(program, count, options) as cluster:
        cluster.loop.wait(seconds)
        idle = cluster.cpu_per_second(lambda: cluster.loop.wait(seconds))
        results.note(f"{count} nodes: idle", 100 * statistics.mean(idle), "% of a core each")
        for name in options.only.split(","):
            clients = 2 * count if options.short else steady.CLIENTS_PER_NODE * max(count, 4)
            load = ROWS[name].load(cluster, ROWS[name].rate * count * options.scale, clients)
            load.last_move(SPREAD_SECONDS_MAX if count > 3 and not options.short else seconds)
            windows = sorted(busiest_us(load, idle, seconds) for _ in range(WINDOWS))
            figures[name] = statistics.median(windows)
            text = f"{figures[name]:,.0f} us ({windows[0]:,.0f} to {windows[-1]:,.0f}), {len(cluster.layout())} ranges"
            results.row(f"{count} nodes: {name}", text, "", "")
            results.add_lost(f"{count} nodes: {name}: failed", load.finish(), "operations")
        results.add_lost(f"{count} nodes: refused or disconnected", cluster.loop.disconnects.total(), "clients")
    return figures


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust to compare with")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--nodes", default=12, type=int, help="size of the larger cluster; default: %(default)s")
    parser.add_argument("--only", default=",".join(ROWS), help="comma-separated names of loads")
    parser.add_argument("--scale", default=1.0, type=float, help="multiplies all rates")
    options = command_line.parse(parser, nodes=4, scale=0.1)
    if unknown := set(options.only.split(",")) - set(ROWS):
        sys.exit(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(ROWS)}")
    results = goals.Results(options, judges_speed=False)
    for program in filter(None, [options.program, options.against]):
        few, many = (measure(program, count, options, results) for count in (3, options.nodes))
        for name, figure in few.items():
            least = ROWS[name].least_factor * options.nodes / 12
            results.add_least(f"{name}: factor", figure / many[name], "times", least)
        results.prefix = "before: "
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
