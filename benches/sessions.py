#!/usr/bin/env python3
"""Do messages cost more when the broker keeps many other sessions?

Two brokers run side by side. In one 1,000 persistent sessions are stored, in the other 150,000, and the
client of each has connected, subscribed, got one message and left. Then 50 pairs of clients exchange
persistent messages, in turn with each broker. What counts is messages per CPU-second of the broker's
process: the medians may differ by 10 %. The script prints pass or fail and ends with exit code 1 if it
failed.

    cargo build --profile measure -p bifrust && benches/sessions.py
    benches/sessions.py --sessions 1000000
"""

import argparse
import pathlib
import resource
import socket
import statistics
import sys
import tempfile
import time

import command_line
import compare
import goals

FEW = 1_000
DIFFERENCE_MOST = 10
LOAD = ["persist", "--clients", "50", "--size", "64", "--window", "1000", "--qos", "1"]
TIMED = ["--seconds", "5", "--warm-up", "1"]
# The storage engine writes the rows of stored sessions to tables when 128 MiB of journals follow them.
UNCOUNTED = ["--messages", "1000000"]
# Connections at a time while sessions are made.
BATCH = 250


def packet(kind: int, body: bytes) -> bytes:
    assert len(body) < 128
    return bytes([kind, len(body)]) + body


def text(value: bytes) -> bytes:
    return len(value).to_bytes(2, "big") + value


def read_packets(stream: socket.socket, kinds: list[int]) -> None:
    """Reads one packet of each kind, in any order."""
    missing, got = set(kinds), b""
    while missing:
        more = stream.recv(4096)
        if not more:
            sys.exit("the broker closed the connection of a session that was to be stored")
        got += more
        while len(got) >= 2 and len(got) >= 2 + got[1]:
            missing.discard(got[0] >> 4)
            got = got[2 + got[1] :]


def use_sessions(port: int, first: int, count: int) -> None:
    """Clients that connect, subscribe, get one message of their own, acknowledge it and leave."""
    streams = []
    for number in range(first, first + count):
        name = text(b"used/%d" % number)
        stream = socket.create_connection(("127.0.0.1", port))
        # MQTT 5, an expiry as long as the broker allows, QoS 1.
        connect = packet(0x10, text(b"MQTT") + b"\5\0\0\0" + b"\5\x11\xff\xff\xff\xff" + name)
        stream.sendall(connect + packet(0x82, b"\0\1\0" + name + b"\1"))
        streams.append((stream, name))
    for stream, name in streams:
        read_packets(stream, [2, 9])
        stream.sendall(packet(0x32, name + b"\0\1\0" + b"x"))
    for stream, _ in streams:
        read_packets(stream, [3, 4])
        stream.sendall(b"\x40\2\0\1" + b"\xe0\0")
    for stream, _ in streams:
        # The broker closes first, so that this side's ports are free again at once.
        while stream.recv(4096):
            pass
        stream.close()


def wait_until_idle(broker: compare.Broker, seconds: float) -> None:
    before = compare.cpu_seconds(broker.process.pid)
    while True:
        time.sleep(seconds)
        now = compare.cpu_seconds(broker.process.pid)
        if now - before < 0.05:
            return
        before = now


def exchange(options: argparse.Namespace, broker: compare.Broker, length: list[str]) -> compare.Phase:
    load = compare.shortened([*LOAD, *length]) if options.short else [*LOAD, *length]
    return compare.run(options.program, broker, load, "bench", "5")["deliver"]


def start(options: argparse.Namespace, folder: pathlib.Path, sessions: int) -> compare.Broker:
    broker = compare.start_bifrust(options.program, folder, f"with-{sessions}")
    begun = time.monotonic()
    try:
        for first in range(0, sessions, BATCH):
            use_sessions(broker.port, first, min(BATCH, sessions - first))
        exchange(options, broker, UNCOUNTED)
        wait_until_idle(broker, 0.1 if options.short else 2)
    except BaseException:
        broker.stop()
        raise
    print(f"{sessions:,} sessions are stored after {time.monotonic() - begun:.0f} s", file=sys.stderr)
    return broker


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the brokers' data")
    parser.add_argument("--sessions", default=150_000, type=int, help="sessions of the second broker")
    parser.add_argument("--repeats", default=7, type=int)
    options = command_line.parse(parser, sessions=300, repeats=1)
    if options.sessions == FEW:
        parser.error(f"--sessions must differ from the {FEW} of the first broker")
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    brokers: dict[int, compare.Broker] = {}
    rates: dict[int, list[float]] = {}
    with tempfile.TemporaryDirectory(dir=options.folder) as folder:
        try:
            for sessions in (FEW, options.sessions):
                brokers[sessions] = start(options, pathlib.Path(folder), sessions)
            for repeat in range(options.repeats):
                # Each broker goes first in every other run: so other load on the machine affects both equally.
                for sessions, broker in sorted(brokers.items(), reverse=repeat % 2 == 1):
                    figures = exchange(options, broker, TIMED)
                    if figures["lost"] or figures["duplicates"]:
                        sys.exit(f"{figures['lost']} messages lost, {figures['duplicates']} doubled")
                    rates.setdefault(sessions, []).append(figures["per_cpu_second"])
                    print(f"{sessions:>9,} sessions: {rates[sessions][-1]:,.0f} messages/CPU-s", file=sys.stderr)
        finally:
            for broker in brokers.values():
                broker.stop()
    medians = {sessions: statistics.median(found) for sessions, found in rates.items()}
    for sessions, rate in medians.items():
        print(f"{sessions:,} sessions: median of {rate:,.0f} messages per CPU-second")
    few, many = medians[FEW], medians[options.sessions]
    results = goals.Results(options)
    name = f"messages per CPU-second: difference between {FEW:,} and {options.sessions:,} sessions"
    results.add(name, abs(few - many) / few * 100, "%", DIFFERENCE_MOST)
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
