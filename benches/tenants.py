#!/usr/bin/env python3
"""Do many active tenants make a message dearer?

Starts three nodes. 2,000 publishers send messages of QoS 1 to 2,000 persistent sessions on another node: in turn, all
pairs are in one tenant, or each is in its own. What counts is the CPU time of all nodes for each message, under a light
load and under as much as the nodes take. With many tenants it may be 1.5 times that with one. The script prints the
medians, pass or fail, and ends with exit code 1 if something failed.

    cargo build --profile measure -p bifrust && benches/tenants.py
"""

import argparse
import pathlib
import statistics
import sys
import tempfile

import command_line
import compare
import goals
import nodes

RATIO_MOST = 1.5
LOADS = {"2,000 messages per second": ["--rate", "2000"], "full load": []}


def cost_us(options: argparse.Namespace, tenants: int, results: goals.Results) -> dict[str, float]:
    """The CPU time of a message under each load, on new nodes."""
    costs = {}
    with (
        tempfile.TemporaryDirectory(dir=options.folder) as folder,
        nodes.started(options.program, pathlib.Path(folder), 3) as brokers,
    ):
        pids = ",".join(str(broker.process.pid) for broker in brokers)
        for number, (name, rate) in enumerate(LOADS.items()):
            load = ["persist", "--qos", "1", "--clients", str(options.tenants), "--tenants", str(tenants), *rate]
            load += ["--window", "4000", "--subscriber-port", str(brokers[1].port), "--seconds", "5", "--warm-up", "2"]
            load = compare.shortened(load) if options.short else load
            figures = compare.run(options.program, brokers[0], load, f"run{number}", "5", pids)["deliver"]
            if figures["lost"]:
                results.add_lost(f"{name}: lost with {tenants} tenants", figures["lost"])
            costs[name] = 1e6 / figures["per_cpu_second"]
            print(f"{name}, {tenants} tenants: {costs[name]:.0f} us", file=sys.stderr)
    return costs


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--tenants", default=2000, type=int)
    parser.add_argument("--repeats", default=3, type=int)
    options = command_line.parse(parser, repeats=1, tenants=20)
    results = goals.Results(options)
    runs = [[cost_us(options, count, results) for count in (1, options.tenants)] for _ in range(options.repeats)]
    for name in LOADS:
        one, many = (statistics.median(costs[name] for costs in kind) for kind in zip(*runs, strict=True))
        print(f"{name}: {one:.0f} us per message in one tenant, {many:.0f} us in {options.tenants:,}")
        results.add(f"{name}: CPU time of a message with many tenants, to that with one", many / one, "x", RATIO_MOST)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
