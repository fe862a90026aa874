#!/usr/bin/env python3
"""Do three nodes serve a fleet of millions, without another tenant noticing?

The nodes have the default memory limit of a machine with 4 GiB or more, which is 1 GiB. Each device has an absent
persistent session with a UUID, a filter of its own and a common one. `bifrust bench fleet` creates them. Then:

    cost       a message goes to all devices, when there are 20,000 and when all are there. The first message to all
               finds no routes and few sessions in memory, so it is reported apart
    connected  10,000 devices connect. From now on they send telemetry and get commands, and a second tenant sends
               10 messages a second to a persistent session
    split      the second node gets a message for all, while the ranges of routes are split
    five       five publishers on the third node send a message to all at once
    kill       the third node is killed, its devices connect to the others, and it is started again
    return     10,000 random absent devices get a command each, connect, and must find all their messages

All messages have QoS 1. The script ends with exit code 1 if a goal is missed, a message or session is lost, or a client
is disconnected other than by the kill. It needs a limit of open files above the number of connected devices.

    cargo build --profile measure -p bifrust && benches/rehearsal.py
    benches/rehearsal.py --sessions 200000 --only cost --queued 100
"""

import contextlib
import random
import signal
import statistics
import subprocess
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence

import command_line
import restartable
import testbed
from clients import ALL_TOPICS, NUMBER, PASSWORD, PATIENCE, Client, Failure, Ledger

PHASES = ("cost", "split", "five", "kill", "return")
MEMORY_MIB = 1024
CONFIG = """
[limits]
memory_limit = {memory}
[auth]
file = "{users}"
"""
# The goals: multiples of the cost with few sessions and of the memory limit, and milliseconds.
COST_MAX, MEMORY_MAX, WAIT_MAX = 2, 1.5, 1000
# `bifrust bench fleet` derives the client identifiers from this number.
SPREAD = 0x9E3779B97F4A7C15F39CC0605CEDC835
# Devices tell the two kinds of messages apart by their size.
BROADCAST_BYTES, COMMAND_BYTES = 64, 32
# Messages per second.
COMMAND_RATE, OTHER_RATE = 50, 10
TICK_SECONDS = 0.02
AT_ONCE = 300
BACKOFF = (0.2, 2.0)
# The nodes count as idle below this share of a core.
IDLE_CORES = 0.15


def client_id(number: int) -> str:
    return str(uuid.UUID(int=(number + 1) * SPREAD % (1 << 128)))


class Rehearsal:
    def __init__(self, trial: testbed.Trial) -> None:
        self.trial, self.options, self.loop, self.results = trial, trial.options, trial.loop, trial.results
        users = trial.folder / "users.toml"
        for tenant in "fleet", "other":
            command = [str(trial.program), "user", "add", "--file", str(users), "--tenant", tenant, "--user", "client"]
            command += ALL_TOPICS
            subprocess.run(command, input=PASSWORD, text=True, check=True, capture_output=True)
        config = CONFIG.format(memory=MEMORY_MIB * testbed.MIB, users=users)
        self.nodes = restartable.Nodes(trial, config, {}, patience=3 * PATIENCE + self.options.sessions / 500)
        self.nodes.turn = self.loop.turn
        for tenant in "fleet", "other":
            self.nodes.run("tenant", "create", tenant)
        self.broadcasts, self.commands = Ledger(BROADCAST_BYTES), Ledger(COMMAND_BYTES)
        self.telemetry, self.other = Ledger(BROADCAST_BYTES), Ledger(BROADCAST_BYTES)
        # The number of sessions now and at each broadcast, and the broadcasts that each device has got.
        self.sessions, self.audiences, self.received = 0, list[int](), defaultdict[int, set[int]](set)
        self.random = random.Random(0)
        chosen = self.random.sample(range(self.options.sessions), 2 * self.options.connected)
        self.connected, self.returning = chosen[::2], chosen[1::2]
        self.devices: list[Client] = []
        self.lost_sessions, self.has_traffic = 0, False

    def client(self, node: int, name: str, user: str = "fleet/client") -> Client:
        return self.loop.connect_all(1, lambda _: Client(self.loop, self.trial.port(node), name, user=user), 1)[0]

    def subscriber(self, node: int, topic: str, ledger: Ledger, user: str) -> Client:
        def connect(_: int) -> Client:
            return Client(self.loop, self.trial.port(node), "consumer", [topic], ledger.take, user, is_persistent=True)

        return self.loop.connect_all(1, connect, 1)[0]

    def connect_devices(self, numbers: Sequence[int], node_count: int = 3) -> list[Client]:
        def connect(index: int) -> Client:
            def take(payload: bytes) -> None:
                if len(payload) == COMMAND_BYTES:
                    self.commands.take(payload)
                else:
                    self.received[numbers[index]].add(NUMBER.unpack_from(payload)[0])

            port, name = self.trial.port(index % node_count), client_id(numbers[index])
            return Client(self.loop, port, name, take=take, user="fleet/client", is_persistent=True)

        devices = self.loop.connect_all(len(numbers), connect, AT_ONCE, backoff=BACKOFF)
        self.lost_sessions += sum(not it.is_present for it in devices)
        return devices

    def create(self, total: int) -> None:
        """Adds sessions up to this total, a third through each node."""
        began, cpu, count = time.monotonic(), self.nodes.cpu_seconds(), total - self.sessions
        processes = []
        for node in self.nodes.all:
            first, end = (self.sessions + count * it // 3 for it in (node, node + 1))
            command = [str(self.options.program), "bench", "fleet", f"--first={first}", f"--clients={end - first}"]
            command += [f"--port={self.trial.port(node)}", f"--concurrency={self.options.concurrency}", "--qos=1"]
            command += ["--prefix=devices", "--user=fleet/client", f"--password={PASSWORD}", "--quiet"]
            processes.append(self.nodes.own(subprocess.Popen(command, stdout=subprocess.DEVNULL)))
        self.nodes.until("the sessions", lambda: all(it.poll() is not None for it in processes), 0.1)
        if any(it.returncode for it in processes):
            raise Failure("`bifrust bench fleet` could not create the sessions")
        self.sessions, name = total, f"create {count:,} sessions"
        self.results.note(f"{name}: time", time.monotonic() - began, "s")
        self.results.note(f"{name}: CPU time of each", 1e6 * (self.nodes.cpu_seconds() - cpu) / count, "us")
        self.wait_until_idle(30)

    def wait_until_idle(self, most_seconds: float) -> None:
        """Followers and compactions are still at work after an acknowledgement."""
        step, end = 0.25, time.monotonic() + (0 if self.options.short else most_seconds)
        while time.monotonic() < end:
            before = self.nodes.cpu_seconds()
            self.nodes.pause(step)
            if self.nodes.cpu_seconds() - before < IDLE_CORES * step:
                return

    def broadcast(self, publishers: list[Client], meanwhile: Callable[[], object] = lambda: None) -> float:
        """Each publisher sends a message to all. Returns the seconds until the last PUBACK."""
        for publisher in publishers:
            self.broadcasts.publish(publisher, "devices/all")
            self.audiences.append(self.sessions)
        meanwhile()
        self.nodes.until("the PUBACK of a message to all", lambda: not self.broadcasts.unanswered)
        if self.broadcasts.acknowledged < len(self.audiences):
            reasons = [it.reason for it in publishers if it.is_closed] or "refused"
            raise Failure(f"a message to all was not acknowledged: {reasons}")
        return max(self.broadcasts.answer_times[-len(publishers) :])

    def cost(self, repeats: int) -> float:
        """The CPU time of all nodes that a message to all takes for each session, in microseconds."""
        publisher, name = self.client(0, "operator"), f"cost, {self.sessions:,} sessions"

        def measure() -> tuple[float, float]:
            before, seconds = self.nodes.cpu_seconds(), self.broadcast([publisher])
            self.wait_until_idle(15)
            return 1e6 * (self.nodes.cpu_seconds() - before) / self.sessions, seconds

        cost, seconds = measure()
        self.results.note(f"{name}: first message, CPU time for each", cost, "us")
        self.results.note(f"{name}: first message, PUBACK on node 1", seconds, "s")
        for _ in range(self.options.queued):
            self.broadcast([publisher])
        self.wait_until_idle(15)
        runs = [measure() for _ in range(repeats)]
        cost, seconds = statistics.median(it[0] for it in runs), statistics.median(it[1] for it in runs)
        self.results.note(f"{name}: later message, CPU time for each", cost, "us")
        self.results.note(f"{name}: later message, PUBACK on node 1", seconds, "s")
        publisher.leave()
        return cost

    def begin_traffic(self) -> None:
        """Only devices use the third node, which is killed later."""
        consumer = self.subscriber(0, "telemetry/#", self.telemetry, "fleet/client")
        receiver = self.subscriber(0, "readings", self.other, "other/client")
        operator, sender = self.client(1, "commander"), self.client(1, "sender", "other/client")
        self.loop.urgent += [consumer, receiver, sender]
        self.devices = self.connect_devices(self.connected)
        began, sent, self.has_traffic = time.monotonic(), Counter[str](), True

        def due(kind: str, rate: float) -> range:
            before, sent[kind] = sent[kind], int((time.monotonic() - began) * rate)
            return range(before, sent[kind])

        def tick() -> None:
            if not self.has_traffic:
                return
            for number in due("telemetry", len(self.devices) / self.options.period):
                device = self.devices[number % len(self.devices)]
                self.telemetry.publish(device, f"telemetry/{device.name}")
            for _ in due("commands", COMMAND_RATE):
                self.commands.publish(operator, f"devices/{self.random.choice(self.devices).name}")
            self.other.publish(sender, "readings", len(due("other", OTHER_RATE)))
            self.loop.later(TICK_SECONDS, tick)

        tick()

    @contextlib.contextmanager
    def phase(self, name: str, judges_wait: bool = True) -> Iterator[None]:
        """Reports the longest waits of the messages that were sent until the end of the phase."""
        ledgers = {"the second tenant": self.other, "telemetry": self.telemetry, "a command": self.commands}
        for ledger in ledgers.values():
            del ledger.arrival_times[:], ledger.answer_times[:]
        yield
        self.loop.wait(0.5)
        ends = [(ledger, len(ledger.sent_at)) for ledger in ledgers.values()]
        self.loop.until(lambda: not any(self.is_under_way(ledger, end) for ledger, end in ends))
        for what, ledger in ledgers.items():
            longest = 1000 * max(ledger.arrival_times + ledger.answer_times, default=PATIENCE)
            if judges_wait and ledger is self.other:
                self.results.add(f"{name}: longest wait of {what}", longest, "ms", WAIT_MAX)
            else:
                self.results.note(f"{name}: longest wait of {what}", longest, "ms")
        self.report_memory(name)

    def is_under_way(self, ledger: Ledger, end: int) -> bool:
        """Whether a message below this number lacks its PUBACK or has not arrived."""
        clients = [it for it in self.loop.clients.values() if it.outstanding]
        if any(of is ledger and number < end for it in clients for of, number in it.outstanding.values()):
            return True
        return bool(int.from_bytes(ledger.was_acknowledged[:end]) & ~int.from_bytes(ledger.has_arrived[:end]))

    def report_memory(self, name: str) -> None:
        most = self.trial.resident_mib("VmHWM")
        self.results.add(f"{name}: most memory of a node so far", most, "MiB", MEMORY_MAX * MEMORY_MIB)

    def split(self) -> None:
        def split_routes() -> None:
            for at in "devices/5", "devices/a", "devices/d":
                self.nodes.run("cluster", "split", "routes", "--tenant", "fleet", "--at", at)

        seconds = self.broadcast([self.client(1, "splitter")], split_routes)
        self.results.note("split: PUBACK on node 2", seconds, "s")

    def five(self) -> None:
        publishers = [self.client(2, f"publisher-{it}") for it in range(5)]
        self.results.note("five: last PUBACK on node 3", self.broadcast(publishers), "s")
        for publisher in publishers:
            publisher.leave()

    def kill(self) -> None:
        cut = [index for index, it in enumerate(self.devices) if it.port == self.trial.port(2)]
        for index in cut:
            self.devices[index].is_leaving = True
        began = time.monotonic()
        self.nodes.stop([2], signal.SIGKILL)
        for index, device in zip(cut, self.connect_devices([self.connected[it] for it in cut], 2), strict=True):
            self.devices[index] = device
        self.results.note("kill: until its devices are back", time.monotonic() - began, "s")
        began = time.monotonic()
        self.nodes.start([2])
        self.results.note("kill: from the start until the node is ready", time.monotonic() - began, "s")
        self.nodes.wait_for_copies()
        self.results.note("kill: from the start until any node may fail", time.monotonic() - began, "s")

    def lacking(self, numbers: Sequence[int]) -> int:
        """The messages to all that these devices have not got. A device can only get those from its creation on."""
        audiences = list(enumerate(self.audiences))
        return sum(it < size and at not in self.received[it] for it in numbers for at, size in audiences)

    def end_traffic(self) -> None:
        self.has_traffic = False
        ledgers = {"telemetry": self.telemetry, "commands": self.commands, "second tenant": self.other}
        self.loop.until_none(lambda: self.lacking(self.connected) + sum(it.missing() for it in ledgers.values()), 15)
        self.results.add_lost("connected devices: messages to all that they lack", self.lacking(self.connected))
        for name, ledger in ledgers.items():
            self.results.add_lost(f"{name}: acknowledged and lost", ledger.missing())
            self.results.add_lost(f"{name}: refused", ledger.refused)
        for device in self.devices:
            device.leave()
        self.loop.until(lambda: all(it.is_closed for it in self.devices))

    def bring_back(self) -> None:
        operator, self.commands = self.client(0, "operator"), Ledger(COMMAND_BYTES)
        for number in self.returning:
            self.loop.until(lambda: self.commands.unanswered < 100)
            self.commands.publish(operator, f"devices/{client_id(number)}")
        self.loop.until_none(lambda: self.commands.unanswered)
        began = time.monotonic()
        self.connect_devices(self.returning)

        def lacking() -> int:
            return self.lacking(self.returning) + len(self.returning) - self.commands.arrived

        self.loop.until_none(lacking, 15)
        self.results.note("return: until all devices have their messages", time.monotonic() - began, "s")
        self.results.add_lost(f"return: messages that {len(self.returning):,} devices lack", lacking())


def rehearse(trial: testbed.Trial) -> None:
    rehearsal, options = Rehearsal(trial), trial.options
    if "cost" in options.only:
        rehearsal.create(options.few)
        few = rehearsal.cost(repeats=trial.size(5, 1))
    rehearsal.create(options.sessions)
    if "cost" in options.only:
        name = f"cost: a session among {options.sessions:,}, to one among {options.few:,}"
        trial.results.add(name, rehearsal.cost(repeats=1) / few, "times", COST_MAX)
        rehearsal.report_memory("cost")
    steps = {"split": rehearsal.split, "five": rehearsal.five, "kill": rehearsal.kill}
    if chosen := [name for name in steps if name in options.only]:
        rehearsal.begin_traffic()
        with rehearsal.phase("connected"):
            trial.loop.wait(trial.size(5, 0))
        for name in chosen:
            with rehearsal.phase(name, judges_wait=name != "kill"):
                steps[name]()
        rehearsal.end_traffic()
    if "return" in options.only:
        rehearsal.bring_back()
    trial.results.add_lost("sessions lost", rehearsal.lost_sessions, "sessions")


def main() -> None:
    parser = testbed.parser(__doc__, node_counts=(3,))
    command_line.add_only(parser, PHASES, "the phases")

    def add(name: str, default: int, explanation: str) -> None:
        parser.add_argument(
            name, default=default, type=command_line.positive, help=f"{explanation}; default: {default}"
        )

    add("--sessions", 2_000_000, "devices of the fleet")
    add("--few", 20_000, "devices with which the cost is compared")
    add("--connected", 10_000, "devices that are connected, and devices that return at the end")
    add("--period", 20, "seconds between two messages of a connected device")
    add("--concurrency", 1_000, "sessions that are being created through each node at a time")
    parser.add_argument("--queued", default=0, type=int, help="further messages to all before the cost is measured")
    options = command_line.parse(parser, sessions=120, few=30, connected=15, period=1)
    if options.sessions < max(options.few + 3, 2 * options.connected) or options.few < 3:
        parser.error("--sessions must be at least twice --connected, and exceed --few by 3; --few must be at least 3")
    testbed.run_all({"rehearsal": testbed.Load(rehearse, (3,))}, options, judges_speed=True)


if __name__ == "__main__":
    main()
