#!/usr/bin/env python3
"""What does a fleet of devices cost, and how long do its messages take?

Three nodes run with TLS for clients and between nodes, with passwords and quotas, and on a cloud disk: every sync takes
2 ms longer. A second tenant sends 10 messages a second to a persistent session all the time. 10,000 devices with
persistent sessions connect to all nodes, and subscribe to their commands. Then:

    telemetry   each device sends 256 bytes every 5 s to a shared group of four persistent consumers
    command     the telemetry goes on, and one message of 256 bytes is sent to all devices
    reconnect   all connections are reset; each device connects, subscribes and sends a message, 500 at a time

All messages have QoS 1. The script ends with exit code 1 if a message is lost or doubled, or a client is disconnected.
It needs cc, openssl, and a limit of open files above the number of devices.

    cargo build --profile measure -p bifrust && benches/fleet.py
    benches/fleet.py --against OTHER/bifrust --devices 5000 --seconds 10
"""

import concurrent.futures
import contextlib
import dataclasses
import os
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

import command_line
import compare
import scale
import testbed
from clients import PASSWORD, PATIENCE, Client, Failure, Ledger, percentile_ms

PERIOD_SECONDS = 5
PAYLOAD_BYTES = 256
CONSUMERS = 4
GROUP = "$share/consumers/telemetry/#"
CONNECTS_AT_ONCE = 500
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


def start_nodes(trial: testbed.Trial) -> None:
    users = trial.folder / "users.toml"
    for tenant in "fleet", "other":
        command = [str(trial.program), "user", "add", "--file", str(users), "--tenant", tenant, "--user", "client"]
        subprocess.run(command, input=PASSWORD, text=True, check=True, capture_output=True)
    certificate, key = scale.certificate_and_key(trial.folder)
    config = CONFIG.format(certificate=certificate, key=key, users=users)
    links = {"BIFRUST__CLUSTER__TLS": "always"} if trial.node_count > 1 else {}
    trial.start(config, True, False, **links)
    for tenant in "fleet", "other":
        trial.run("tenant", "create", tenant, *(f"--quota={name}={value}" for name, value in QUOTAS.items()))
    trial.declare(GROUP, "fleet")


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
    devices: list[Client] = dataclasses.field(default_factory=list)
    # How often each device has got the command.
    commands: Counter[int] = dataclasses.field(default_factory=Counter)
    # The start and the end of each phase.
    phases: dict[str, tuple[float, float]] = dataclasses.field(default_factory=dict)

    def client(self, index: int, name: str, filters: list[str], take: Callable[[bytes], object]) -> Client:
        port = self.trial.node(index).tls_port
        return Client(self.trial.loop, port, name, filters, take, "fleet/client", is_persistent=True, tls=self.tls)

    def consumer(self, index: int) -> Client:
        return self.client(index, f"consumer-{index}", [GROUP], self.telemetry.take)

    def device(self, index: int) -> Client:
        filters = ["commands/all", f"commands/device-{index}"]
        return self.client(index, f"device-{index}", filters, lambda _: self.commands.update([index]))

    def report(self, device: Client) -> None:
        self.telemetry.publish(device, f"telemetry/{device.name}")

    def send_telemetry(self, seconds: float, is_done: Callable[[], bool] = lambda: False) -> None:
        """The devices take turns, evenly spread over the period."""
        began, sent, first = time.monotonic(), 0, len(self.telemetry.sent_at)
        while (passed := time.monotonic() - began) < seconds and not is_done():
            while sent < passed * len(self.devices) / PERIOD_SECONDS:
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
        if name == "telemetry":
            note(f"{name}: messages per second", len(self.telemetry.arrival_times) / seconds, "messages")
            note(f"{name}: PUBACK, 99th percentile", percentile_ms(self.telemetry.answer_times, 99), "ms")
        elif name == "reconnect":
            note(f"{name}: CPU time of a device", 1e6 * nodes_cpu / len(self.devices), "us")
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

    def reconnect(self) -> None:
        began = time.monotonic()
        for device in self.devices:
            device.cut()
        self.devices = self.trial.loop.connect_all(len(self.devices), self.device, CONNECTS_AT_ONCE, self.report)
        self.trial.results.note("reconnect: until the last device has subscribed", time.monotonic() - began, "s")


def run(trial: testbed.Trial) -> None:
    start_nodes(trial)
    loop, results, other = trial.loop, trial.results, OtherTenant(trial)
    # The cheapest handshake for OpenSSL, which leaves more of the machine to the nodes.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_ecdh_curve("prime256v1")
    fleet = Fleet(trial, tls, Ledger(PAYLOAD_BYTES, os.urandom))
    loop.urgent = loop.connect_all(CONSUMERS, fleet.consumer, CONSUMERS)
    (operator,) = loop.connect_all(1, lambda index: fleet.client(index, "operator", [], len), 1)
    results.note("without devices: memory of the largest node", trial.resident_mib(), "MiB")
    began = time.monotonic()
    fleet.devices = loop.connect_all(trial.options.devices, fleet.device, CONNECTS_AT_ONCE)
    results.note(f"{len(fleet.devices):,} new devices: until the last has subscribed", time.monotonic() - began, "s")
    # The first message of each topic costs more than the later ones.
    fleet.send_telemetry(trial.size(PERIOD_SECONDS, 0))
    with fleet.phase("telemetry"), trial.costs("telemetry: ", fleet.telemetry):
        fleet.send_telemetry(trial.options.seconds)
    with fleet.phase("command"):
        fleet.command(operator)
    # The broker sends the command again if a reset overtakes its acknowledgement.
    fleet.send_telemetry(trial.size(3, 1))
    loop.until_none(fleet.telemetry.under_way, 15)
    with fleet.phase("reconnect"):
        fleet.reconnect()
    other.report(fleet.phases)
    results.note("memory of the largest node, at its most", trial.resident_mib("VmHWM"), "MiB")
    syncs = trial.metric("bifrust_sync_seconds_sum") / trial.metric("bifrust_sync_seconds_count")
    results.note("mean time of a sync", 1000 * syncs, "ms")
    trial.add_losses(fleet.telemetry)
    results.add_lost("commands lost", len(fleet.devices) - len(fleet.commands))
    results.add_lost("commands doubled", fleet.commands.total() - len(fleet.commands))
    results.add_lost("sessions lost", sum(not device.is_present for device in fleet.devices), "sessions")


def main() -> None:
    parser = testbed.parser(__doc__)
    parser.add_argument("--devices", default=10_000, type=int)
    parser.add_argument("--seconds", default=30.0, type=float, help="length of the phase with telemetry alone")
    parser.add_argument("--declared", action="store_true", help="declare the group; not with the other build")
    options = command_line.parse(parser, devices=50, seconds=1.0)
    testbed.run_all({"fleet": testbed.Load(run, (options.nodes or 3,))}, options)


if __name__ == "__main__":
    main()
