#!/usr/bin/env python3
"""What does each kind of work cost in a cluster?

Starts three nodes that share their data, and puts one load after the other on them. Publishers and subscribers
are on two nodes, and the third leads the range that stores the load's data, so a message takes its longest way.
What counts is work per CPU-second of all nodes. A single node, three NATS servers and, with --against, three
nodes of another program take turns with them. The script prints the medians, and ends with exit code 1 if a
message was lost or a limit is missed.

    cargo build --profile measure -p bifrust && benches/nodes.py
    benches/nodes.py --against OTHER/bifrust
    benches/nodes.py --nodes 5 --only persistent,qos0 --beside ""
"""

import argparse
import contextlib
import dataclasses
import itertools
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator

import command_line
import compare
import goals
import peers


@dataclasses.dataclass(frozen=True)
class Load:
    """A row of the table."""

    # Of `bifrust bench`.
    arguments: str
    # The phase of its report that counts.
    phase: str
    # The service whose leader gets no clients.
    service: str
    # Whether subscribers use another node than publishers.
    is_apart: bool = False


TIMED = "--seconds 3 --warm-up 0.5"
LOADS = {
    "persistent": Load(f"persist --clients 100 --size 256 --qos 1 {TIMED}", "deliver", "inbox", True),
    "transient-light": Load(f"p2p --clients 1000 --rate 3000 --qos 1 {TIMED}", "deliver", "dist", True),
    "qos0": Load(f"p2p --clients 100 --qos 0 {TIMED}", "deliver", "dist", True),
    "qos1": Load(f"p2p --clients 100 --qos 1 {TIMED}", "deliver", "dist", True),
    "shared": Load(f"shared --clients 200 --members 5 --qos 1 {TIMED}", "deliver", "dist", True),
    "connect": Load("churn --clients 50 --seconds 3", "churn", "inbox"),
    "connect-persistent": Load("churn --clients 50 --persistent --qos 1 --seconds 3", "churn", "inbox"),
    # These leave work behind, such as compactions, so they come last, and on nodes of their own.
    "offline": Load("offline --clients 400 --messages 150 --qos 1", "store", "inbox"),
    "retained": Load("retain --messages 60000 --qos 1", "store", "retain"),
    "subscribe": Load("subscribe --clients 20 --filters 2000 --messages 1 --hold 0", "subscribe", "dist"),
}
STORING = ("offline", "retained", "subscribe")
# The most CPU time of a message for a persistent session, in us.
PERSISTENT_US = 100
CLUSTER_COLUMN, ONE, NATS, BEFORE = "cluster", "one node", "NATS", "before"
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
    environment: dict[str, str] | None = None,
) -> Iterator[list[compare.Broker]]:
    """Nodes that are ready. Several form a cluster; a single one does so only with `is_cluster`."""
    ports = [compare.free_port() for _ in range(count)]
    processes = {}
    try:
        for number, port in enumerate(ports):
            cluster = CLUSTER.format(port=port, first=ports[0], nodes=count) if is_cluster or count > 1 else ""
            name = f"node-{number}"
            processes[name] = compare.launch_bifrust(program, folder, name, is_dev, more + cluster, environment)
        yield [compare.wait_until_ready(process, folder, name) for name, process in processes.items()]
    finally:
        for process in processes.values():
            process.kill()
            process.wait()


@contextlib.contextmanager
def started_nats(folder: pathlib.Path, count: int) -> Iterator[list[compare.Broker]]:
    """A cluster of NATS servers that has elected the leader of JetStream."""
    ports = [(compare.free_port(), compare.free_port()) for _ in range(count)]
    routes = [route for _, route in ports]
    servers = []
    try:
        for number, (port, route) in enumerate(ports):
            log = open(folder / f"nats-{number}.log", "w")
            command = peers.nats_cluster_command(folder, number, port, route, routes)
            servers.append(compare.Broker(NATS, subprocess.Popen(command, stdout=log, stderr=log), port))
        peers.wait_for_nats_leader(folder)
        for server in servers:
            compare.wait_for(server.port, server.process)
        yield servers
    finally:
        for server in servers:
            server.process.kill()
            server.process.wait()


def items(node: compare.Broker, path: str) -> list[compare.Phase]:
    """The first page of a list of the node's API."""
    with urllib.request.urlopen(f"http://{node.api}/v1/{path}", timeout=20) as answer:
        return list(json.load(answer)["items"])


def leader_last(nodes: list[compare.Broker], service: str) -> list[compare.Broker]:
    """The nodes, with the leader of the service's first range at the end."""

    def leads(node: compare.Broker) -> bool:
        return any(it["is_this_node"] and it["id"] == leader for it in items(node, "nodes"))

    if len(nodes) == 1 or not nodes[0].api:
        return nodes
    leader = next(it["leader"] for it in items(nodes[0], "ranges") if it["service"] == service)
    return sorted(nodes, key=leads)


def measure(name: str, nodes: list[compare.Broker], options: argparse.Namespace) -> float | None:
    """The work per CPU-second of all nodes; None if NATS fails or loses messages."""
    load, is_nats = LOADS[name], nodes[0].name == NATS
    nodes = leader_last(nodes, load.service)
    arguments = load.arguments.split()
    if load.is_apart:
        arguments += ["--subscriber-port", str(nodes[1 % len(nodes)].port)]
    arguments = compare.shortened(arguments) if options.short else arguments
    pids = ",".join(str(node.process.pid) for node in nodes)
    version, timeout = ("3.1.1", options.nats_timeout) if is_nats else ("5", 600)
    try:
        report = compare.run(options.program, nodes[0], arguments, name, version, pids, timeout)
    except (SystemExit, subprocess.TimeoutExpired):
        if is_nats:
            return None
        raise
    if is_nats and any(phase["lost"] for phase in report.values()):
        return None
    if not is_nats and (wrong := sum(phase["lost"] + phase["duplicates"] for phase in report.values())):
        sys.exit(f"{name}: {wrong} messages were lost or doubled")
    return float(report[load.phase].get("per_cpu_second") or 0)


def column_nodes(
    column: str, folder: pathlib.Path, options: argparse.Namespace
) -> contextlib.AbstractContextManager[list[compare.Broker]]:
    if column == NATS:
        return started_nats(folder, options.nodes)
    if column == ONE:
        return started(options.program, folder, 1)
    return started(options.against if column == BEFORE else options.program, folder, options.nodes, is_cluster=True)


def measure_in_turn(
    names: list[str], columns: list[str], options: argparse.Namespace, figures: dict[compare.Cell, list[float | None]]
) -> None:
    """Lets the nodes of the columns take turns with each load, because the machine's speed changes by the minute."""
    with contextlib.ExitStack() as stack:
        running = {}
        for column in columns:
            folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.folder))
            running[column] = stack.enter_context(column_nodes(column, pathlib.Path(folder), options))
        for name, column in itertools.product(names, columns):
            figure = measure(name, running[column], options)
            figures.setdefault((name, column), []).append(figure)
            print(f"{name}, {column}: {figure or 0:,.0f} per CPU-second", file=sys.stderr)


def measure_all(
    names: list[str], columns: list[str], options: argparse.Namespace
) -> dict[compare.Cell, list[float | None]]:
    """The figures of each repeat, by load and column."""
    figures: dict[compare.Cell, list[float | None]] = {}
    groups = [[name for name in names if name not in STORING], *([name] for name in names if name in STORING)]
    own = [column for column in columns if column != NATS]
    for repeat in range(options.repeats):
        for group in filter(None, [names] if options.short else groups):
            measure_in_turn(group, own if repeat % 2 == 0 else own[::-1], options, figures)
        # NATS goes on with the work of a load that it has failed. So it runs alone, and does not repeat such a load.
        for name in names if NATS in columns else []:
            if None not in figures.get((name, NATS), []) and peers.supports(NATS, LOADS[name].arguments.split()):
                measure_in_turn([name], [NATS], options, figures)
    return figures


def median(figures: list[float | None]) -> float | None:
    known = [figure for figure in figures if figure is not None]
    return statistics.median(known) if known and len(known) == len(figures) else None


def print_table(names: list[str], columns: list[str], figures: dict[compare.Cell, list[float | None]]) -> None:
    head = ["Per CPU-second", *columns, "cluster, worst run", *(["factor"] if BEFORE in columns else [])]
    rows = [head, ["---"] * len(head)]
    for name in names:
        medians = {column: median(figures[name, column]) for column in columns if (name, column) in figures}
        texts = {column: "fails" if figure is None else f"{figure:,.0f}" for column, figure in medians.items()}
        worst = min(figure or 0 for figure in figures[name, CLUSTER_COLUMN])
        rows.append([name, *(texts.get(column, "") for column in columns), f"{worst:,.0f}"])
        if before := medians.get(BEFORE):
            rows[-1].append(f"{(medians[CLUSTER_COLUMN] or 0) / before:.2f}x")
    print("\n".join(f"| {' | '.join(row)} |" for row in rows))


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust to compare with")
    parser.add_argument("--beside", default=f"{ONE},{NATS}", help="comma-separated; default: %(default)s")
    parser.add_argument("--only", default=",".join(LOADS), help="comma-separated names of loads")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--nodes", default=3, type=int, help="how many are started; three of them store each message")
    parser.add_argument("--nats-timeout", default=15, type=int, help="maximum seconds of one run with NATS")
    parser.add_argument("--repeats", default=5, type=int)
    options = command_line.parse(parser, repeats=1, beside="")
    names, beside = options.only.split(","), [name for name in options.beside.split(",") if name]
    for given, valid in ((names, list(LOADS)), (beside, [ONE, NATS])):
        if unknown := set(given) - set(valid):
            sys.exit(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(valid)}")
    columns = [CLUSTER_COLUMN, *([BEFORE] if options.against else []), *beside]
    figures = measure_all(names, columns, options)
    print_table(names, columns, figures)
    results = goals.Results(options)
    if persistent := median(figures.get(("persistent", CLUSTER_COLUMN), [])):
        results.add("CPU time of a message for a persistent session", 1e6 / persistent, "us", PERSISTENT_US)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
