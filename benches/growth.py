#!/usr/bin/env python3
"""What do clients notice when a cluster grows from 3 to 12 nodes and shrinks again, and where does the work go?

Publishers send QoS 1 messages to persistent sessions at a fixed rate all the time. After nine nodes have joined, three
quarters of the clients reconnect to them, as they would behind a load balancer. Three minutes later the script measures
each node's share of the CPU time, and watches whether ranges still move. Then it removes the new nodes one by one;
their clients reconnect first. The script ends with exit code 1 if a message is lost or a client is disconnected.

    cargo build --profile measure -p bifrust && benches/growth.py
"""

import json
import pathlib
import sys
import time
from collections.abc import Callable

import command_line
import goals
import nodes
import steady
from clients import PATIENCE, Failure

RATE_PER_NODE = 75
SPREAD_SECONDS = 180
# The most CPU time of one node, as a multiple of the mean.
BUSIEST_MAX = 1.44
WAIT_SECONDS_MAX = 2


def reconnect(load: steady.Load, places: dict[int, int]) -> None:
    """Moves clients to other nodes. Each one waits for its acknowledgements first."""
    old = [load.clients[number] for number in places]
    for client in old:
        client.is_ready = False
    load.until(lambda: not any(client.outstanding for client in old))
    for client in old:
        client.leave()
    load.until(lambda: all(client.is_closed for client in old))
    for number, place in places.items():
        load.places[number] = place
        load.clients[number] = load.connect(number)
    if not load.until(lambda: all(load.clients[number].is_ready for number in places)):
        raise Failure("clients could not reconnect")


def move_clients(load: steady.Load, place: Callable[[int], int]) -> None:
    """Reconnects the clients that belong on another node now, 50 at a time."""
    moving = [(number, place(number)) for number in range(load.count) if place(number) != load.places[number]]
    for at in range(0, len(moving), 50):
        reconnect(load, dict(moving[at : at + 50]))


def run_command(load: steady.Load, *arguments: str, node: int = 0) -> str:
    command = load.cluster.command(*arguments, node=node)
    load.until(lambda: command.poll() is not None)
    output = command.communicate(timeout=1)[0]
    if command.returncode:
        raise Failure(f"cluster {' '.join(arguments)}: {output}")
    return output


def remove_last_node(load: steady.Load) -> None:
    """The steps of docs/operating/cluster.md."""
    cluster, last = load.cluster, len(load.cluster.brokers) - 1
    node = next(it["id"] for it in nodes.items(cluster.brokers[last], "nodes") if it["is_this_node"])
    move_clients(load, lambda number: number % 3 if load.places[number] == last else load.places[number])
    run_command(load, "drain", node=last)
    run_command(load, "leave", node=last)
    broker = cluster.brokers.pop()
    load.until(lambda: broker.process.poll() is not None)
    run_command(load, "evict", node)
    deadline = time.monotonic() + PATIENCE
    while node in str(cluster.layout()) or not json.loads(run_command(load, "status", "--json"))["may_fail"]:
        if time.monotonic() > deadline:
            raise Failure("the copies of a removed node were not replaced")
        load.run(0.5)


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--nodes", default=12, type=int, help="size of the larger cluster; default: %(default)s")
    parser.add_argument("--watch", default=120, type=int, help="seconds in which no range should move")
    options = command_line.parse(parser, nodes=4, watch=1)
    results, count = goals.Results(options, judges_speed=False), options.nodes
    with steady.started(options.program, 3, options) as cluster:
        rate, clients = (20, 10) if options.short else (RATE_PER_NODE * count, steady.CLIENTS_PER_NODE * count)
        load = steady.Messages(cluster, rate, clients, is_persistent=True)
        load.run(1 if options.short else 20)
        began = time.monotonic()
        cluster.add(count - 3, load.until)
        move_clients(load, lambda number: number % count if number % count >= 3 else load.places[number])
        joined = time.monotonic() - began
        left = 1 if options.short else SPREAD_SECONDS - joined
        results.note("last move of a range after", joined + load.last_move(left, left), "s")
        layout, used = cluster.layout(), cluster.cpu_per_second(lambda: load.run(min(options.watch, 20)))
        results.note("ranges", len(layout), "")
        results.add("CPU time of the busiest node", 100 * max(used) / sum(used), "%", 100 * BUSIEST_MAX / count)
        load.run(options.watch - 20)
        results.add("ranges that moved afterwards", len(set(cluster.layout()) - set(layout)), "", 0)
        results.add("growing: longest wait of a publisher", max(load.ledger.answer_times), "s", WAIT_SECONDS_MAX)
        began, answers = time.monotonic(), len(load.ledger.answer_times)
        while len(cluster.brokers) > 3:
            remove_last_node(load)
        results.note("shrinking took", time.monotonic() - began, "s")
        longest = max(load.ledger.answer_times[answers:])
        results.add("shrinking: longest wait of a publisher", longest, "s", WAIT_SECONDS_MAX)
        results.add_lost("refused, not answered or lost", load.finish() + load.ledger.missing())
        results.note("acknowledged", load.ledger.acknowledged, "messages")
        results.note("delivered twice, as QoS 1 allows after a reconnect", load.ledger.duplicates, "messages")
        results.add_lost("refused or disconnected", cluster.loop.disconnects.total(), "clients")
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
