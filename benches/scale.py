#!/usr/bin/env python3
"""How the broker grows: filters, retained topics, topics that are new, idle connections, more load than memory.

Every line has a bar; the script prints pass or fail for each and ends with exit code 1 if any
failed. Memory is the resident set of the broker's own process as the operating system accounts
for it, the program's own pages included; "at its most" is what that system saw as the highest.
The curve of match latency is printed as a table. It needs openssl for a certificate.

    cargo build --profile measure -p bifrust && benches/scale.py
    benches/scale.py --only idle,scan --scale 0.1
"""

import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import resource
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

import command_line
import compare
import goals
from compare import Phase

MIB = 1 << 20
CONFIG = """
[limits]
memory_limit = "768MiB"
[settings]
MaxTopicFiltersPerInbox = 1000000
"""
CLIENTS = 100
# The limits of sessions are out of reach, so only the memory limit protects the broker.
OVERLOAD_CONFIG = """
[limits]
memory_limit = "{limit}MiB"
[settings]
SessionInboxSize = 10000000
SessionInboxBytes = 17179869184
"""


def certificate_and_key(folder: pathlib.Path) -> tuple[str, str]:
    """The files of a self-signed certificate, which the first call creates."""
    certificate, key = str(folder / "cert.pem"), str(folder / "key.pem")
    if not os.path.exists(key):
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
            + ["-keyout", key, "-out", certificate, "-subj", "/CN=localhost"],
            check=True,
            capture_output=True,
        )
    return certificate, key


class Broker:
    """A broker in a folder of its own; it can be killed and started again."""

    def __init__(self, program: pathlib.Path, folder: str, config: str) -> None:
        self.program, self.folder = program, pathlib.Path(folder)
        (self.folder / "bifrust.toml").write_text(config)
        self.log = open(self.folder / "bifrust.log", "a")
        self.seconds = self.start()

    def start(self) -> float:
        certificate, key = certificate_and_key(self.folder)
        ready = self.folder / "ready.json"
        ready.unlink(missing_ok=True)
        began = time.monotonic()
        self.process = subprocess.Popen(
            [str(self.program), "start", "--dev", "--config", str(self.folder / "bifrust.toml")]
            + ["--data", str(self.folder / "data"), "--tcp", "127.0.0.1:0", "--ws", "127.0.0.1:0"]
            + ["--tls", "127.0.0.1:0", "--cert", certificate, "--key", key, "--api", "off", "--ready-file", str(ready)],
            stdout=self.log,
            stderr=self.log,
        )
        while not ready.exists():
            if self.process.poll() is not None or time.monotonic() - began > 300:
                self.process.kill()
                sys.exit(f"the broker does not start:\n{pathlib.Path(self.log.name).read_text()}")
            time.sleep(0.02)
        took = time.monotonic() - began
        addresses = json.loads(ready.read_text())
        self.port = int(addresses["tcp"].rsplit(":", 1)[1])
        self.urls = {
            "tcp": f"mqtt://{addresses['tcp']}",
            "tls": f"mqtts://{addresses['tls']}",
            "ws": f"ws://{addresses['ws']}/mqtt",
        }
        self.pid = self.process.pid
        return took

    def restart(self) -> float:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        return self.start()

    def resident(self, field: str = "VmRSS") -> int:
        for line in open(f"/proc/{self.pid}/status"):
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) * 1024
        return 0

    def most_resident(self) -> int:
        return self.resident("VmHWM")

    def bench(self, *arguments: object, kind: str = "tcp") -> list[Phase]:
        command = [str(self.program), "bench", *map(str, arguments), "--url", self.urls[kind]]
        command += ["--insecure"] if kind == "tls" else []
        command += ["--pid", str(self.pid), "--json", "--quiet"]
        done = subprocess.run(command, capture_output=True, text=True)
        if not done.stdout:
            sys.exit(f"{' '.join(command)}: {done.stderr}")
        return list(json.loads(done.stdout)["phases"])

    def stop(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


@contextlib.contextmanager
def broker(options: argparse.Namespace, config: str = CONFIG) -> Iterator[Broker]:
    with tempfile.TemporaryDirectory(dir=options.folder) as folder:
        one = Broker(options.program, folder, config)
        try:
            yield one
        finally:
            one.stop()


def settle_seconds(options: argparse.Namespace) -> int:
    """The wait between a load and the reading of the memory."""
    return 0 if options.short else 10


def filters(options: argparse.Namespace, results: goals.Results, kind: str) -> None:
    total = int(1_000_000 * options.scale)
    with broker(options) as one:
        before = one.resident()
        extra = ["--persistent"] if kind == "persistent" else []
        extra += ["--hold", "0", "--messages", "100"] if options.short else []
        phases = one.bench("subscribe", "--clients", CLIENTS, "--filters", total // CLIENTS, *extra)
        filled = [phase for phase in phases if phase["name"] == "subscribe"]
        last = filled[-1]
        print(f"{kind}: {before / MIB:.1f} MiB before the first filter", file=sys.stderr)
        if kind == "persistent":
            resident = last["broker_resident_bytes"] / MIB
            results.add(f"{total:,} filters of persistent sessions: memory", resident, "MiB", 600)
            results.add("at its most", one.most_resident() / MIB, "MiB", 600)
            results.add("restart with them, after kill -9", one.restart(), "s", 30)
            results.add("memory after that", one.resident() / MIB, "MiB", 600)
        else:
            results.add(f"{total:,} filters of transient sessions: each", last["resident_bytes_each"], "bytes", 600)
        probes = [phase for phase in phases if phase["name"] != "subscribe"]
        curve: dict[int, dict[str, Phase]] = {}
        for phase in probes:
            curve.setdefault(phase["filters"], {})[phase["name"]] = phase
        print(f"\n| filters ({kind}) | known topic, p50 | p99 | new topic, p50 | p99 |\n|---|---|---|---|---|")
        for held, at in curve.items():
            cells = [
                f"{at[name]['latency'][part]:.3f} ms" for name in ("warm", "cold") for part in ("p50_ms", "p99_ms")
            ]
            print(f"| {held:,} | {' | '.join(cells)} |")
        print(flush=True)
        warm = [at["warm"]["latency"]["p50_ms"] for at in curve.values()]
        results.add(f"known topic, {kind}: last to first number of filters", warm[-1] / warm[0], "x", 3)


def retained(options: argparse.Namespace, results: goals.Results) -> None:
    total = int(1_000_000 * options.scale)
    with broker(options) as one:
        one.bench("retain", "--messages", total, "--size", 256, "--qos", 1)
        time.sleep(settle_seconds(options))
        results.add(f"{total:,} retained topics of 256 bytes: memory", one.resident() / MIB, "MiB", 400)
        results.add("at its most", one.most_resident() / MIB, "MiB", 400)
        results.add("restart with them, after kill -9", one.restart(), "s", 30)
        results.add("memory after that", one.resident() / MIB, "MiB", 400)


def scan(options: argparse.Namespace, results: goals.Results) -> None:
    """Publishes to new topics. In half of the runs each topic matches a filter, and the broker caches the match.
    In the other runs no topic matches, and the broker caches the gap between two routes."""
    total = int(10_000_000 * options.scale)
    per_write = 500
    for first_level, outcome in (("scan", "match a filter"), ("none", "match none")):
        with broker(options) as one:
            client = Client(one.port, "scan", "scan/+/+/#", "end")
            before, began = one.resident(), time.monotonic()
            for first in range(0, total, per_write):
                packets = bytearray()
                for n in range(first, first + per_write):
                    packets += publish(f"{first_level}/{n // 1000}/{n}/x".encode())
                client.socket.sendall(packets + publish(b"end"))
                client.drain(per_write + 1 if first_level == "scan" else 1)
            rate = total / (time.monotonic() - began)
            growth = (one.most_resident() - before) / MIB
            print(f"scan: {rate:,.0f} new topics a second", file=sys.stderr)
            results.add(f"{total:,} new topics that {outcome}: growth of memory", growth, "MiB", 256)


def overload(options: argparse.Namespace, results: goals.Results) -> None:
    """Three tenants at once send five times the memory limit: 2.5 times to offline sessions, once as retained messages,
    and 1.5 times to subscribers that never read. Everything that was acknowledged for storage is then read back."""
    limit, size = max(128, int(1024 * options.scale)), 16 * 1024
    # A short run stays below the memory limit.
    part_mib, probe_seconds = (4, 0.5) if options.short else (limit, 3)
    per_limit = part_mib * MIB // size
    loads: dict[str, list[str | int]] = {
        "offline": ["offline", "--clients", CLIENTS, "--messages", per_limit * 5 // 2 // CLIENTS + 1, "--qos", 1],
        "retained": ["retain", "--messages", per_limit, "--qos", 1],
        "stuck": ["fan-out", "--clients", 1, "--stuck", CLIENTS // 10, "--messages", per_limit * 3 // 2, "--qos", 0],
    }
    with broker(options, OVERLOAD_CONFIG.format(limit=limit)) as one:

        def flood(name: str) -> list[Phase]:
            return one.bench(*loads[name], "--size", size, "--window", 200, "--user", f"{name}/bench")

        def probe(prefix: str) -> Phase:
            load = ["persist", "--clients", 10, "--rate", 1000, "--seconds", probe_seconds, "--qos", 1]
            return one.bench(*load, "--prefix", prefix)[0]

        before, began = probe("before"), time.monotonic()
        with concurrent.futures.ThreadPoolExecutor() as threads:
            phases = dict(zip(loads, threads.map(flood, loads), strict=True))
        print(f"overload: {5 * part_mib:,} MiB in {time.monotonic() - began:.0f} s", file=sys.stderr)
        results.add(f"a load of {5 * part_mib:,} MiB: memory at its most", one.most_resident() / MIB, "MiB", limit)
        lost = phases["offline"][-1]["lost"] + phases["retained"][-1]["lost"]
        results.add_lost("acknowledged messages that were lost", lost)
        time.sleep(5 * options.scale)
        after = probe("after")
        results.add_lost("afterwards: lost by new clients", after["lost"])
        median = [phase["latency"]["p50_ms"] for phase in (before, after)]
        results.add("afterwards: their median latency", median[1], "ms", round(max(3 * median[0], 5), 2))


def idle(options: argparse.Namespace, results: goals.Results) -> None:
    for kind, count, bar in (("tcp", 15_000, 2.0), ("ws", 15_000, 6.0), ("tls", 2_000, 40.0)):
        count = int(count * options.scale)
        with broker(options) as one:
            phase = one.bench("connect", "--clients", count, "--hold", settle_seconds(options), kind=kind)[0]
            each = phase["resident_bytes_each"] / 1024
            results.add(f"{count:,} idle connections, {kind.upper()}: each", each, "KiB", bar)
    count = int(15_000 * options.scale)
    with broker(options) as one:
        before = one.resident()
        clients = [Client(one.port, f"idle{index}", f"idle/{index}") for index in range(count)]
        time.sleep(settle_seconds(options))
        each = (one.resident() - before) / count / 1024
        results.add(f"{count:,} with one subscription, TCP: each", each, "KiB", 2.6)
        results.add("a core's part while they only ping", ping(one, clients, 0.5 if options.short else 60), "%", 2.0)


def ping(one: Broker, clients: list[Client], seconds: float) -> float:
    """Lets each client send one PINGREQ within this time. Returns the broker's CPU time in percent of a core."""
    spent, began = compare.cpu_seconds(one.pid), time.monotonic()
    for index, client in enumerate(clients):
        due = began + seconds * index / len(clients)
        time.sleep(max(0, due - time.monotonic()))
        client.socket.sendall(b"\xc0\x00")
        client.skip(2)
    time.sleep(max(0, began + seconds - time.monotonic()))
    return (compare.cpu_seconds(one.pid) - spent) / (time.monotonic() - began) * 100


class Client:
    """A minimal MQTT 5 client."""

    def __init__(self, port: int, name: str, *filters: str) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.rest = b""
        body = b"\0\4MQTT\5\2" + struct.pack(">H", 60) + b"\0" + text(name)
        self.socket.sendall(b"\x10" + length(len(body)) + body)
        self.skip(2)
        for number, name in enumerate(filters, 1):
            body = struct.pack(">H", number) + b"\0" + text(name) + b"\0"
            self.socket.sendall(b"\x82" + length(len(body)) + body)
            self.skip(2)

    def skip(self, head: int) -> None:
        """Reads and discards one packet of at most 127 bytes. The last byte of its head is the remaining length."""
        got = self.exactly(head)
        self.exactly(got[-1])

    def receive(self, most: int) -> bytes:
        return self.socket.recv(most) or sys.exit("the broker closed a connection")

    def exactly(self, count: int) -> bytes:
        while len(self.rest) < count:
            self.rest += self.receive(65536)
        got, self.rest = self.rest[:count], self.rest[count:]
        return got

    def drain(self, count: int) -> None:
        """Reads and discards this many short packets."""
        at, rest = 0, self.rest
        while count > 0:
            if len(rest) - at < 2 or len(rest) - at < 2 + rest[at + 1]:
                rest, at = rest[at:] + self.receive(1 << 20), 0
                continue
            at += 2 + rest[at + 1]
            count -= 1
        self.rest = rest[at:]


def publish(topic: bytes) -> bytes:
    return bytes([0x30, len(topic) + 3]) + struct.pack(">H", len(topic)) + topic + b"\0"


def text(value: str) -> bytes:
    return struct.pack(">H", len(value)) + value.encode()


def length(value: int) -> bytes:
    assert value < 128
    return bytes([value])


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="where data folders are made")
    parser.add_argument("--only", help="of persistent, transient, retained, scan, idle, overload")
    parser.add_argument("--scale", default=1.0, type=float, help="part of the full numbers")
    options = command_line.parse(parser, scale=0.002)
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    lines: dict[str, Callable[[], None]] = {
        "persistent": lambda: filters(options, results, "persistent"),
        "transient": lambda: filters(options, results, "transient"),
        "retained": lambda: retained(options, results),
        "scan": lambda: scan(options, results),
        "idle": lambda: idle(options, results),
        "overload": lambda: overload(options, results),
    }
    only = options.only.split(",") if options.only else lines
    if unknown := set(only) - set(lines):
        parser.error(f"--only: unknown: {', '.join(sorted(unknown))}; choose from {', '.join(lines)}")
    results = goals.Results(options)
    for name, line in lines.items():
        if name in only:
            line()
    results.print()
    sys.exit(1 if results.failed else 0)


if __name__ == "__main__":
    main()
