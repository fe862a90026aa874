#!/usr/bin/env python3
"""The loads that are hardest for the queues of persistent sessions, each on new nodes: on one, and on three.

    broadcast          one message of 200 KB, random bytes, for 5,000 absent sessions
    burst              30 messages of 200 bytes at once for 20,000 absent sessions; cloud disk; an idle second tenant
    tenants-pairs      a busy tenant alone, beside an idle client of another tenant, and beside 10 messages a second;
    tenants-group        cloud disk. The load is 100 persistent pairs, a group of four persistent members, a fan-out
    tenants-fan-out      to 500 persistent sessions, or new retained topics
    tenants-retained
    stuck              a group with a stuck and an idle member; queues of 200; 2,000 messages, 10 every 20 ms
    stuck-fast         as stuck, but without pauses
    join               an equally slow member joins a group that has a backlog of 2,000 messages
    overload           three nodes; cloud disk; for two minutes, 2,000 publishers with at most 64 messages outstanding
                         offer twice as much as the nodes can store
    no-leader          three nodes, of which two are killed

All messages have QoS 1. A cloud disk adds 2 ms to every sync; that needs cc. The script ends with exit code 1 if a
message is lost or doubled, or a client is disconnected. Other goals are only marked as "missed".

    cargo build --profile measure -p bifrust && benches/queues.py
    benches/queues.py --only broadcast,tenants --nodes 3 --against OTHER/bifrust
"""

import concurrent.futures
import contextlib
import os
import time
from collections.abc import Callable, Iterator
from functools import partial

import command_line
import compare
import floods
import overload
import testbed
from clients import NUMBER, PATIENCE, Client, Failure, Ledger
from testbed import Load, Trial

# By the number of nodes.
BROADCAST_SECONDS = {1: 0.6, 3: 1.2}
# The Receive Maximum of the members that are stuck or slow.
NARROW = 10
GROUP = ["$share/workers/jobs"]


def connect(trial: Trial, node: int, name: str, user: str = "a/flood") -> Client:
    return trial.loop.connect_all(1, lambda _: Client(trial.loop, trial.port(node), name, user=user), 1)[0]


def session(trial: Trial, index: int, filters: list[str], take: Callable[[bytes], object] = len) -> Client:
    return Client(trial.loop, trial.port(index), f"session-{index}", filters, take, is_persistent=True)


def create_absent(trial: Trial, count: int, topic: Callable[[int], str]) -> None:
    before = len(trial.loop.clients)
    trial.loop.connect_all(count, lambda index: session(trial, index, [topic(index)]), 500, Client.leave)
    trial.loop.until_none(lambda: len(trial.loop.clients) - before)


def check_queues(trial: Trial, sessions: int, expected: list[bytes], at_once: int) -> None:
    """Publishes a last message. Then each session connects, and must get the expected payloads before that one."""
    loop, last, wanted = trial.loop, Ledger(0), set(expected)
    last.publish(connect(trial, 0, "last"), "all")
    if not loop.until(lambda: last.acknowledged):
        raise Failure("a further message was not acknowledged")
    queues: dict[int, list[bytes]] = {}
    present: dict[int, Client] = {}
    lost = extra = 0

    def take(index: int, payload: bytes) -> None:
        nonlocal lost, extra
        if len(payload) > NUMBER.size:
            queues[index].append(payload)
        elif index in present:
            found = wanted.intersection(queues[index])
            lost, extra = lost + len(wanted) - len(found), extra + len(queues[index]) - len(found)
            queues[index].clear()
            present.pop(index).leave()

    for index in range(sessions):
        queues[index], present[index] = [], session(trial, index, [], partial(take, index))
        if not loop.until(lambda: len(present) < at_once):
            raise Failure("the sessions do not get their last message")
    loop.until_none(lambda: len(present))
    trial.results.add_lost("lost or damaged", lost + len(present) * (len(expected) + 1))
    trial.results.add_lost("stored twice", extra)


def publish_to_all(trial: Trial, count: int, size: int) -> tuple[Ledger, list[bytes]]:
    """Publishes messages at once, and waits for the answers. Also returns the payloads."""
    filler = os.urandom(size - NUMBER.size)
    ledger = Ledger(size, lambda _: filler)
    ledger.publish(connect(trial, 0, "publisher"), "all", count)
    trial.loop.until_none(lambda: ledger.unanswered, 2 * PATIENCE)
    trial.results.add_lost("refused or not answered", count - ledger.acknowledged)
    return ledger, [NUMBER.pack(number) + filler for number in range(count)]


def broadcast(trial: Trial) -> None:
    trial.start()
    sessions = trial.size(5000, 20)
    create_absent(trial, sessions, lambda _: "all")
    trial.loop.wait(trial.size(2, 0))
    before = trial.accounted("io", "write_bytes")
    ledger, payloads = publish_to_all(trial, 1, 200_000)
    if ledger.acknowledged:
        trial.results.add("PUBACK", ledger.answer_times[0], "s", BROADCAST_SECONDS[trial.node_count])
    # A node writes some rows only after its answer.
    trial.loop.wait(trial.size(5, 0))
    written = max(now - then for now, then in zip(trial.accounted("io", "write_bytes"), before, strict=True))
    trial.results.add("most bytes that a node wrote", written / 1e6, "MB", 25)
    if ledger.acknowledged:
        check_queues(trial, sessions, payloads, 100)


def burst(trial: Trial) -> None:
    trial.start(is_cloud=True)
    sessions = trial.size(20_000, 20)
    create_absent(trial, sessions, lambda _: "all")
    connect(trial, 0, "idle", "b/quiet")
    trial.loop.wait(trial.size(3, 0))
    ledger, payloads = publish_to_all(trial, 30, 200)
    if ledger.acknowledged == len(payloads):
        trial.results.note("last PUBACK", max(ledger.answer_times), "s")
        check_queues(trial, sessions, payloads, 300)


@contextlib.contextmanager
def idle_tenant(trial: Trial) -> Iterator[None]:
    client = connect(trial, 0, "idle", "b/quiet")
    yield
    client.leave()


@contextlib.contextmanager
def active_tenant(trial: Trial, seconds: float) -> Iterator[None]:
    load = ["persist", "--clients", "1", "--rate", "10", "--qos", "1", "--user", "b/quiet", "--seconds", str(seconds)]
    load += ["--subscriber-port", str(trial.port(-1))]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(compare.run, trial.options.program, trial.node(0), load, "active", "5", None, PATIENCE)
        yield
        figures = running.result()["deliver"]
    trial.results.note("longest wait of the active tenant", figures["latency"]["max_ms"], "ms")
    trial.results.add_lost("lost or doubled for the active tenant", figures["lost"] + figures["duplicates"])


def tenants(clients: Callable[[floods.Flood], Iterator[floods.Client]], trial: Trial) -> None:
    """The busy tenant never stops. It is alone before and after the idle tenant, and the higher rate counts."""
    trial.start("[settings]\nSessionInboxSize = 10000000\nSessionInboxBytes = 17179869184\n", is_cloud=True)
    # Nodes need up to 3 s to notice that a tenant has traffic.
    settle, seconds = 0 if trial.options.short else 3.5, trial.options.seconds
    ports = [broker.port for broker in trial.brokers]
    with floods.running(partial(floods.serve, clients), ports, trial.size(500, 20)) as (flood, process):

        def rate() -> float:
            trial.loop.wait(settle)
            began, before = time.monotonic(), flood.answered.value
            trial.loop.wait(seconds)
            trial.loop.until(lambda: flood.answered.value > before or not process.is_alive())
            if not process.is_alive() or flood.answered.value == before:
                raise Failure("the busy tenant was disconnected, or got no answer")
            return (flood.answered.value - before) / (time.monotonic() - began)

        first = rate()
        with idle_tenant(trial):
            idle = rate()
        second = rate()
        trial.results.row("rate alone", f"{first:,.0f} and {second:,.0f} messages per second", "", "")
        trial.results.add_least("beside an idle tenant", idle / max(first, second), "x", 0.9)
        with active_tenant(trial, settle + seconds + 0.2):
            trial.results.add_least("beside an active tenant", rate() / max(first, second), "x", 0.6)


def member(trial: Trial, node: int, take: Callable[[bytes], object], is_narrow: bool) -> Client:
    """A persistent member of the group. A narrow one acknowledges only when it is told to."""
    port, name, window = trial.port(node), f"member-{node}", NARROW if is_narrow else 65535
    dial = partial(Client, trial.loop, port, name, GROUP, take, is_persistent=True, receive_maximum=window)
    (client,) = trial.loop.connect_all(1, lambda _: dial(), 1)
    client.holds = is_narrow
    return client


def publish_jobs(trial: Trial, ledger: Ledger, count: int, pause: float) -> None:
    publisher = connect(trial, 0, "publisher")
    for _ in range(count // 10):
        ledger.publish(publisher, "jobs", 10)
        trial.loop.until(lambda: not ledger.unanswered)
        trial.loop.wait(pause)


def stuck(pause: float, trial: Trial) -> None:
    trial.start("[settings]\nSessionInboxSize = 200\n")
    ledger, count = Ledger(64), trial.size(2000, 100)
    stuck_member = member(trial, 1, ledger.take, is_narrow=True)
    member(trial, 2, ledger.take, is_narrow=False)
    publish_jobs(trial, ledger, count, pause)
    trial.loop.until(lambda: ledger.arrived == count, 3)
    trial.results.add("neither in flight nor at the idle member after 3 s", count - ledger.arrived, "messages", 0)
    # What still waits for the stuck member is late, but not lost.
    stuck_member.holds = False
    stuck_member.acknowledge()
    trial.loop.until_none(ledger.under_way, 5)
    trial.loop.wait(trial.size(2, 0))
    trial.add_losses(ledger)


def join(trial: Trial) -> None:
    trial.start()
    ledger, count, taken = Ledger(64), trial.size(2000, 100), 0

    def take(payload: bytes) -> None:
        nonlocal taken
        taken += 1
        ledger.take(payload)

    members = [member(trial, 1, ledger.take, is_narrow=True)]
    publish_jobs(trial, ledger, count, 0)
    members.append(member(trial, 2, take, is_narrow=True))
    began = progress_at = time.monotonic()
    # Each member finishes up to 100 messages a second.
    while ledger.under_way() and time.monotonic() - progress_at < 10:
        before = ledger.arrived
        for client in members:
            client.acknowledge()
        trial.loop.wait(NARROW / 100)
        progress_at = time.monotonic() if ledger.arrived > before else progress_at
    trial.results.add_least("share of the new member", 100 * taken / count, "%", 40)
    trial.results.note("until the backlog has arrived", progress_at - began, "s")
    trial.add_losses(ledger)


LOADS = {
    "broadcast": Load(broadcast),
    "burst": Load(burst),
    **{f"tenants-{name}": Load(partial(tenants, clients)) for name, clients in floods.STEADY.items()},
    "stuck": Load(partial(stuck, 0.02)),
    "stuck-fast": Load(partial(stuck, 0)),
    "join": Load(join),
    "overload": Load(overload.overload, (3,)),
    "no-leader": Load(overload.no_leader, (3,)),
}


def main() -> None:
    parser = testbed.parser(__doc__)
    parser.add_argument("--only", default=",".join(LOADS), help="comma-separated loads; `tenants` names all four")
    parser.add_argument("--seconds", default=3.0, type=float, help="length of each measurement of a tenant's rate")
    parser.add_argument("--overload-seconds", default=120.0, type=float)
    options = command_line.parse(parser, seconds=0.3, overload_seconds=1.0)
    names = options.only.split(",")
    if "tenants" in names:
        at = names.index("tenants")
        names[at : at + 1] = [name for name in LOADS if name.startswith("tenants-")]
    if unknown := set(names) - set(LOADS):
        parser.error(f"--only: unknown: {', '.join(sorted(unknown))}; choose from {', '.join(LOADS)}")
    testbed.run_all({name: LOADS[name] for name in names}, options)


if __name__ == "__main__":
    main()
