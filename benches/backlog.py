#!/usr/bin/env python3
"""Can nodes with 512 MiB hold the backlog of a consumer that is away for a weekend?

    rehearsal   three nodes collect 10 million messages of 256 bytes. Then, while 2,000 more arrive each second: a
                  backup, a check, a rolling restart, a node replaced by an empty one, and the consumer's return
    store       only collects those messages, and prints the CPU time and the written bytes, to compare two programs
    bulk        three nodes collect 4 GB in messages of 4,000 bytes: a quarter during a backup, and 3 MB a second while
                  a node is stopped for five minutes. Then a node is replaced, the consumer returns, and space is freed
    pause       the replica thread of a follower, then of the leader, pauses for 30 s beside 1.5 MB/s; needs ptrace
    catch-up    a consumer of 5,000 messages a second pauses for 1 s, with a round trip of 30 ms between the nodes
    crowd       twice as many clients as fit into one node connect, each with 40 long filters

All payloads are random, and the consumer checks their order and every byte.
A case goes on after a missed goal; the exit code is then 1, and the nodes' logs are kept. Several instances of the
script can run side by side.

    cargo build --profile measure -p bifrust && benches/backlog.py
    benches/backlog.py --group
    benches/backlog.py --nodes 1 --messages 50000000
    benches/backlog.py --only bulk,pause,catch-up,crowd
"""

import argparse
import contextlib
import pathlib
import resource
import shutil
import subprocess
import sys
import tempfile
import time

import command_line
import disturbances
import goals
from backlog_steps import Steps
from clients import Client, Failure, Loop
from rig import Node, Rig, field

BULK_BYTES, BULK_RATE = 4000, 750
CROWD_FILTERS, CROWD_AT_ONCE = 40, 10


def rehearsal(steps: Steps) -> None:
    options, nodes = steps.options, steps.rig.nodes
    steps.start(options.nodes, options.messages, 256)
    steps.results.add("cost of a late message, relative to an early one", steps.collect(options.messages), "x", 2)
    with steps.steady(steps.size(2000, 50)):
        with steps.step("backup"):
            steps.run(nodes[0], "backup", "--to", "-", output=subprocess.DEVNULL)
        if len(nodes) > 1:
            with steps.step("check"):
                steps.run(nodes[0], "cluster", "check")
        for node in nodes:
            steps.restart(node)
        if len(nodes) > 1:
            steps.replace()
    steps.deliver()
    steps.results.note("largest folder", max(node.peak_folder_mib for node in nodes), "MiB")


def store(steps: Steps) -> None:
    options, rig = steps.options, steps.rig
    steps.start(options.nodes, options.messages, 256)
    steps.store(options.messages)
    # Compactions that the messages have made due belong to their cost.
    rig.wait(steps.size(20, 0))
    counters = (pathlib.Path(f"/proc/{node.process.pid}/io").read_text() for node in rig.nodes)
    written = sum(field(text, "\nwrite_bytes") for text in counters)
    steps.results.note("CPU time of a message", 1e6 * rig.cpu_seconds() / options.messages, "us")
    steps.results.note("written for a message", written / options.messages, "bytes")


def bulk(steps: Steps) -> None:
    options, rate = steps.options, steps.size(BULK_RATE, 20)
    count = int(options.gigabytes * 1e9 / BULK_BYTES)
    during_stop = int(options.stop_seconds * rate) if options.nodes > 1 else 0
    steps.start(options.nodes, count, BULK_BYTES)
    steps.collect(max(count - count // 4 - during_stop, count // 4))
    steps.store_during_backup(count // 4)
    steps.judge_folders("so far")
    if options.nodes > 1:
        with steps.steady(rate):
            steps.stop_for(options.stop_seconds)
        with steps.steady(rate):
            steps.replace()
    steps.deliver()
    steps.judge_space()
    steps.judge_folders("at any time")


def pause_node(steps: Steps, role: str, node: Node) -> None:
    rig, seconds = steps.rig, steps.size(30, 0.5)
    other, paused_id = next(it for it in rig.nodes if it is not node), node.status()["node"]

    def have_leads_moved() -> bool:
        with contextlib.suppress(OSError):
            return all(it["leader"] not in (None, paused_id) for it in other.ranges())
        return False

    with steps.step(f"pause of the {role}, {node.name}"), disturbances.paused_thread(node.process.pid, "kv-replicas"):
        began = time.monotonic()
        rig.until(have_leads_moved, seconds, 0.5)
        steps.results.add(f"{role}: until the API shows other leaders", time.monotonic() - began, "s", seconds)
        rig.wait(began + seconds - time.monotonic())
    with steps.step(f"{role}: until the cluster is healthy"):
        steps.await_health()


def pause(steps: Steps) -> None:
    """Only the links of a follower fill up with entries, and only a leader must be replaced."""
    rig = steps.rig
    steps.start(3, 0, BULK_BYTES)
    steps.add_second_tenant()
    steps.consumer.is_absent = False
    with steps.steady(steps.size(BULK_RATE / 2, 20)):
        rig.wait(steps.size(3, 0))
        if not steps.options.short:
            leader = rig.leader()
            pause_node(steps, "follower", next(it for it in steps.consumer.nodes if it is not leader))
        pause_node(steps, "leader", rig.leader())
    steps.publishers.finish()
    steps.deliver()


def catch_up(steps: Steps) -> None:
    rig, rate, seconds = steps.rig, steps.size(5000, 100), steps.size(20, 1)
    steps.start(3, 0, 256, round_trip=0.03)
    steps.consumer.is_absent = False
    for member in steps.publishers.members:
        member.batch_seconds = 0.02
    with steps.steady(rate):
        rig.wait(steps.size(3, 0.5))
        steps.results.note("queued before the pause", steps.flow.queued(), "messages")
        steps.consumer.is_paused = True
        rig.wait(1)
        steps.consumer.is_paused = False
        began, first = time.monotonic(), steps.consumer.arrived()
        # Counted from when a message is due, so that a publisher that is held up does not help the consumer.
        rig.until(lambda: steps.flow.behind() < rate / 4, seconds)
        took = time.monotonic() - began
        steps.results.add("until the consumer is less than 0.25 s behind", took, "s", seconds)
        steps.results.note("delivered meanwhile", (steps.consumer.arrived() - first) / took, "messages a second")
    is_relayed = sum(relay.forwarded_bytes for relay in rig.relays) > 3 * 256 * steps.consumer.arrived()
    steps.expect("the messages crossed delayed links", is_relayed and rig.leader() is not steps.consumer.nodes[0])
    steps.publishers.finish()
    steps.deliver()


def crowd(steps: Steps) -> None:
    """The filters make clients large enough to fill the memory within a usual limit of open files."""
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    steps.start(1, 0, 256)
    steps.add_second_tenant()
    rig, results, node, loop = steps.rig, steps.results, steps.rig.nodes[0], Loop()
    clients: list[Client] = []

    def connect(count: int) -> bool:
        for number in range(len(clients), len(clients) + count):
            filters = [f"{number}/{index}/" + "x" * 4000 for index in range(CROWD_FILTERS)]
            clients.append(Client(loop, node.port, f"crowd-{number}", filters))
        if not loop.until(lambda: all(it.is_ready or it.is_closed for it in clients[-count:])):
            raise Failure("a client was neither accepted nor refused")
        rig.check()
        return clients[-1].is_ready

    with contextlib.closing(loop), steps.step("connecting"):
        most = steps.size(0.8 * files, CROWD_AT_ONCE)
        while not loop.disconnects and node.sample() < steps.options.memory_mib and len(clients) < most:
            connect(CROWD_AT_ONCE)
        results.note("clients that fit", fit := len(clients), "clients")
        results.add_least("memory with these clients", node.peak_mib, "MiB", steps.options.memory_mib / 2)
        while len(clients) < 2 * fit:
            connect(CROWD_AT_ONCE)
        loop.wait(steps.size(3, 0))
        results.add("memory with twice as many", node.peak_mib, "MiB", steps.options.memory_mib)
        rig.say(f"refusals: {dict(loop.disconnects)}")
        results.add_least("refused", sum(not it.is_ready for it in clients), "clients", 1)
        results.add_lost("accepted and then closed", sum(it.is_ready and it.is_closed for it in clients), "clients")
    with contextlib.closing(loop := Loop()), steps.step("wait after the clients have left"):
        steps.expect("a new client is accepted", rig.until(lambda: connect(1), 60, 1))
    steps.deliver()


CASES = {"rehearsal": rehearsal, "store": store, "bulk": bulk, "pause": pause, "catch-up": catch_up, "crowd": crowd}


def run_case(name: str, options: argparse.Namespace, results: goals.Results) -> None:
    folder = pathlib.Path(tempfile.mkdtemp(prefix=f"bifrust-{name}-", dir=options.folder))
    results.prefix, own_cpu = f"{name}: ", time.process_time()
    with contextlib.closing(Rig(options, folder)) as rig:
        steps = Steps(rig, results)
        try:
            CASES[name](steps)
        except (Failure, OSError, subprocess.SubprocessError) as error:
            results.add_failure(str(error))
            for log in sorted(folder.glob("*.log")):
                rig.say(f"the end of {log.name}:\n{log.read_text()[-1000:]}")
        finally:
            steps.conclude(judges_wait=name in ("rehearsal", "bulk"))
    results.note("CPU time of this script", time.process_time() - own_cpu, "s")
    rig.say(f"{name} failed; the logs are in {folder}" if results.failed else f"{name} passed")
    if not results.failed:
        shutil.rmtree(folder)


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--only", default="rehearsal", help="comma-separated cases; default: rehearsal")
    parser.add_argument("--nodes", default=3, type=int, choices=(1, 3), help="of rehearsal, store and bulk")
    parser.add_argument("--messages", default=10_000_000, type=int, help="the backlog of rehearsal and store")
    parser.add_argument("--group", action="store_true", help="the consumer is a declared group with new client ids")
    parser.add_argument("--gigabytes", default=4.0, type=float, help="the backlog of bulk")
    parser.add_argument("--stop-seconds", default=300.0, type=float, help="how long bulk stops a node")
    parser.add_argument("--memory-mib", default=512, type=int, help="of each node; half is its limits.memory_limit")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--patience", default=600.0, type=float, help="seconds for a command, a start or a copy")
    parser.add_argument("--minutes", default=90.0, type=float, help="time limit of each case")
    options = command_line.parse(parser, messages=2000, gigabytes=0.004, stop_seconds=1.0, patience=120.0)
    names = options.only.split(",")
    if unknown := set(names) - set(CASES):
        parser.error(f"--only: unknown: {', '.join(sorted(unknown))}; choose from {', '.join(CASES)}")
    if options.folder and not options.folder.is_dir():
        parser.error(f"--folder: {options.folder} is not a folder")
    table = goals.Results(options)
    for name in names:
        run_case(name, options, results := goals.Results(options))
        table.rows += results.rows
        table.failed |= results.failed
    table.print()
    sys.exit(table.failed)


if __name__ == "__main__":
    main()
