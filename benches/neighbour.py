#!/usr/bin/env python3
"""A noisy neighbour: does a tenant that sends as much as the broker takes delay another one?

Tenant B has 10 publishers and 10 subscribers, and sends 1,000 messages of QoS 1 per second. Tenant A has ten times as
many connections, and floods the broker with one kind of load after the other. B runs with and without A, alternating.
With A, the median of B's 99th percentiles may be 1.5 times the one without, or 5 ms if that is more, and B may lose
nothing. The script ends with exit code 1 otherwise.

The broker runs on one core, the clients on another. There, A runs only while B waits, so that B's own process is not
delayed. "busy" is the part of its core that the broker used beside A; a run with less than half does not pass.

    cargo build --profile measure && benches/neighbour.py
    benches/neighbour.py --only qos0,scans --seconds 2 --repeats 1
"""

import argparse
import contextlib
import multiprocessing
import os
import pathlib
import selectors
import socket
import statistics
import struct
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from multiprocessing.synchronize import Event

import command_line
import compare

RATIO_MOST, P99_ALWAYS_MS = 1.5, 5.0
# With less, A was too slow to show anything.
BUSY_LEAST = 0.5
PAIRS = 10
FLOOD_CONNECTIONS = 10 * 2 * PAIRS
PAYLOAD = b"x" * 64
# Publishes that a connection of A writes at once, and the retained messages that each of its scans finds.
BATCH, RETAINED = 200, 1_000
SETTINGS = "[settings]\nReceivingMaximum = 65535\nMaxInflight = 65535\nSessionInboxSize = 100000\n"

# Takes the bytes that a connection has received.
Receiver = Callable[[bytes], object]
# A connection, and the function that starts its work.
Client = tuple[socket.socket, Callable[[], Receiver]]
# Runs A with a program and a port, and sets the event when A has begun.
Load = Callable[[pathlib.Path, int, Event], None]


def text(value: str) -> bytes:
    return struct.pack(">H", len(value)) + value.encode()


def packet(first: int, body: bytes) -> bytes:
    """An MQTT 3.1.1 packet of at most 127 bytes after its header."""
    return bytes([first, len(body)]) + body


def publish(topic: str, qos: int = 0, number: int = 0, retain: bool = False) -> bytes:
    return packet(0x30 | qos << 1 | retain, text(topic) + (struct.pack(">H", number) if qos else b"") + PAYLOAD)


def subscribe(topic: str, qos: int) -> bytes:
    return packet(0x82, b"\0\1" + text(topic) + bytes([qos]))


def ask(link: socket.socket, request: bytes, answer_bytes: int) -> None:
    link.sendall(request)
    if len(link.recv(answer_bytes, socket.MSG_WAITALL)) < answer_bytes:
        sys.exit("the broker closed a connection of A")


def connect(port: int, name: str, is_persistent: bool = False) -> socket.socket:
    link = socket.create_connection(("127.0.0.1", port))
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    flags = b"\x80" if is_persistent else b"\x82"
    ask(link, packet(0x10, text("MQTT") + b"\4" + flags + b"\0\0" + text(name) + text("a/flood")), 4)
    return link


def repeater(link: socket.socket, request: bytes, answer_bytes: int) -> Receiver:
    """Sends the request, and again after each complete answer. Returns the function that takes the answers."""
    missing = answer_bytes
    link.sendall(request)

    def take(data: bytes) -> None:
        nonlocal missing
        missing -= len(data)
        if missing <= 0:
            missing += answer_bytes
            link.sendall(request)

    return take


def acknowledger(link: socket.socket, topic: str) -> Receiver:
    """Returns the function that acknowledges publishes of QoS 1. They have the same size, so none is parsed."""
    size, at, rest = len(publish(topic, 1)), 2 + len(text(topic)), b""

    def take(data: bytes) -> None:
        nonlocal rest
        data = rest + data
        whole = len(data) // size * size
        acks = bytearray(b"\x40\2\0\0" * (whole // size))
        acks[2::4], acks[3::4], rest = data[at:whole:size], data[at + 1 : whole : size], data[whole:]
        link.sendall(acks)

    return take


def messages(port: int, qos: int, is_persistent: bool = False) -> Iterator[Client]:
    """Pairs of a subscriber and a publisher. A publisher of QoS 0 learns from PINGRESP that its batch was read."""
    for index in range(FLOOD_CONNECTIONS // 2):
        topic = f"{os.getpid()}/{index}"
        subscriber = connect(port, f"sub/{topic}", is_persistent)
        ask(subscriber, subscribe(topic, qos), 5)
        yield subscriber, partial(acknowledger, subscriber, topic) if qos else lambda: len
        publisher = connect(port, f"pub/{topic}")
        batch = b"".join(publish(topic, qos, number + 1) for number in range(BATCH))
        request = (batch, 4 * BATCH) if qos else (batch + b"\xc0\0", 2)
        yield publisher, partial(repeater, publisher, *request)


def scans(port: int) -> Iterator[Client]:
    """Clients that repeat a SUBSCRIBE as soon as they have all of its retained messages."""
    topics, writer = [f"kept/{number}" for number in range(RETAINED)], connect(port, "writer")
    ask(writer, b"".join(publish(topic, 1, at + 1, True) for at, topic in enumerate(topics)), 4 * RETAINED)
    answer_bytes = 5 + sum(len(publish(topic)) for topic in topics)
    for index in range(FLOOD_CONNECTIONS):
        link = connect(port, f"scan/{index}")
        yield link, partial(repeater, link, subscribe("kept/#", 0), answer_bytes)


def serve(clients: Iterator[Client], begun: Event) -> None:
    """Connects all clients, starts them, and passes them what they receive."""
    selector = selectors.DefaultSelector()
    for link, start in list(clients):
        selector.register(link, selectors.EVENT_READ, (link, start()))
    begun.set()
    while True:
        for key, _ in selector.select():
            link, take = key.data
            data = link.recv(1 << 18)
            if not data:
                sys.exit("the broker closed a connection of A")
            take(data)


def connects(program: pathlib.Path, port: int, begun: Event) -> None:
    begun.set()
    load = ["churn", "--clients", str(FLOOD_CONNECTIONS), "--seconds", "3600", "--user", "a/flood"]
    os.execv(program, [str(program), "bench", *load, "--port", str(port), "--quiet"])


# name: what A does, and the scenario of B
LOADS: dict[str, tuple[Load, str]] = {
    "qos0": (lambda _, port, begun: serve(messages(port, 0), begun), "p2p"),
    "qos1": (lambda _, port, begun: serve(messages(port, 1), begun), "p2p"),
    "connects": (connects, "p2p"),
    "scans": (lambda _, port, begun: serve(scans(port), begun), "p2p"),
    # Both tenants have persistent sessions, so they also share the range and the disk.
    "persistent": (lambda _, port, begun: serve(messages(port, 1, True), begun), "persist"),
}
DEFAULT_LOADS = "qos0,qos1,connects,scans"


@contextlib.contextmanager
def neighbour(load: Load, program: pathlib.Path, port: int) -> Iterator[None]:
    context = multiprocessing.get_context("fork")
    begun = context.Event()
    process = context.Process(target=load, args=(program, port, begun))
    process.start()
    try:
        if not begun.wait(60):
            sys.exit("A has not connected after 60 s")
        assert process.pid is not None
        os.sched_setscheduler(process.pid, os.SCHED_IDLE, os.sched_param(0))
        yield
        if not process.is_alive():
            sys.exit("A ended before B")
    finally:
        process.kill()
        process.join()


def measure(options: argparse.Namespace, name: str, cores: list[int]) -> tuple[compare.Phase, compare.Phase]:
    """B's figures without and with A, on a new broker."""
    load, scenario = LOADS[name]
    quiet = [scenario, "--clients", str(PAIRS), "--rate", "1000", "--qos", "1", "--user", "b/quiet"]
    quiet += ["--seconds", str(options.seconds), "--warm-up", "0" if options.short else "1"]
    with tempfile.TemporaryDirectory() as folder:
        os.sched_setaffinity(0, {cores[0]})
        broker = compare.start_bifrust(options.program, pathlib.Path(folder), "bifrust")
        os.sched_setaffinity(0, {cores[1]})
        try:
            without = compare.run(options.program, broker, quiet, "alone", "5")["deliver"]
            with neighbour(load, options.program, broker.port):
                return without, compare.run(options.program, broker, quiet, "beside", "5")["deliver"]
        finally:
            broker.stop()


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--only", default=DEFAULT_LOADS, help=f"of {', '.join(LOADS)}; default: %(default)s")
    parser.add_argument("--repeats", default=3, type=int)
    parser.add_argument("--seconds", default=5.0, type=float, help="length of each run of B")
    options = command_line.parse(parser, only=",".join(LOADS), repeats=1, seconds=0.5)
    names, cores = options.only.split(","), sorted(os.sched_getaffinity(0))
    if unknown := set(names) - set(LOADS):
        parser.error(f"--only: unknown load {', '.join(sorted(unknown))}")
    if len(cores) < 2:
        sys.exit("two cores are needed: one for the broker, one for the clients")
    compare.BIFRUST = SETTINGS
    rows, is_failed = [], False
    for name in names:
        alone, beside = zip(*(measure(options, name, cores) for _ in range(options.repeats)), strict=True)
        without, with_it = (statistics.median(run["latency"]["p99_ms"] for run in runs) for runs in (alone, beside))
        busy = statistics.median(run["broker_cpu_seconds"] / run["seconds"] for run in beside)
        lost, most = sum(run["lost"] for run in alone + beside), max(RATIO_MOST * without, P99_ALWAYS_MS)
        verdict = "pass" if with_it <= most and lost == 0 else "FAIL"
        if verdict == "pass" and busy < BUSY_LEAST:
            verdict = "NOT BUSY"
        is_failed |= lost > 0 if options.short else verdict != "pass"
        figures = f"{busy:.0%} | {without:.2f} ms | {with_it:.2f} ms | {most:.2f} ms | {lost}"
        rows.append(f"| {name} | {figures} | {verdict} |")
        print(rows[-1], file=sys.stderr, flush=True)
    print("| load of A | busy | B's p99 without A | with A | at most | lost by B | |")
    print("|---|---|---|---|---|---|---|\n" + "\n".join(rows))
    sys.exit(1 if is_failed else 0)


if __name__ == "__main__":
    main()
