#!/usr/bin/env python3
"""What do many tenants cost?

Starts three nodes like those of docs/tenants-and-security/provider.md. With `apply`, it adds tenants that have a plan,
three users with generated secrets and a key. Each also gets a retained message and an absent session. At each number
of tenants, it measures these rows:

    sign-ups   30 sign-ups and deletions, one at a time, and sign-ups beside silent connections
    plan       a change of the plan of all tenants, and a revocation behind it
    idle       CPU time and writes without clients, for --seconds
    silent     writes while 8,000 tenants have one silent connection each, for --silent-seconds
    stop       a clean stop under load, and whether all acknowledged messages are billed
    leader     retained topics above a quota, while their leader is stopped or killed
    join       one new node, and then two at once; only at the last number of tenants

These rows start nodes of their own, and use the last number of tenants:

    users      20 users for each tenant: memory of a tenant and of a user, and the time of a start
    full       a full registry of 4 MiB: its warning, its gauge and bans
    objects    a login when up to 10,000 tenants have a host, a CA and a sink each; needs Python's cryptography
    active     a message when each of up to 2,000 pairs of clients has a tenant, and when all share one

The script ends with exit code 1 if a goal is missed. Writes need a whole hour, because metering has an hourly pass.

    cargo build --profile measure -p bifrust && benches/tenants.py
    benches/tenants.py --tenants 100000 --only idle --seconds 3600
    benches/tenants.py --only sign-ups,plan --against OTHER/bifrust
"""

import argparse
import concurrent.futures
import contextlib
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable

import command_line
import compare
import nodes
import tenant_objects
import testbed
from clients import Client, Failure, Ledger
from provider import RULES, Provider, name_of

SIGN_UPS = 30
# The threads of a node that answer HTTP requests, follow the registry, and serve MQTT connections.
HTTP, FOLLOWER, WORKERS = "api", "tenants", "mqtt-worker"
LOADS = {"2,000 messages per second": ["--rate", "2000"], "full load": []}
# The settings for these loads. The other rows keep the defaults.
WIDE_LIMITS = compare.BIFRUST


class Rows:
    """The rows that share a cluster."""

    def __init__(self, trial: testbed.Trial) -> None:
        self.provider, self.trial, self.results = Provider(trial), trial, trial.results
        # The figures at the first number of tenants.
        self.first: dict[str, float] = {}
        self.empty_cpu = 0.0

    def add_growth(self, name: str, value: float) -> None:
        """A time that may be twice as long as at the first number of tenants."""
        if name in self.first:
            self.results.add(name, value, "ms", round(2 * self.first[name], 2))
        else:
            self.first[name] = value
            self.results.note(name, value, "ms")

    def timed(self, count: int, work: Callable[[int], object]) -> tuple[float, dict[str, float]]:
        """The median time of the work, and the mean CPU time of each kind of thread on all nodes, in milliseconds."""
        before, times = self.provider.thread_nanoseconds(), []
        for turn in range(count):
            began = time.monotonic()
            work(turn)
            times.append(1000 * (time.monotonic() - began))
        self.provider.catch_up()
        after = self.provider.thread_nanoseconds()
        return statistics.median(times), {name: (after[name] - before[name]) / 1e6 / count for name in after}

    def sign_up(self, name: str) -> None:
        self.provider.call("POST", "tenants", {"name": name, "plan": "pro", "labels": {"customer": name}})
        self.provider.call("POST", "keys", {"name": "owner", "role": "admin", "tenant": name})

    def sign_ups(self) -> None:
        provider = self.provider
        names = [f"new-{provider.tenants}-{it}" for it in range(SIGN_UPS)]
        works: dict[str, Callable[[int], object]] = {
            "a sign-up with a key": lambda at: self.sign_up(names[at]),
            "a deletion": lambda at: provider.call("DELETE", f"tenants/{names[at]}"),
        }
        for what, work in works.items():
            median, used = self.timed(SIGN_UPS, work)
            self.add_growth(f"{what}, median", median)
            self.add_growth(f"{what}, CPU time of the HTTP threads", used[HTTP])
        clients = provider.connect(provider.spread(3000), provider.all)
        provider.pause(self.trial.size(3, 0))
        # Longer than a tick of the shards, so that each sign-up could start a review of its own.
        count, pause = self.trial.size(SIGN_UPS, 2), 0.3

        def sign_up_slowly(turn: int) -> None:
            self.sign_up(f"slow-{provider.tenants}-{turn}")
            time.sleep(pause)

        # No pings are sent meanwhile, because nothing serves the clients.
        without = self.timed(count, lambda _: time.sleep(pause))[1][WORKERS]
        extra = self.timed(count, sign_up_slowly)[1][WORKERS] - without
        self.results.add(f"CPU time of the shards for a sign-up beside {len(clients):,} connections", extra, "ms", 1)
        provider.leave(clients)

    def plan(self) -> None:
        provider = self.provider

        def change_quota(turn: int) -> object:
            return provider.call("PUT", "plans/default", {"quotas": {"TotalBans": 51 + turn}})

        def change_setting(turn: int) -> object:
            return provider.call("PUT", "plans/default", {"settings": {"MaxInflight": 10 + turn}})

        for what, change, most in ("quota", change_quota, 10), ("setting", change_setting, 100):
            median, used = self.timed(5, change)
            self.results.note(f"a new {what} of the plan, median", median, "ms")
            self.results.add(f"a new {what} of the plan, CPU time to apply it", used[FOLLOWER] / 3, "ms", most)
            waits = [self.revocation(change, 5 + turn) for turn in range(self.trial.size(5, 1))]
            self.results.add(f"a revocation behind a new {what}, longest", max(waits), "ms", 1000)

    def revocation(self, change: Callable[[int], object], turn: int) -> float:
        """Milliseconds from the request that removes a user until another node closes the user's connection."""
        provider, loop = self.provider, self.trial.loop
        provider.call("POST", "state/apply", {"tenants": {"first": {"users": provider.users(1)}}}, node=2)
        (client,) = provider.connect(["first"], [2])
        client.is_leaving = True
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            changed = pool.submit(change, turn)
            # The change of the plan must be the first in the registry.
            loop.until(changed.done, 0.05)
            began = time.monotonic()
            removed = pool.submit(provider.call, "DELETE", "tenants/first/users/device", None, 1)
            if not loop.until(lambda: client.is_closed):
                raise Failure("a removed user stayed connected")
            took = time.monotonic() - began
            changed.result()
            removed.result()
        return 1000 * took

    def idle(self) -> None:
        self.provider.pause(self.trial.options.settle_seconds)
        cpu, written = self.provider.costs(self.trial.options.seconds)
        self.results.add("idle CPU time above an empty node's", cpu - self.empty_cpu, "%", 0.2)
        self.results.add(f"idle writes in a day, from {self.trial.options.seconds} s", written, "GB", 0.5)

    def silent(self) -> None:
        provider, seconds = self.provider, self.trial.options.silent_seconds
        clients = provider.connect(provider.spread(8000), provider.all)
        provider.pause(self.trial.size(20, 0))
        cpu, written = provider.costs(seconds)
        self.results.note(f"CPU time with {len(clients):,} silent tenants", cpu, "%")
        self.results.add(f"writes in a day with {len(clients):,} silent tenants, from {seconds} s", written, "GB", 3)
        provider.leave(clients)

    def stop(self) -> None:
        """The clients send to the node until it ends, because their last messages are the likeliest to be missed."""
        provider, loop = self.provider, self.trial.loop
        victim = provider.leader("retain")
        other, tenants = (victim + 1) % 3, provider.spread(1500)
        provider.pause(self.trial.size(10, 5))
        before, clients = provider.billed_messages(other), provider.connect(tenants, [victim])
        ledgers, began, sent = [Ledger(100) for _ in clients], time.monotonic(), 0
        for client in clients:
            client.is_leaving = True

        def send() -> None:
            nonlocal sent
            while sent < (time.monotonic() - began) * min(len(clients), 300):
                ledgers[sent % len(clients)].publish(clients[sent % len(clients)], "devices/device/up")
                sent += 1
            loop.turn()

        provider.turn = send
        provider.pause(self.trial.size(6, 1))
        stopping = time.monotonic()
        provider.stop([victim])
        self.results.add("a clean stop", time.monotonic() - stopping, "s", 2)
        provider.turn = loop.turn
        loop.until(lambda: all(it.is_closed for it in clients))
        provider.start([victim])
        provider.wait_for_copies()
        billed, pairs = provider.billed_messages(other) - before, list(zip(tenants, ledgers, strict=True))
        self.results.note("acknowledged before the stop", sum(it.acknowledged for it in ledgers), "messages")
        unbilled = sum(max(it.acknowledged - billed[name], 0) for name, it in pairs)
        self.results.add_lost("acknowledged and not billed", unbilled)
        self.results.add_lost("billed and not sent", sum(max(billed[name] - len(it.sent_at), 0) for name, it in pairs))

    def leader(self) -> None:
        ends: dict[str, Callable[[int], object]] = {
            "no change of the leader": lambda _: None,
            "a stop of the leader": lambda node: self.provider.stop([node]),
            "a kill of the leader": self.provider.kill,
        }
        for turn, (what, end) in enumerate(ends.items()):
            victim = self.provider.leader("retain")
            of_known, of_first = self.topics_above_quota(f"full-{self.provider.tenants}-{turn}", victim, end)
            self.results.add_lost(f"above a quota after {what}, for a connected client", of_known, "topics")
            self.results.add_lost(f"above a quota after {what}, for first clients", of_first, "topics")
            if victim not in self.provider.processes:
                self.provider.start([victim])
                self.provider.wait_for_copies()

    def topics_above_quota(self, prefix: str, victim: int, end: Callable[[int], object]) -> tuple[int, int]:
        """Tenants at their quota try new topics on another node: one 20 times a second, the others once each."""
        provider, loop, node = self.provider, self.trial.loop, (victim + 1) % 3
        steps = self.trial.size(300, 20)
        names = [f"{prefix}-{it}" for it in range(1 + steps // 4)]
        tenant = {"plan": "pro", "quotas": {"TotalRetainTopics": 1}, "users": provider.users(1)}
        provider.call("POST", "state/apply", {"tenants": dict.fromkeys(names, tenant)}, victim)
        stored, of_known, of_first, fillers = Ledger(10), Ledger(10), Ledger(10), provider.connect(names, [victim])
        for client in fillers:
            stored.publish(client, "devices/device/state", retain=True)
        if not loop.until(lambda: stored.acknowledged == len(names)):
            raise Failure("the tenants could not fill their quotas")
        provider.leave(fillers)
        provider.pause(3)
        clients, waiting = provider.connect([names.pop()], [node]), list[Client]()
        began, step = time.monotonic(), 0

        def try_topics() -> None:
            nonlocal step
            if step < min(20 * (time.monotonic() - began), steps):
                of_known.publish(clients[0], f"devices/device/{step}", retain=True)
                if step % 4 == 0:
                    clients.append(provider.client(names.pop(), node))
                    waiting.append(clients[-1])
                step += 1
            for client in clients:
                # A node may refuse or disconnect clients while it has no leader.
                client.is_leaving = True
            for client in [it for it in waiting if it.is_ready or it.is_closed]:
                waiting.remove(client)
                of_first.publish(client, "devices/device/more", retain=True)
            loop.turn()

        provider.turn = try_topics
        provider.pause(0.5)
        end(victim)
        provider.until("the answers", lambda: step == steps and not (waiting or of_first.unanswered))
        provider.until("the answers", lambda: not of_known.unanswered)
        provider.turn = loop.turn
        provider.leave(clients)
        if not all(it.acknowledged + it.refused for it in (of_known, of_first)):
            raise Failure("no new topic was answered")
        return of_known.acknowledged, of_first.acknowledged

    def join(self) -> None:
        times = []
        for count in 1, 2:
            began = time.monotonic()
            self.provider.add_nodes(count)
            times.append(time.monotonic() - began)
            self.provider.pause(self.trial.size(30, 0))
        self.results.note("until a new node serves", times[0], "s")
        self.results.add("until two new nodes serve", times[1], "s", round(2 * times[0] + 2))


SHARED: dict[str, Callable[[Rows], None]] = {
    "sign-ups": Rows.sign_ups,
    "plan": Rows.plan,
    "idle": Rows.idle,
    "silent": Rows.silent,
    "stop": Rows.stop,
    "leader": Rows.leader,
    "join": Rows.join,
}


def shared_rows(trial: testbed.Trial) -> None:
    rows, options, results = Rows(trial), trial.options, trial.results
    prefix, provider = results.prefix, rows.provider
    if "idle" in options.only:
        provider.pause(trial.size(10, 0))
        rows.empty_cpu, written = provider.costs(min(options.seconds, 60))
        results.note("CPU time of an empty node", rows.empty_cpu, "%")
        results.note("writes of an empty node in a day", written, "GB")
    for count in options.tenants:
        results.prefix, began = f"{prefix}{count:,} tenants: ", time.monotonic()
        provider.grow(count)
        results.note("the setup", time.monotonic() - began, "s")
        provider.pause(trial.size(10, 0))
        results.note("memory of the largest node", trial.resident_mib(), "MiB")
        for name, row in SHARED.items():
            if name in options.only and (name != "join" or count == options.tenants[-1]):
                row(rows)


def users(trial: testbed.Trial) -> None:
    """The memory is measured after a start, so that it has no caches and buffers of the changes."""
    provider, numbers, results = Provider(trial), range(trial.options.tenants[-1]), trial.results

    def after_start() -> tuple[float, float]:
        provider.restart(provider.all)
        provider.pause(trial.size(5, 0))
        return provider.heap_bytes(), provider.start_cpus[-1]

    empty = after_start()
    provider.apply(numbers, 1, lambda number: {"labels": {"customer": str(number)}})
    bare = after_start()
    provider.apply(numbers, 21, lambda number: provider.tenant(number, 20))
    full, items = after_start(), 21 * len(numbers)
    provider.leave(provider.connect([name_of(numbers[-1])], [0]))
    results.note(f"memory with {len(numbers):,} tenants of 20 users and a key", trial.resident_mib(), "MiB")
    results.note("memory of a tenant", (bare[0] - empty[0]) / len(numbers), "bytes")
    results.note("memory of a user or key", (full[0] - bare[0]) / items, "bytes")
    results.note("room of a user or key", trial.metric("bifrust_registry_bytes") / len(provider.all) / items, "bytes")
    results.note("CPU time of a start", full[1], "s")
    results.note("CPU time of a start for a user or key", 1e6 * (full[1] - bare[1]) / items, "us")


def full(trial: testbed.Trial) -> None:
    provider, results, number = Provider(trial, "4MiB"), trial.results, 0
    key = provider.call("POST", "keys", {"name": "owner", "role": "admin", "tenant": "first"})["secret"]
    provider.call("PATCH", "tenants/first", {"plan": "pro"})
    while provider.request("POST", "state/apply", {"tenants": {name_of(number): provider.tenant(0, 20)}})[0] == 200:
        number += 1
    while provider.request("PUT", f"tenants/first/users/u{number}", {**RULES, "generate_secret": True})[0] < 300:
        number += 1
    size, limit = trial.metric("bifrust_registry_bytes"), trial.metric("bifrust_registry_max_bytes")
    results.add_least("the gauge of a full registry", 100 * size / limit, "%", 99)
    # Each ban is larger than the user that did not fit.
    reason = "x" * 500
    answers = [
        provider.request("PUT", "tenants/first/bans/stolen", {"user": "device", "reason": reason}, key=key),
        provider.request("PUT", "bans/flood", {"network": "203.0.113.0/24", "reason": reason}),
    ]
    results.add_lost("refused by a full registry", sum(status >= 300 for status, _ in answers), "bans")
    is_warned = trial.loop.until(lambda: "full_registry" in str(provider.call("GET", "health")), 10)
    results.add_lost("missing in the health", int(not is_warned), "warnings")


def message_costs(trial: testbed.Trial, pairs: int, tenants: int) -> dict[str, float]:
    """The CPU time of a message for a persistent session under each load in microseconds, on new nodes."""
    costs = {}
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=trial.folder)))
        brokers = stack.enter_context(nodes.started(trial.program, folder, 3, more=WIDE_LIMITS))
        pids = ",".join(str(broker.process.pid) for broker in brokers)
        for number, (name, rate) in enumerate(LOADS.items()):
            load = ["persist", "--qos", "1", "--clients", str(pairs), "--tenants", str(tenants), *rate]
            load += ["--window", "4000", "--subscriber-port", str(brokers[1].port), "--seconds", "5", "--warm-up", "2"]
            load = compare.shortened(load) if trial.options.short else load
            figures = compare.run(trial.program, brokers[0], load, f"run{number}", "5", pids)["deliver"]
            if figures["lost"]:
                trial.results.add_lost(f"{name}: lost with {tenants} tenants", figures["lost"])
            costs[name] = 1e6 / figures["per_cpu_second"]
    return costs


def active(trial: testbed.Trial) -> None:
    pairs = min(trial.options.tenants[-1], 2000)
    runs = [[message_costs(trial, pairs, count) for count in (1, pairs)] for _ in range(trial.options.repeats)]
    for name in LOADS:
        one, many = (statistics.median(costs[name] for costs in kind) for kind in zip(*runs, strict=True))
        trial.results.note(f"{name}: a message in one tenant", one, "us")
        trial.results.add(f"{name}: a message in {pairs:,} tenants", many, "us", round(1.5 * one))


# Each with the number of its nodes.
APART = {"users": (users, 3), "full": (full, 1), "objects": (tenant_objects.run, 1), "active": (active, 3)}


def counts(text: str) -> list[int]:
    return sorted({command_line.positive(it) for it in text.split(",")})


def parse() -> argparse.Namespace:
    parser, positive = command_line.parser(__doc__), command_line.positive
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust, run afterwards")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--tenants", default="1000,100000", type=counts, help="comma-separated; default: %(default)s")
    command_line.add_only(parser, [*SHARED, *APART], "rows")
    parser.add_argument("--seconds", default=3600, type=positive, help="of the row idle; default: %(default)s")
    parser.add_argument("--settle-seconds", default=120, type=int, help="before the row idle; default: %(default)s")
    parser.add_argument("--silent-seconds", default=600, type=positive, help="of the row silent; default: %(default)s")
    parser.add_argument("--repeats", default=3, type=positive, help="of the row active; default: %(default)s")
    return command_line.parse(parser, tenants="20", seconds=1, settle_seconds=0, silent_seconds=1, repeats=1)


def main() -> None:
    options = parse()
    results, before = testbed.prepare(options, judges_speed=True)
    loads = {f"{name}: ": load for name, load in APART.items() if name in options.only}
    if set(options.only) & set(SHARED):
        loads = {"": (shared_rows, 3)} | loads
    for prefix, (run, node_count) in loads.items():
        results.prefix, before.prefix = prefix, f"before: {prefix}"
        testbed.run_load(testbed.Load(run), options, options.program, node_count, results)
        if options.against:
            testbed.run_load(testbed.Load(run), options, options.against, node_count, before)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
