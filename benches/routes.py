#!/usr/bin/env python3
"""What do messages cost when a tenant's routes do not fit into memory, or another tenant's range of routes has trouble?

Each message has QoS 1 and one transient receiver. Reads are pages of routes, as all nodes count them.

fit     Three nodes with 128 MiB. A tenant has half the routes that fit, and then ten times as many in eight ranges.
        Devices publish to telemetry/ID, always with a new ID, and to devices/ID/state. A backend sends commands to
        any device.
split   The empty range of another tenant splits, while a quiet tenant with 300,000 routes publishes to new topics.
outage  Three nodes serve clients, and five store routes. Two of these are killed, so that only the range of another
        tenant loses its majority.
frozen  A fourth node, which has no clients and stores nothing, is frozen while a client subscribes to new filters.

    cargo build --profile measure -p bifrust && benches/routes.py
    benches/routes.py --only fit --against OLD_PROGRAM
"""

import functools
import itertools
import random
import signal
import time
import uuid
from collections.abc import Callable, Sequence
from typing import Any

import command_line
import restartable
import testbed
from clients import Client, Failure, Ledger, percentile_ms
from testbed import Trial

MEMORY = 128 << 20
# Routes get a sixteenth of the memory limit, and one of a transient session with a UUID in its filter takes 50 bytes.
FITTING = MEMORY // 16 // 50
FILTERS_PER_CLIENT, SENDERS, WINDOW = 1000, 24, 25
# Publishers do not wait for a transient subscriber, whose queue holds 10,000 messages.
UNDER_WAY_MAX = 5000
CONFIG = """
[settings]
MaxTopicFiltersPerSub = 1000
[limits]
memory_limit = {memory}
"""


class Tenant:
    """The clients of the tenant that is measured, which are on the first three nodes."""

    def __init__(self, trial: Trial, nodes: restartable.Nodes) -> None:
        self.trial, self.nodes, self.devices = trial, nodes, list[str]()
        self.ledger, self.names = Ledger(64), itertools.count()
        nodes.turn = trial.loop.turn
        self.senders = self.connect(SENDERS, lambda: [])
        self.connect(1, lambda: ["telemetry/#", "devices/+/state"])

    def connect(self, count: int, filters: Callable[[], list[str]]) -> list[Client]:
        def one(index: int) -> Client:
            name, port = f"client-{next(self.names)}", self.trial.port(index % 3)
            return Client(self.trial.loop, port, name, filters(), lambda it: self.ledger.take(it), "big/u")

        return self.trial.loop.connect_all(count, one, at_once=6)

    def grow(self, routes: int) -> None:
        def filters() -> list[str]:
            self.devices += (new := [str(uuid.uuid4()) for _ in range(FILTERS_PER_CLIENT)])
            return [f"devices/{it}/commands/#" for it in new]

        self.connect((routes - len(self.devices)) // FILTERS_PER_CLIENT, filters)

    def reads(self) -> float:
        return self.trial.metric("bifrust_dist_reads_total")

    def flood(self, topic: Callable[[int], str], seconds: float) -> None:
        """`topic` gets the index of the sender."""
        self.ledger, end = Ledger(64), time.monotonic() + seconds
        while time.monotonic() < end:
            for index, sender in enumerate(self.senders):
                has_room = len(sender.outstanding) <= WINDOW and self.ledger.under_way() < UNDER_WAY_MAX
                for _ in range(WINDOW if has_room else 0):
                    self.ledger.publish(sender, topic(index))
            self.trial.loop.turn()
        self.trial.loop.until_none(self.ledger.under_way)

    def measure(self, name: str, topic: Callable[[int], str], reads_max: float | None = None) -> float:
        """Returns the messages per CPU-second."""
        trial, seconds = self.trial, 0.3 if self.trial.options.short else 6
        self.flood(topic, seconds)
        reads, cpu = self.reads(), trial.cpu_seconds()
        self.flood(topic, seconds)
        rate = self.ledger.arrived / max(trial.cpu_seconds() - cpu, 0.01)
        reads = 1000 * (self.reads() - reads) / max(self.ledger.arrived, 1)
        trial.results.note(f"{name}: rate", rate, "messages per CPU-second")
        limit = "" if reads_max is None else f" (goal: at most {1000 * reads_max:g})"
        trial.results.note(f"{name}: reads for 1,000 messages{limit}", reads, "reads")
        trial.results.add_lost(f"{name}: not acknowledged or lost", len(self.ledger.sent_at) - self.ledger.arrived)
        return rate

    def watch(self, name: str, fault: Callable[[], object]) -> None:
        """Publishes to new topics at a steady pace, before and after the fault."""
        loop, reads, self.ledger = self.trial.loop, self.reads(), Ledger(64)

        def turn() -> None:
            self.ledger.publish(random.choice(self.senders), telemetry(0))
            loop.wait(0.005)

        self.nodes.turn = turn
        fault()
        self.nodes.pause(self.trial.size(10, 4))
        self.nodes.turn = loop.turn
        loop.until_none(self.ledger.under_way)
        self.trial.results.note(f"{name}: reads (goal: 0)", self.reads() - reads, "reads")
        self.trial.results.note(f"{name}: longest wait for PUBACK", percentile_ms(self.ledger.answer_times, 100), "ms")
        self.trial.add_losses(self.ledger)


def telemetry(_: int) -> str:
    return f"telemetry/{random.getrandbits(128):032x}"


def split(nodes: restartable.Nodes, tenant: str, *at: str) -> None:
    nodes.run("cluster", "split", "routes", "--tenant", tenant, *at)


def ranges(nodes: restartable.Nodes, service: str) -> list[dict[str, Any]]:
    return sorted(
        (it for it in nodes.ask(0, "ranges")["items"] if it["service"] == service), key=lambda it: it["start"]
    )


def start(trial: Trial, memory: int, roles: Sequence[str] = ()) -> restartable.Nodes:
    return restartable.Nodes(trial, CONFIG.format(memory=memory), {}, patience=300, roles=roles, is_dev=True)


def fit(trial: Trial) -> None:
    nodes = start(trial, MEMORY)
    tenant, rates = Tenant(trial, nodes), list[list[float]]()
    # The devices of each node. They have no connections here, so their spans must fit without the room that these add.
    served, turns = trial.size(FITTING // 15, 100), [0, 0, 0]

    def state(sender: int) -> str:
        turns[node := sender % 3] += 1
        return f"devices/{tenant.devices[node + 3 * (turns[node] % served)]}/state"

    def command(_: int) -> str:
        return f"devices/{random.choice(tenant.devices)}/commands/now"

    for name, routes in ("half", trial.size(FITTING // 2, 1000)), ("ten times", trial.size(10 * FITTING, 2000)):
        tenant.grow(routes)
        for at in "2468ace" if rates else "":
            split(nodes, "big", "--at", f"devices/{at}")
        nodes.pause(trial.size(5, 0))
        rates.append([tenant.measure(f"{name}, telemetry/ID", telemetry, 0.01)])
        turns[:] = 0, 0, 0
        while min(turns) < served:
            tenant.flood(state, 0.1)
        rates[-1].append(tenant.measure(f"{name}, devices/ID/state", state, 0.01))
        tenant.measure(f"{name}, commands", command, 1.1)
        held = trial.metric("bifrust_dist_index_bytes") / 3
        trial.results.note(f"{name}: {len(tenant.devices):,} routes, of which each node holds", held / (1 << 20), "MiB")
    for name, before, after in zip(("telemetry/ID", "devices/ID/state"), *rates, strict=True):
        trial.results.note(f"{name} keeps of its rate (goal: at least 80)", 100 * after / before, "%")


def beside_others(trial: Trial, nodes: restartable.Nodes, others: list[str], routes: int) -> Tenant:
    """The measured tenant has the first range to itself, and each other tenant has a range."""
    tenant = Tenant(trial, nodes)
    for other in others:
        client = Client(trial.loop, trial.port(0), "c", user=f"{other}/u")
        trial.loop.until(functools.partial(getattr, client, "is_ready"))
        split(nodes, other)
    tenant.grow(routes)
    nodes.pause(trial.size(5, 3))
    return tenant


def other_split(trial: Trial) -> None:
    nodes = start(trial, 1 << 30)
    tenant = beside_others(trial, nodes, ["other"], trial.size(300_000, 2000))
    tenant.measure("before", telemetry)
    tenant.watch("another tenant's range splits", lambda: split(nodes, "other", "--at", "m"))


def victims(nodes: restartable.Nodes) -> list[int]:
    """Two nodes that are a majority of another range, but of neither the first range nor the registry."""
    index_of = {nodes.ask(index, "cluster")["node"]: index for index in nodes.all}
    (own, *others), (registry,) = ranges(nodes, "dist"), ranges(nodes, "registry")
    if any(it["learners"] or it["joining"] or it["leaving"] for it in [own, *others, registry]):
        return []
    for pair in (set(pair) for it in others for pair in itertools.combinations(it["voters"], 2)):
        is_spared = own["leader"] not in pair and all(len(set(it["voters"]) - pair) >= 2 for it in (own, registry))
        if is_spared and min(index_of[it] for it in pair) >= 3:
            return sorted(index_of[it] for it in pair)
    return []


def outage(trial: Trial) -> None:
    roles = ['["mqtt", "sessions", "retained"]'] * 3 + ['["routes"]'] * 5
    trial.node_count = len(roles)
    nodes = start(trial, MEMORY, roles)
    tenant = beside_others(trial, nodes, ["other-1", "other-2", "other-3", "other-4"], trial.size(50_000, 1000))

    def has_settled() -> bool:
        """A move of the tenant's own range can cause reads."""
        places = [(it["leader"], it["voters"]) for it in ranges(nodes, "dist")]
        nodes.pause(12)
        return places == [(it["leader"], it["voters"]) for it in ranges(nodes, "dist")] and bool(victims(nodes))

    nodes.until("the ranges to spread over the nodes", has_settled)
    before = tenant.measure("before", telemetry)
    if not (pair := victims(nodes)):
        raise Failure("the ranges have moved again")
    killed = [nodes.processes.pop(index) for index in pair]
    trial.brokers = [it for it in trial.brokers if it.process not in killed]

    def kill() -> None:
        for process in killed:
            process.kill()

    tenant.watch("another tenant's range loses its majority", kill)
    after = tenant.measure("without that majority", telemetry, 0)
    trial.results.note("the tenant keeps of its rate", 100 * after / before, "%")


def frozen(trial: Trial) -> None:
    roles = ['["mqtt", "routes", "sessions", "retained"]'] * 3 + ['["mqtt"]']
    trial.node_count = len(roles)
    nodes = start(trial, MEMORY, roles)
    (client,) = Tenant(trial, nodes).connect(1, lambda: [])
    # A node keeps its first leases for 5 s, and the leader waits for them 3 s longer.
    nodes.pause(10)
    nodes.processes[3].send_signal(signal.SIGSTOP)
    waits = []
    for number in range(20):
        began = time.monotonic()
        client.subscribe([f"new/{number}"])
        trial.loop.until(lambda: client.is_ready)
        waits.append(time.monotonic() - began)
    trial.results.note("longest wait for SUBACK", percentile_ms(waits, 100), "ms")


def main() -> None:
    loads = {"fit": fit, "split": other_split, "outage": outage, "frozen": frozen}
    parser = testbed.parser(__doc__, node_counts=(3,))
    parser.add_argument("--only", choices=loads, help="run only this case")
    options = command_line.parse(parser)
    chosen = {name: testbed.Load(run, (3,)) for name, run in loads.items() if options.only in (None, name)}
    testbed.run_all(chosen, options)


if __name__ == "__main__":
    main()
