#!/usr/bin/env python3
"""What does each kind of work cost in a cluster?

Starts three nodes that share their data, and puts one load after the other on them. Publishers and subscribers
are on two nodes, and the third leads the range that stores the load's data, so a message takes its longest way.
What counts is work per CPU-second of all nodes. A single node, clusters of RabbitMQ and NATS and, with --against,
three nodes of another program take turns with them. The peers run only the main loads, some at a smaller size,
and place their leaders themselves. The script prints the medians, and ends with exit code 1 if BifRust lost a
message or missed a limit.

    cargo build --profile measure -p bifrust && benches/nodes.py
    benches/nodes.py --against OTHER/bifrust
    benches/nodes.py --beside RabbitMQ,NATS --repeats 3
    benches/nodes.py --nodes 5 --only persistent,qos0 --beside ""
"""

import argparse
import contextlib
import dataclasses
import itertools
import json
import pathlib
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator

import command_line
import compare
import goals
import peer_clusters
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
# A rate that the peers also carry with time to spare.
LIGHT = "--rate 200 --seconds 4 --warm-up 1"
OFFLINE = "offline --clients 400 --messages 500 --size 256 --qos 1"
LOADS = {
    # First, because work that another load leaves behind would weigh most here.
    "persistent-light": Load(f"persist --clients 100 --size 256 --qos 1 {LIGHT}", "deliver", "inbox", True),
    "persistent": Load(f"persist --clients 100 --size 256 --qos 1 {TIMED}", "deliver", "inbox", True),
    "transient-light": Load(f"p2p --clients 1000 --rate 3000 --qos 1 {TIMED}", "deliver", "dist", True),
    "qos0": Load(f"p2p --clients 100 --qos 0 {TIMED}", "deliver", "dist", True),
    "qos1": Load(f"p2p --clients 100 --qos 1 {TIMED}", "deliver", "dist", True),
    "shared": Load(f"shared --clients 200 --members 5 --qos 1 {TIMED}", "deliver", "dist", True),
    "connect": Load("churn --clients 50 --seconds 3", "churn", "inbox"),
    "connect-persistent": Load("churn --clients 50 --persistent --qos 1 --seconds 3", "churn", "inbox"),
    # These leave work behind, such as compactions, so they come last, and on nodes of their own.
    "offline": Load(OFFLINE, "store", "inbox"),
    "offline-drain": Load(OFFLINE, "drain", "inbox"),
    "retained": Load("retain --messages 60000 --qos 1", "store", "retain"),
    "subscribe": Load("subscribe --clients 20 --filters 2000 --messages 1 --hold 0", "subscribe", "dist"),
}
# These rows come from the run of another row.
SECOND_PHASES = {"offline-drain": "offline"}
STORING = ("offline", "retained", "subscribe")
# The most CPU time of a message for a persistent session, in us.
PERSISTENT_US = 100
CLUSTER_COLUMN, ONE, BEFORE, RABBITMQ, NATS = "BifRust", "one node", "before", "RabbitMQ", "NATS"
PEERS = {RABBITMQ: peer_clusters.rabbitmq, NATS: peer_clusters.nats}
PEER_LOADS = ("persistent-light", "persistent", "qos0", "qos1", "offline", "retained")
# The peers would need minutes for the full loads. Each queue keeps its length, so they can still work in batches.
SMALLER = {
    ("offline", RABBITMQ): "--clients 20",
    ("offline", NATS): "--clients 20",
    ("retained", NATS): "--messages 2000",
}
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
    cluster_keys: str = "",
) -> Iterator[list[compare.Broker]]:
    """Nodes that are ready and have all replicas. Several form a cluster; a single one only with `is_cluster`."""
    ports = [compare.free_port() for _ in range(count)]
    processes = {}
    try:
        for number, port in enumerate(ports):
            cluster = CLUSTER.format(port=port, first=ports[0], nodes=count) if is_cluster or count > 1 else ""
            name, config = f"node-{number}", more + cluster + cluster_keys
            processes[name] = compare.launch_bifrust(program, folder, name, is_dev, config, environment)
        nodes = [compare.wait_until_ready(process, folder, name) for name, process in processes.items()]
        if count >= peer_clusters.REPLICAS:
            peer_clusters.wait_until(
                "all data had three replicas", lambda: is_replicated(program, nodes[0]), nodes, folder
            )
        yield nodes
    finally:
        for process in processes.values():
            process.kill()
            process.wait()


def items(node: compare.Broker, path: str) -> list[compare.Phase]:
    """The first page of a list of the node's API."""
    with urllib.request.urlopen(f"http://{node.api}/v1/{path}", timeout=20) as answer:
        return list(json.load(answer)["items"])


def is_replicated(program: pathlib.Path, node: compare.Broker) -> bool:
    """A range that still has a single voter would make a load look cheaper than it is."""
    command = [str(program), "cluster", "status", "--json", "--api", str(node.api)]
    status = subprocess.run(command, stdout=subprocess.PIPE, timeout=60).stdout
    return bool(status and json.loads(status)["may_fail"] == 1)


def leader_last(nodes: list[compare.Broker], service: str) -> list[compare.Broker]:
    """The nodes, with the leader of the service's first range at the end."""

    def leads(node: compare.Broker) -> bool:
        return any(it["is_this_node"] and it["id"] == leader for it in items(node, "nodes"))

    if len(nodes) == 1 or not nodes[0].api:
        return nodes
    leader = next(it["leader"] for it in items(nodes[0], "ranges") if it["service"] == service)
    return sorted(nodes, key=leads)


def measure(name: str, nodes: list[compare.Broker], options: argparse.Namespace) -> compare.Report | str:
    """The phases of one run, or the reason why a peer gets no figure."""
    load, broker = LOADS[name], nodes[0].name
    nodes = leader_last(nodes, load.service)
    arguments = peers.resized(load.arguments.split(), SMALLER.get((name, broker), ""))
    if load.is_apart:
        arguments += ["--subscriber-port", str(nodes[1 % len(nodes)].port)]
    arguments = compare.shortened(arguments) if options.short else arguments
    if broker in PEERS:
        version = peers.version(broker, "5")
        return compare.run_peer(options.program, nodes, arguments, name, version, options.peer_timeout)
    pids = ",".join(str(node.process.pid) for node in nodes)
    report = compare.run(options.program, nodes[0], arguments, name, "5", pids)
    if wrong := sum(phase["lost"] + phase["duplicates"] for phase in report.values()):
        sys.exit(f"{name}: {wrong} messages were lost or doubled")
    return report


def column_nodes(
    column: str, folder: pathlib.Path, options: argparse.Namespace
) -> contextlib.AbstractContextManager[list[compare.Broker]]:
    if column in PEERS:
        return PEERS[column](folder.absolute(), options.nodes)
    if column == ONE:
        return started(options.program, folder, 1)
    return started(options.against if column == BEFORE else options.program, folder, options.nodes, is_cluster=True)


def measure_in_turn(
    names: list[str],
    columns: list[str],
    options: argparse.Namespace,
    results: compare.Results,
    reasons: compare.Reasons,
) -> None:
    """Lets the nodes of the columns take turns with each load, because the machine's speed changes by the minute."""
    with contextlib.ExitStack() as stack:
        running = {}
        for column in columns:
            folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.folder))
            running[column] = stack.enter_context(column_nodes(column, pathlib.Path(folder), options))
        for name, column in itertools.product(names, columns):
            report = measure(name, running[column], options)
            if isinstance(report, str):
                reasons[name, column] = report
                print(f"{name}, {column}: {report}", file=sys.stderr)
                continue
            for row in (row for row in LOADS if run_of(row) == name):
                phase = report[LOADS[row].phase]
                results.setdefault((row, column), []).append(phase)
                rates = phase.get("per_cpu_second") or 0, phase["sent_per_second"]
                print(f"{row}, {column}: {rates[0]:,.0f} per CPU-second, {rates[1]:,.0f} per second", file=sys.stderr)


def run_of(row: str) -> str:
    return SECOND_PHASES.get(row, row)


def groups_of(names: list[str], column: str, options: argparse.Namespace, reasons: compare.Reasons) -> list[list[str]]:
    """The loads that a column runs. Each group gets new nodes."""
    if column in PEERS:
        names = [name for name in names if name in PEER_LOADS and (name, column) not in reasons]
    if options.short:
        return [names]
    # RabbitMQ takes longer to start than to run a load. But the other loads must not pay for the pairs' idle queues.
    if column == RABBITMQ:
        pairs = [name for name in names if name.startswith("persistent")]
        return [pairs, [name for name in names if name not in pairs]]
    # All sessions of NATS share one stream, so those of an earlier load would slow down the next.
    alone = names if column == NATS else STORING
    return [[name for name in names if name not in alone], *([name] for name in names if name in alone)]


def measure_all(
    rows: list[str], columns: list[str], options: argparse.Namespace
) -> tuple[compare.Results, compare.Reasons]:
    """The figures of each repeat, by row and column. A peer does not repeat a load that gave no figure."""
    names = list(dict.fromkeys(map(run_of, rows)))
    results: compare.Results = {}
    reasons = {
        (name, column): reason
        for name, column in itertools.product(names, columns)
        if name in PEER_LOADS and (reason := peers.unsupported(column, LOADS[name].arguments.split()[0]))
    }
    # A peer runs alone, because its work in the background would disturb the other columns.
    turns = [[it for it in columns if it not in PEERS], *([it] for it in columns if it in PEERS)]
    for _ in range(options.repeats):
        for turn in turns:
            for group in filter(None, groups_of(names, turn[0], options, reasons)):
                measure_in_turn(group, turn, options, results, reasons)
        turns = [turn[::-1] for turn in turns[::-1]]
    return results, reasons


def table(rows: list[str], columns: list[str], results: compare.Results, reasons: compare.Reasons) -> str:
    def cell(row: str, column: str) -> str:
        runs = results.get((row, column))
        return reasons.get((run_of(row), column), f"{compare.median(runs, 'per_cpu_second'):,.0f}" if runs else "")

    worst = {row: min(compare.rates_of(results, (row, CLUSTER_COLUMN))) for row in rows}
    lines = [[row, *(cell(row, column) for column in columns), f"{worst[row]:,.0f}"] for row in rows]
    return compare.markdown(["Per CPU-second", *columns, "Worst run of BifRust"], lines)


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust to compare with")
    parser.add_argument(
        "--beside",
        default=f"{ONE},{NATS}",
        help=f"comma-separated, of {', '.join([ONE, *PEERS])}; default: %(default)s",
    )
    parser.add_argument("--only", default=",".join(LOADS), help="comma-separated names of loads")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--nodes", default=3, type=int, help="how many are started; three of them store each message")
    parser.add_argument(
        "--peer-timeout", "--nats-timeout", default=90, type=int, help="maximum seconds of a peer's run"
    )
    parser.add_argument("--repeats", default=5, type=int)
    options = command_line.parse(parser, repeats=1, beside="")
    names, beside = options.only.split(","), [name for name in options.beside.split(",") if name]
    for given, valid in ((names, list(LOADS)), (beside, [ONE, *PEERS])):
        if unknown := set(given) - set(valid):
            sys.exit(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(valid)}")
    columns = [CLUSTER_COLUMN, *([BEFORE] if options.against else []), *beside]
    # A missing peer is reported before the first load.
    if NATS in beside:
        peers.program(NATS)
    if RABBITMQ in beside:
        peer_clusters.rabbitmq_program("rabbitmq-server")
    figures, reasons = measure_all(names, columns, options)
    print(table(names, columns, figures, reasons))
    compare.print_smaller(figures, SMALLER, SECOND_PHASES)
    if options.against:
        print("\n" + compare.spread_table(names, figures, CLUSTER_COLUMN))
    print()
    results = goals.Results(options)
    if "persistent" in names and (
        persistent := compare.median(figures["persistent", CLUSTER_COLUMN], "per_cpu_second")
    ):
        results.add("CPU time of a message for a persistent session", 1e6 / persistent, "us", PERSISTENT_US)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
