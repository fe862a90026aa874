#!/usr/bin/env python3
"""What does a consumer group with persistent members cost, and does it keep its members busy?

    full-load    100 publishers send 256 random bytes to four members, with 2,000 messages under way
    jobs         16 members with a Receive Maximum of 1 share 100 jobs of 2 s
    late-jobs    as jobs, but 15 members join when the jobs are queued
    spread       as full-load on six nodes, measured after the cluster has had --settle seconds to divide the work
    keep         stores and drains a backlog without and with --keep, and compares the costs
    rewind       purges a backlog of --messages from 1,000 publishers, and measures the time of its rewind
    periods      as full-load with --keep 20s; shows the size of the data after each of ten periods

The other loads run on one node and on three. All messages have QoS 1. The script ends with exit code 1 if a message is
lost or doubled, or a client is disconnected.

    cargo build --profile measure -p bifrust && benches/groups.py --declared
    benches/groups.py --declared --only full-load --against OTHER/bifrust
    benches/groups.py --only spread --against OTHER/bifrust
"""

import json
import os
import time
from collections.abc import Callable
from functools import partial

import command_line
import nodes
import testbed
from clients import Client, Ledger
from testbed import Load, Trial

GROUP = "$share/workers/jobs"
PUBLISHERS, UNDER_WAY, BATCH = 100, 2000, 10
WORKERS = 16
TENANT_BYTES = 8


def start(trial: Trial) -> None:
    trial.start()
    trial.run("tenant", "create", "a")
    trial.declare(GROUP, "a")


def member(trial: Trial, index: int, take: Callable[[bytes], object], window: int = 65535) -> Client:
    port, name = trial.port(index), f"member-{index}"
    return Client(trial.loop, port, name, [GROUP], take, is_persistent=True, receive_maximum=window)


def publishers(trial: Trial, count: int) -> list[Client]:
    return trial.loop.connect_all(count, lambda index: Client(trial.loop, trial.port(index), f"device-{index}"), count)


def leaders(trial: Trial, partitions: int) -> list[str]:
    """The node that leads each partition. Only one tenant has sessions, so its number is left out of all keys."""
    ranges = [it for it in nodes.items(trial.node(0), "ranges") if it["service"] == "inbox"]
    starts = sorted((bytes.fromhex(it["start"])[TENANT_BYTES:], str(it["leader"])[:8]) for it in ranges)
    keys = [b"\xff" + GROUP.encode() + bytes([0xFF, number + 1, 0]) for number in range(partitions)]
    return [[leader for start, leader in starts if start <= key][-1] for key in keys]


def settle(trial: Trial, send: Callable[[float], None]) -> None:
    """A range is split only under load."""
    shown = json.loads(trial.run("group", "show", GROUP, "--tenant", "a", "-o", "json"))
    partitions, began = shown["declaration"]["partitions"], time.monotonic()
    last: list[str] = []
    while not last or time.monotonic() < began + trial.options.settle:
        send(min(trial.options.settle, 2))
        if (now := leaders(trial, partitions)) != last:
            seconds = time.monotonic() - began
            trial.results.row(f"leaders of the partitions after {seconds:.0f} s", " ".join(now), "", "")
        last = now
    trial.results.add_least("nodes that lead a partition", len(set(last) - {"None"}), "nodes", min(partitions, 3))


def full_load(trial: Trial) -> None:
    start(trial)
    ledger = Ledger(256, os.urandom)
    trial.loop.connect_all(4, lambda index: member(trial, index, ledger.take), 4)
    devices = publishers(trial, PUBLISHERS)

    def send(seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            while len(ledger.sent_at) - ledger.arrived < UNDER_WAY:
                ledger.publish(devices[len(ledger.sent_at) // BATCH % PUBLISHERS], "jobs", BATCH)
            trial.loop.turn()

    send(trial.size(2, 0))
    if trial.node_count > 3:
        settle(trial, send)
    began, arrived = time.monotonic(), ledger.arrived
    with trial.costs("", ledger):
        send(trial.options.seconds)
    trial.results.note("messages per second", (ledger.arrived - arrived) / (time.monotonic() - began), "messages")
    trial.loop.until_none(ledger.under_way, 15)
    trial.add_losses(ledger)


def jobs(early_members: int, trial: Trial) -> None:
    start(trial)
    ledger, count, seconds = Ledger(64), 100, 0.05 if trial.options.short else 2.0
    members: dict[int, Client] = {}
    # When each busy member finishes its job.
    ends: dict[int, float] = {}

    def take(index: int, payload: bytes) -> None:
        ledger.take(payload)
        ends[index] = time.monotonic() + seconds

    def join(index: int) -> None:
        members[index] = member(trial, index, partial(take, index), window=1)
        members[index].holds = True

    for index in range(early_members):
        join(index)
    trial.loop.until(lambda: all(it.is_ready for it in members.values()))
    (publisher,), began = publishers(trial, 1), time.monotonic()
    ledger.publish(publisher, "jobs", count)
    trial.loop.until(lambda: not ledger.unanswered)
    for index in range(early_members, WORKERS):
        join(index)
    while (ledger.under_way() or ends) and time.monotonic() < began + count * seconds + 10:
        trial.loop.turn()
        for index in [index for index, end in ends.items() if end <= time.monotonic()]:
            del ends[index]
            members[index].acknowledge()
    trial.results.add("until the last job is done", time.monotonic() - began, "s", 15)
    trial.add_losses(ledger)


def group(trial: Trial, *words: str) -> dict[str, int]:
    shown: dict[str, int] = json.loads(trial.run("group", words[0], GROUP, *words[1:], "--tenant", "a", "-o", "json"))
    return shown


def store(trial: Trial, devices: list[Client], ledger: Ledger, count: int) -> None:
    end = len(ledger.sent_at) + count
    while len(ledger.sent_at) < end or ledger.unanswered:
        while len(ledger.sent_at) < end and len(ledger.sent_at) - ledger.acknowledged < UNDER_WAY:
            ledger.publish(devices[len(ledger.sent_at) // BATCH % len(devices)], "jobs", BATCH)
        trial.loop.turn()


def keep(trial: Trial) -> None:
    start(trial)
    devices, costs = publishers(trial, PUBLISHERS), []
    for seconds in ("0", "1h"):
        group(trial, "declare", "--keep", seconds)
        ledger = Ledger(256, os.urandom)
        before = trial.cpu_seconds(), sum(trial.accounted("io", "write_bytes"))
        store(trial, devices, ledger, trial.size(400_000, 500))
        worker = Client(trial.loop, trial.port(0), f"member-{seconds}", [GROUP], ledger.take)
        trial.loop.until_none(ledger.under_way, 15)
        worker.leave()
        # The history costs its deletion too.
        group(trial, "declare", "--keep", "0")
        trial.loop.wait(trial.size(10, 0))
        costs.append((trial.cpu_seconds() - before[0], sum(trial.accounted("io", "write_bytes")) - before[1]))
        trial.add_losses(ledger)
    for name, without, kept in zip(("CPU time", "written bytes"), *costs, strict=True):
        trial.results.add(f"{name} with a history, of those without", kept / max(without, 0.01), "times", 1.2)


def rewind(trial: Trial) -> None:
    start(trial)
    count = trial.size(trial.options.messages, 500)
    group(trial, "declare", "--keep", "1h", "--order", "publisher", "--max-messages", str(count), "--max-bytes", "9GB")
    store(trial, publishers(trial, trial.size(1000, 5)), Ledger(64), count)
    group(trial, "purge")
    began = time.monotonic()
    rewound = group(trial, "rewind", "--to", "start")["messages"]
    trial.results.add(f"time of a rewind of {count} messages", time.monotonic() - began, "s", 5)
    trial.results.add_lost("messages that do not wait again", 2 * count - rewound - group(trial, "show")["waiting"])


def periods(trial: Trial) -> None:
    start(trial)
    seconds, ledger = trial.size(20, 1), Ledger(256, os.urandom)
    group(trial, "declare", "--keep", f"{seconds}s")
    trial.loop.connect_all(4, lambda index: member(trial, index, ledger.take), 4)
    devices, began = publishers(trial, PUBLISHERS), time.monotonic()
    for period in range(1, trial.size(10, 1) + 1):
        for second in range(seconds):
            store(trial, devices, ledger, trial.size(10_000, 100))
            trial.loop.wait(max(0, began + (period - 1) * seconds + second + 1 - time.monotonic()))
        files = [it.stat().st_blocks for it in trial.folder.rglob("*") if it.is_file()]
        trial.results.note(f"data of a node after period {period}", sum(files) / 2048 / trial.node_count, "MiB")
    trial.loop.until_none(ledger.under_way, 15)
    trial.add_losses(ledger)


LOADS = {
    "full-load": Load(full_load),
    "jobs": Load(partial(jobs, WORKERS)),
    "late-jobs": Load(partial(jobs, 1)),
    "spread": Load(full_load, (6,)),
    "keep": Load(keep),
    "rewind": Load(rewind),
    "periods": Load(periods),
}


def main() -> None:
    parser = testbed.parser(__doc__, (1, 3, 6))
    parser.add_argument("--only", default="full-load,jobs,late-jobs", help="comma-separated; default: %(default)s")
    parser.add_argument("--seconds", default=10.0, type=float, help="length of the full load")
    parser.add_argument("--settle", default=120.0, type=float, help="seconds of load before spread measures")
    parser.add_argument("--messages", default=5_000_000, type=int, help="size of the backlog that is rewound")
    parser.add_argument("--declared", action="store_true", help="declare the group")
    options = command_line.parse(parser, seconds=0.5, settle=0.5)
    names = options.only.split(",")
    if unknown := set(names) - set(LOADS):
        parser.error(f"--only: unknown: {', '.join(sorted(unknown))}; choose from {', '.join(LOADS)}")
    testbed.run_all({name: LOADS[name] for name in names}, options)


if __name__ == "__main__":
    main()
