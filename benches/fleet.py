#!/usr/bin/env python3
"""What does a fleet of devices cost, and how long do its messages take?

Three nodes run with TLS for clients and between nodes, with passwords and quotas, and on a cloud disk: every sync takes
2 ms longer. A second tenant sends 10 messages a second to a persistent session all the time. 10,000 devices with
persistent sessions connect to all nodes, each as its own user, and subscribe to their commands. Then:

    telemetry    each device sends 256 bytes every 5 s to a shared group of four persistent consumers
    command      the telemetry goes on, and one message of 256 bytes is sent to all devices
    reconnect    all connections are reset; each device connects, subscribes and sends a message, 500 at a time
    rolling      one node after the other is drained and restarted, as docs/operating/cluster.md says
    restart-all  all nodes are stopped at once, and started again

A device that is refused tries again, with backoff and jitter.
In the two restarts, the second tenant is silent. A device that has lost its connection does what it does in
`reconnect`, but after a backoff, and on the next node that is ready and not drained. Two fixed costs do not
count for the reconnects: the CPU time of each node from its launch until it is ready, and the rest of the CPU time of
such a restart without connected devices, which the script measures last.
New nodes then repeat `reconnect` and the restarts with one user for all devices, and the script prints the ratios.

With --logins, the devices have generated secrets, chosen passwords, or one user. The chosen passwords are imported as
copies of one argon2id hash, which a node has to check for each user. A program that cannot generate secrets gets one
user instead.

With --rates, the phase `telemetry` is repeated at each of these rates instead, and with --beats, for each of these
values of the tenant's setting TelemetryBeatMilliseconds; 0 is no beat. All steps use the same nodes and connections.

All messages have QoS 1. The script ends with exit code 1 if a message or session is lost, or if, apart from the
restarts, a message is doubled or a client is disconnected. It needs cc, openssl, and a limit of open files above the
number of devices.

    cargo build --profile measure -p bifrust && benches/fleet.py
    benches/fleet.py --logins secrets,passwords --only rolling --devices 2000
    benches/fleet.py --against OTHER/bifrust --only telemetry --devices 5000 --seconds 10
    benches/fleet.py --only telemetry --devices 5000 --seconds 5 --rates 100,500,2000,6000,12000 --beats 0,50
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import os
import pathlib
import ssl
import subprocess
import sys
import threading
import time
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator

import command_line
import compare
import goals
import restartable
import scale
import testbed
from clients import ALL_TOPICS, PASSWORD, PATIENCE, Client, Failure, Ledger, percentile_ms
from comeback import Comeback, Manner

RESTARTS = ("rolling", "restart-all")
PHASES = ("telemetry", "command", "reconnect", *RESTARTS)
SECRETS, PASSWORDS, ONE_USER = "secrets", "passwords", "one-user"
LOGINS = {
    SECRETS: "a user for each device, with a generated secret",
    PASSWORDS: "a user for each device, with a chosen password",
    ONE_USER: "one user for all devices",
}
# The most CPU time of a reconnect in these phases, as a multiple of that with one user.
RATIO_MAX, RATIO_PHASES = 1.2, {SECRETS: RESTARTS, PASSWORDS: ("rolling",)}
PERIOD_SECONDS = 5
PAYLOAD_BYTES = 256
CONSUMERS = 4
GROUP = "$share/consumers/telemetry/#"
# The consumers are back before the devices, or their queues would fill.
CONSUMER_MANNER = Manner(backoff=0.1, backoff_max=0.1, give_up=PATIENCE, at_once=CONSUMERS)
# A drain moves at least 10 clients per second, and a busy machine hashes about as many passwords.
PATIENCE_PER_DEVICE = 0.2
# The fleet stays below all of them.
QUOTAS = {
    "TotalConnections": 1_000_000,
    "TotalConnectPerSecond": 100_000,
    "TotalPersistentSessions": 1_000_000,
    "TotalPersistentSessionSpaceBytes": 10_000_000_000,
    "TotalInboundMessagesPerSecond": 1_000_000,
    "TotalInboundBytesPerSecond": 1_000_000_000,
}
CONFIG = """
[listen]
tls = "127.0.0.1:0"
cert = "{certificate}"
key = "{key}"
[auth]
file = "{users}"
"""


@dataclasses.dataclass(frozen=True)
class Cost:
    """Of a phase in which devices reconnect."""

    cpu_of_reconnect: float
    # Until all devices are back.
    seconds: float
    refused: int = 0
    cpu_of_start: float = 0


@dataclasses.dataclass(frozen=True)
class Restart:
    """What a restart has taken. The CPU time of the starts is not part of `other_cpu`."""

    devices: Comeback
    seconds: float
    start_cpus: list[float]
    other_cpu: float


@dataclasses.dataclass
class Case:
    """One program with one kind of logins, on new nodes."""

    logins: str
    phases: list[str]
    costs: dict[str, Cost] = dataclasses.field(default_factory=dict)


def start_nodes(trial: testbed.Trial) -> restartable.Nodes:
    users = trial.folder / "users.toml"
    for tenant in "fleet", "other":
        command = [str(trial.program), "user", "add", "--file", str(users), "--tenant", tenant, "--user", "client"]
        command += ALL_TOPICS
        subprocess.run(command, input=PASSWORD, text=True, check=True, capture_output=True)
    certificate, key = scale.certificate_and_key(trial.folder)
    config = CONFIG.format(certificate=certificate, key=key, users=users)
    links = {"BIFRUST__CLUSTER__TLS": "always"} if trial.node_count > 1 else {}
    patience = 3 * PATIENCE + PATIENCE_PER_DEVICE * trial.options.devices
    nodes = restartable.Nodes(trial, config, links | testbed.cloud_disk(trial.folder), patience)
    for tenant in "fleet", "other":
        trial.run("tenant", "create", tenant, *(f"--quota={name}={value}" for name, value in QUOTAS.items()))
    if trial.options.declared:
        trial.run("group", "allow", GROUP, "--user", "client", "--tenant", "fleet")
    trial.declare(GROUP, "fleet")
    return nodes


def add_users(trial: testbed.Trial, nodes: restartable.Nodes, logins: str) -> list[tuple[str, str]]:
    """Returns the user and the password of each device. All may use all topics, so only the logins differ."""
    names = [f"device-{index}" for index in range(trial.options.devices)]
    if logins == ONE_USER:
        return [("client", PASSWORD)] * len(names)
    nodes.run("tenant", "set", "fleet", f"--quota=TotalUsers={len(names)}")
    nodes.run("role", "set", "devices", "--tenant", "fleet", "--default", "true", *ALL_TOPICS)
    file, secrets = trial.folder / "devices.csv", trial.folder / "secrets.csv"
    if logins == SECRETS:
        restartable.write_table(file, ["user_id"], ([name] for name in names))
        nodes.import_users("fleet", file, "--generate-secrets", secrets)
        passwords = dict(restartable.read_passwords(secrets))
    else:
        hashed = tomllib.loads((trial.folder / "users.toml").read_text())["user"][0]["password"]
        restartable.write_table(file, ["user_id", "password_hash"], ([name, hashed] for name in names))
        nodes.import_users("fleet", file)
        passwords = dict.fromkeys(names, PASSWORD)
    nodes.wait_for_answers("the last user", f"tenants/fleet/users/{names[-1]}")
    return [(name, passwords[name]) for name in names]


class OtherTenant:
    """Repeats short runs of `bifrust bench`, whose latencies do not depend on the thread of the fleet."""

    def __init__(self, trial: testbed.Trial) -> None:
        self.trial, self.is_stopped = trial, threading.Event()
        # The start, the end and the figures of each run.
        self.runs: list[tuple[float, float, compare.Phase]] = []
        pool = trial.stack.enter_context(concurrent.futures.ThreadPoolExecutor(1))
        trial.stack.callback(self.is_stopped.set)
        self.running = pool.submit(self.repeat)

    def repeat(self) -> None:
        first, last = self.trial.node(0), self.trial.node(-1)
        load = ["persist", "--clients", "1", "--rate", "10", "--qos", "1", "--seconds", str(self.trial.size(3, 1))]
        load += ["--user", "other/client", "--password", PASSWORD, "--insecure"]
        load += ["--subscriber-port", str(last.tls_port)]
        secure = compare.Broker(first.name, first.process, first.tls_port)
        while not self.is_stopped.is_set():
            began = time.monotonic()
            report = compare.run(self.trial.options.program, secure, load, "other", "5", timeout=PATIENCE)
            self.runs.append((began, time.monotonic(), report["deliver"]))

    def report(self, phases: dict[str, tuple[float, float]]) -> None:
        self.is_stopped.set()
        self.trial.loop.until(self.running.done)
        self.running.result()
        for name, (start, end) in phases.items():
            waits = [run["latency"]["max_ms"] for began, ended, run in self.runs if began < end and ended > start]
            self.trial.results.note(f"{name}: longest wait of the second tenant", max(waits, default=0), "ms")
        wrong = sum(run["lost"] + run["duplicates"] for _, _, run in self.runs)
        self.trial.results.add_lost("lost or doubled for the second tenant", wrong)


@dataclasses.dataclass
class Fleet:
    trial: testbed.Trial
    tls: ssl.SSLContext
    telemetry: Ledger
    # The user and the password of each device.
    logins: list[tuple[str, str]]
    costs: dict[str, Cost]
    # In the restarts.
    lost_sessions: int = 0
    devices: list[Client] = dataclasses.field(default_factory=list)
    # How often each device has got the command.
    commands: Counter[int] = dataclasses.field(default_factory=Counter)
    # The start and the end of each phase.
    phases: dict[str, tuple[float, float]] = dataclasses.field(default_factory=dict)

    def client(
        self,
        port: int,
        name: str,
        filters: list[str],
        take: Callable[[bytes], object],
        login: tuple[str, str] = ("client", PASSWORD),
    ) -> Client:
        loop, user = self.trial.loop, f"fleet/{login[0]}"
        return Client(loop, port, name, filters, take, user, is_persistent=True, tls=self.tls, password=login[1])

    def consumer(self, index: int, port: int = 0) -> Client:
        return self.client(port or self.trial.node(index).tls_port, f"consumer-{index}", [GROUP], self.telemetry.take)

    def device(self, index: int, port: int = 0) -> Client:
        port, filters = port or self.trial.node(index).tls_port, ["commands/all", f"commands/device-{index}"]
        return self.client(
            port, f"device-{index}", filters, lambda _: self.commands.update([index]), self.logins[index]
        )

    def report(self, device: Client) -> None:
        self.telemetry.publish(device, f"telemetry/{device.name}")

    def send_telemetry(self, seconds: float, is_done: Callable[[], bool] = lambda: False, rate: float = 0) -> None:
        """The devices take turns, evenly spread over the period, or with `rate` messages per second in all."""
        rate = rate or len(self.devices) / PERIOD_SECONDS
        began, sent, first = time.monotonic(), 0, len(self.telemetry.sent_at)
        while (passed := time.monotonic() - began) < seconds and not is_done():
            while sent < passed * rate:
                self.report(self.devices[(first + sent) % len(self.devices)])
                sent += 1
            self.trial.loop.turn(0.001)

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Ends when the telemetry of the phase has arrived, and reports its latency and the use of the machine."""
        trial, note = self.trial, self.trial.results.note
        del self.telemetry.arrival_times[:], self.telemetry.answer_times[:]
        began, nodes_cpu, own_cpu = time.monotonic(), trial.cpu_seconds(), time.process_time()
        yield
        trial.loop.until_none(self.telemetry.under_way, 15)
        self.phases[name] = (began, time.monotonic())
        seconds, nodes_cpu = time.monotonic() - began, trial.cpu_seconds() - nodes_cpu
        note(f"{name}: cores that the clients used", (time.process_time() - own_cpu) / seconds, "cores")
        note(f"{name}: cores that the nodes used", nodes_cpu / seconds, "cores")
        if name.startswith("telemetry"):
            note(f"{name}: messages per second", len(self.telemetry.arrival_times) / seconds, "messages")
            note(f"{name}: PUBACK, 99th percentile", percentile_ms(self.telemetry.answer_times, 99), "ms")
        elif name == "reconnect":
            note(f"{name}: CPU time of a device", 1e6 * nodes_cpu / len(self.devices), "us")
            self.costs[name] = Cost(nodes_cpu / len(self.devices), seconds)
        for label, percent in ("median", 50), ("99th percentile", 99), ("longest", 100):
            note(f"{name}: device to consumer, {label}", percentile_ms(self.telemetry.arrival_times, percent), "ms")
        note(f"{name}: memory of the largest node", trial.resident_mib(), "MiB")

    def command(self, operator: Client) -> None:
        command, began = Ledger(PAYLOAD_BYTES, os.urandom), time.monotonic()
        self.report(self.devices[0])
        command.publish(operator, "commands/all")
        self.send_telemetry(PATIENCE, lambda: len(self.commands) == len(self.devices))
        self.trial.results.note("command: until the last device has it", time.monotonic() - began, "s")
        self.send_telemetry(PATIENCE, lambda: not command.unanswered)
        if not command.acknowledged:
            raise Failure("the command was not acknowledged")
        self.trial.results.note("command: PUBACK", command.answer_times[0], "s")

    def connect_devices(self, name: str, then: Callable[[Client], object] = id) -> None:
        options, loop = self.trial.options, self.trial.loop
        loop.repeated.clear()
        backoff = (options.backoff, options.backoff_max)
        self.devices = loop.connect_all(options.devices, self.device, options.at_once, then, backoff)
        self.report_refused(name, loop.repeated)

    def report_refused(self, name: str, refused: Counter[str]) -> None:
        reasons = "".join(f"; {number:,} by {reason}" for reason, number in refused.items())
        self.trial.results.row(f"{name}: refused attempts", f"{refused.total():,}{reasons}", "", "")

    def reconnect(self) -> None:
        began = time.monotonic()
        for device in self.devices:
            device.cut()
        self.connect_devices("reconnect", self.report)
        self.trial.results.note("reconnect: until the last device has subscribed", time.monotonic() - began, "s")

    def restart(self, name: str, nodes: restartable.Nodes) -> Restart:
        options, loop, telemetry = self.trial.options, self.trial.loop, self.telemetry
        manner = Manner(options.backoff, options.backoff_max, options.give_up, options.at_once)
        devices = Comeback(nodes, self.devices, self.device, manner, self.report)
        consumers = Comeback(nodes, loop.urgent, self.consumer, CONSUMER_MANNER)

        def turn() -> None:
            loop.turn()
            consumers.turn()
            devices.turn()

        # A restart must disconnect clients, so `Comeback` judges the disconnects of this phase.
        nodes.turn, disconnects, loop.disconnects = turn, loop.disconnects, Counter()
        began, cpu, nodes.start_cpus = time.monotonic(), nodes.cpu_seconds(), []
        if name == "rolling":
            nodes.restart_in_turn()
        else:
            nodes.restart(nodes.all)
        nodes.until("all clients to be back", lambda: devices.are_all_back() and consumers.are_all_back())
        loop.until_none(lambda: telemetry.unanswered + telemetry.missing(), 15)
        cpu, loop.disconnects = nodes.cpu_seconds() - cpu, disconnects + devices.dropped + consumers.dropped
        self.lost_sessions += devices.lost_sessions + consumers.lost_sessions
        return Restart(devices, devices.last_back - began, nodes.start_cpus, cpu - sum(nodes.start_cpus))

    def run_restarts(self, names: list[str], nodes: restartable.Nodes) -> None:
        lost, restarts = self.telemetry.missing(), [self.restart(name, nodes) for name in names]
        for device in self.devices:
            device.cut()
        self.devices = []
        # The nodes store that the sessions are offline.
        self.trial.loop.wait(self.trial.size(3, 0))
        for name, restart in zip(names, restarts, strict=True):
            self.report_restart(name, restart, self.restart(name, nodes).other_cpu)
        self.trial.results.add_lost("restarts: acknowledged and lost", max(self.telemetry.missing() - lost, 0))
        self.trial.results.add_lost("restarts: sessions lost", self.lost_sessions, "sessions")

    def report_restart(self, name: str, restart: Restart, fixed_cpu: float) -> None:
        results, devices, starts = self.trial.results, restart.devices, restart.start_cpus
        count, refused = devices.reconnects, devices.refused.total()
        cost = Cost((restart.other_cpu - fixed_cpu) / count, restart.seconds, refused, sum(starts) / len(starts))
        self.costs[name] = cost
        results.note(f"{name}: until all devices are back", restart.seconds, "s")
        results.note(f"{name}: longest absence of a device", devices.longest_absence, "s")
        results.row(f"{name}: reconnects", f"{count:,}", "", "")
        self.report_refused(name, devices.refused)
        results.row(f"{name}: attempts while no node was ready", f"{devices.without_node:,}", "", "")
        results.note(f"{name}: CPU time of starting a node", cost.cpu_of_start, "s")
        results.note(f"{name}: other CPU time of all nodes, without devices", fixed_cpu, "s")
        results.note(f"{name}: CPU time of a reconnect", 1e6 * cost.cpu_of_reconnect, "us")
        whole = 1e6 * (restart.other_cpu + sum(starts)) / count
        results.note(f"{name}: CPU time of a reconnect with its share of the fixed costs", whole, "us")


def run_curve(fleet: Fleet) -> None:
    """Measures the telemetry at each rate, with each beat."""
    trial, options = fleet.trial, fleet.trial.options
    has_beats = any(options.beats)
    for rate in options.rates or [0]:
        for beat in options.beats:
            if has_beats:
                trial.run("tenant", "set", "fleet", f"--setting=TelemetryBeatMilliseconds={beat or 'none'}")
            # Meanwhile, the nodes apply the setting. A device counts as silent only ten beats later.
            fleet.send_telemetry(trial.size(2, 1), rate=rate)
            trial.loop.until_none(fleet.telemetry.under_way, 15)
            name = f"telemetry at {rate:,}/s" if rate else "telemetry"
            name += f", beat of {beat} ms" if beat else ", no beat"
            began, written = time.monotonic(), sum(trial.accounted("io", "write_bytes"))
            with trial.costs(f"{name}: ", fleet.telemetry), fleet.phase(name):
                fleet.send_telemetry(options.seconds, rate=rate)
            per_second = (sum(trial.accounted("io", "write_bytes")) - written) / (time.monotonic() - began)
            trial.results.note(
                f"{name}: written by a node in a day", per_second * 86_400 / trial.node_count / 1e9, "GB"
            )


def run_steady_phases(fleet: Fleet, operator: Client, phases: list[str]) -> None:
    trial, results = fleet.trial, fleet.trial.results
    # The first message of each topic costs more than the later ones.
    fleet.send_telemetry(trial.size(PERIOD_SECONDS, 0))
    if "telemetry" in phases and (trial.options.rates or any(trial.options.beats)):
        run_curve(fleet)
    elif "telemetry" in phases:
        with fleet.phase("telemetry"), trial.costs("telemetry: ", fleet.telemetry):
            fleet.send_telemetry(trial.options.seconds)
    if "command" in phases:
        with fleet.phase("command"):
            fleet.command(operator)
        # The broker sends the command again if a reset overtakes its acknowledgement.
        fleet.send_telemetry(trial.size(3, 1))
    trial.loop.until_none(fleet.telemetry.under_way, 15)
    if "reconnect" in phases:
        with fleet.phase("reconnect"):
            fleet.reconnect()
        results.add_lost("sessions lost", sum(not device.is_present for device in fleet.devices), "sessions")


def run(case: Case, trial: testbed.Trial) -> None:
    loop, results = trial.loop, trial.results
    results.row("logins", LOGINS[case.logins], "", "")
    nodes = start_nodes(trial)
    logins, other = add_users(trial, nodes, case.logins), OtherTenant(trial)
    # The cheapest handshake for OpenSSL, which leaves more of the machine to the nodes.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_ecdh_curve("prime256v1")
    fleet = Fleet(trial, tls, Ledger(PAYLOAD_BYTES, os.urandom), logins, case.costs)
    loop.urgent = loop.connect_all(CONSUMERS, fleet.consumer, CONSUMERS)
    (operator,) = loop.connect_all(1, lambda _: fleet.client(trial.node(0).tls_port, "operator", [], len), 1)
    results.note("without devices: memory of the largest node", trial.resident_mib(), "MiB")
    began = time.monotonic()
    fleet.connect_devices("new devices")
    results.note(f"{len(fleet.devices):,} new devices: until the last has subscribed", time.monotonic() - began, "s")
    run_steady_phases(fleet, operator, case.phases)
    other.report(fleet.phases)
    results.note("memory of the largest node, at its most", trial.resident_mib("VmHWM"), "MiB")
    syncs = trial.metric("bifrust_sync_seconds_sum") / trial.metric("bifrust_sync_seconds_count")
    results.note("mean time of a sync", 1000 * syncs, "ms")
    trial.add_losses(fleet.telemetry)
    if "command" in case.phases:
        results.add_lost("commands lost", len(fleet.devices) - len(fleet.commands))
        results.add_lost("commands doubled", fleet.commands.total() - len(fleet.commands))
    operator.leave()
    if restarts := [name for name in RESTARTS if name in case.phases]:
        fleet.run_restarts(restarts, nodes)


def cases_of(options: argparse.Namespace) -> dict[str, Case]:
    """The runs of a program, by their logins."""
    cases = {logins: Case(logins, [*options.only]) for logins in options.logins}
    restarts = [name for name in RESTARTS if name in options.only]
    if restarts and not options.no_baseline:
        cases.setdefault(ONE_USER, Case(ONE_USER, restarts)).phases.append("reconnect")
    return cases


def add_ratios(results: goals.Results, case: Case, baseline: Case) -> None:
    for name, cost in case.costs.items():
        has_goal = name in RATIO_PHASES.get(case.logins, ())
        for label, other in ("that phase", name), ("reconnect", "reconnect"):
            to = baseline.costs.get(other)
            if to is None or to is cost or label == name:
                continue
            row, ratio = f"{name}: CPU time of a reconnect, to {label}", cost.cpu_of_reconnect / to.cpu_of_reconnect
            if min(cost.cpu_of_reconnect, to.cpu_of_reconnect) <= 0:
                results.row(row, "too few devices for a ratio", "", "")
            elif has_goal:
                results.add(row, ratio, "times", RATIO_MAX)
            else:
                results.note(row, ratio, "times")
            results.note(f"{name}: until all devices are back, to {label}", cost.seconds / to.seconds, "times")
            if other in RESTARTS:
                ratio = cost.cpu_of_start / to.cpu_of_start
                results.note(f"{name}: CPU time of starting a node, to {label}", ratio, "times")
                results.row(f"{name}: refused attempts, to {label}", f"{cost.refused:,} to {to.refused:,}", "", "")


def numbers(text: str) -> list[int]:
    """The type of an option with comma-separated numbers."""
    given = [int(part) for part in text.split(",")]
    if min(given) < 0:
        raise argparse.ArgumentTypeError(f"{min(given)} is less than 0")
    return given


def parse() -> argparse.Namespace:
    parser, positive, default = testbed.parser(__doc__), command_line.positive, "default: %(default)s"
    parser.add_argument("--devices", default=10_000, type=positive)
    parser.add_argument("--seconds", default=30.0, type=float, help="length of the phase with telemetry alone")
    parser.add_argument("--rates", type=numbers, help="messages per second in that phase, comma-separated")
    parser.add_argument("--beats", default="0", type=numbers, help=f"milliseconds, comma-separated; {default}")
    parser.add_argument("--declared", action="store_true", help="declare the group")
    explanation = f"one or more of {','.join(LOGINS)}, each on new nodes; {default}"
    parser.add_argument("--logins", default=SECRETS, type=command_line.some_of([*LOGINS]), help=explanation)
    command_line.add_only(parser, PHASES, "the phases")
    parser.add_argument("--no-baseline", action="store_true", help="do not repeat the restarts with one user")
    parser.add_argument("--at-once", default=500, type=positive, help=f"the most connects at a time; {default}")
    parser.add_argument("--backoff", default=1.0, type=float, help=f"seconds before the first attempt; {default}")
    parser.add_argument("--backoff-max", default=8.0, type=float, help=f"the most seconds between two; {default}")
    parser.add_argument("--give-up", default=30.0, type=float, help=f"the most seconds for an attempt; {default}")
    options = command_line.parse(parser, devices=50, seconds=1.0, backoff=0.2, backoff_max=1.0)
    if not options.logins:
        parser.error(f"--logins needs one of {', '.join(LOGINS)}")
    if options.nodes == 1 and "rolling" in options.only:
        print("note: a single node has no rolling restart", file=sys.stderr)
        options.only.remove("rolling")
    return options


def main() -> None:
    options = parse()
    results, before = testbed.prepare(options)
    count, where = (1, "one node") if options.nodes == 1 else (3, "three nodes")

    def run_cases(program: pathlib.Path, rows: goals.Results, prefix: str) -> dict[str, Case]:
        cases = cases_of(options)
        for number, case in enumerate(cases.values()):
            rows.prefix = f"{prefix}fleet{f' with {case.logins}' if number else ''}, {where}: "
            testbed.run_load(testbed.Load(functools.partial(run, case)), options, program, count, rows)
        return cases

    def compare_cases(cases: dict[str, Case], baseline: Case | None, rows: goals.Results, prefix: str) -> None:
        for case in cases.values():
            rows.prefix = prefix.format(case.logins)
            if baseline:
                add_ratios(rows, case, baseline)

    own = run_cases(options.program, results, "")
    old = run_cases(options.against, before, "before: ") if options.against else {}
    compare_cases(own, own.get(ONE_USER), results, "{} to one-user: ")
    compare_cases(old, old.get(ONE_USER), before, "before: {} to one-user: ")
    compare_cases(own, old.get(ONE_USER), results, "{} to one-user before: ")
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
