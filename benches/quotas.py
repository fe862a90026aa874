#!/usr/bin/env python3
"""Do quotas make a message dearer?

Starts two single nodes. The tenant of one has three quotas that the load never reaches. In turn, 100 pairs of clients
exchange messages on each. With quotas, a node has to deliver 0.9 times as many per CPU-second. The script prints the
medians, pass or fail, and ends with exit code 1 if something failed.

    cargo build --profile measure -p bifrust && benches/quotas.py
"""

import contextlib
import pathlib
import statistics
import subprocess
import sys
import tempfile

import command_line
import compare
import nodes
import scale

RATIO_LEAST = 0.9
QUOTAS = ("TotalConnections=100000", "TotalTransientSubscriptions=1000000", "TotalInboundBytesPerSecond=100000000000")


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--repeats", default=5, type=int)
    options = command_line.parse(parser, repeats=1)
    results = scale.Results(options)
    with contextlib.ExitStack() as stack:
        folders = [pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(2)]
        free, limited = (stack.enter_context(nodes.started(options.program, folder, 1))[0] for folder in folders)
        command = [options.program, "tenant", "--api", str(limited.api), "create", "default"]
        subprocess.run([*command, *(f"--quota={quota}" for quota in QUOTAS)], check=True, stdout=sys.stderr)
        for qos in "01":
            load = ["p2p", "--clients", "100", "--qos", qos, "--seconds", "2", "--warm-up", "0.5"]
            load = compare.shortened(load) if options.short else load
            runs = [
                [compare.run(options.program, node, load, "bench", "5")["deliver"] for node in (free, limited)]
                for _ in range(options.repeats)
            ]
            results.add_lost(f"QoS {qos}: lost", sum(run["lost"] for pair in runs for run in pair))
            without, with_quotas = (statistics.median(pair[at]["per_cpu_second"] for pair in runs) for at in (0, 1))
            print(f"QoS {qos}: {with_quotas:,.0f} messages per CPU-second with quotas, {without:,.0f} without")
            results.add(f"QoS {qos}: CPU time with quotas", without / with_quotas, "x", round(1 / RATIO_LEAST, 2))
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
