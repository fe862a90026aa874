#!/usr/bin/env python3
"""What does a message cost whose topic was never used before?

100 clients have 3,000 filters each of the form `site/CLIENT/NUMBER/+/state`. Another client publishes with
QoS 0, each time to another topic, and each message matches one filter. What counts is messages delivered
per CPU-second of the broker's process. "known topics" repeats 1,000 topics instead, for comparison. The
script prints pass or fail and ends with exit code 1 if it failed.

    cargo build --profile measure -p bifrust && benches/new_topics.py
    benches/new_topics.py --persistent --seconds 20
"""

import itertools
import pathlib
import random
import socket
import statistics
import struct
import sys
import time
from collections.abc import Iterator

import command_line
import compare
import scale

LEAST = 100_000
CLIENTS, FILTERS = 100, 3_000
PER_PACKET = 500
# Messages for each subscriber between two waits.
WINDOW = 20
KNOWN = 1_000


def packet(kind: int, body: bytes) -> bytes:
    length, rest = bytearray(), len(body)
    while True:
        rest, low = divmod(rest, 128)
        length.append(low | (128 if rest else 0))
        if not rest:
            return bytes([kind]) + bytes(length) + body


class Subscriber(scale.Client):
    def __init__(self, port: int, number: int, is_persistent: bool) -> None:
        super().__init__(port, f"subscriber-{number}")
        if is_persistent:
            self.reconnect(port, f"subscriber-{number}")
        options = 1 if is_persistent else 0
        for first in range(0, FILTERS, PER_PACKET):
            names = (f"site/{number}/{n}/+/state" for n in range(first, first + PER_PACKET))
            filters = b"".join(scale.text(name) + bytes([options]) for name in names)
            self.socket.sendall(packet(0x82, b"\0\1\0" + filters))
            self.exactly(3 + 3 + PER_PACKET)

    def reconnect(self, port: int, name: str) -> None:
        """Continues as a session that outlives its connection."""
        self.socket.close()
        self.socket = socket.create_connection(("127.0.0.1", port))
        body = b"\0\4MQTT\5\0\0\0" + b"\5\x11" + struct.pack(">I", 3600) + scale.text(name)
        self.socket.sendall(packet(0x10, body))
        self.skip(2)


def load(
    publisher: scale.Client,
    subscribers: list[Subscriber],
    topics: list[Iterator[bytes]],
    seconds: float,
    broker: scale.Broker,
) -> float:
    """Publishes for some seconds; messages per CPU-second."""
    count, spent, began = 0, compare.cpu_seconds(broker.pid), time.monotonic()
    # A rate needs at least one tick of the CPU clock.
    while time.monotonic() - began < seconds or compare.cpu_seconds(broker.pid) == spent:
        packets = bytearray()
        for _ in range(WINDOW):
            for number in range(len(subscribers)):
                packets += scale.publish(next(topics[number]))
        publisher.socket.sendall(packets)
        for subscriber in subscribers:
            subscriber.drain(WINDOW)
        count += WINDOW * len(subscribers)
    return count / (compare.cpu_seconds(broker.pid) - spent)


def new_topics(number: int, unique: Iterator[int]) -> Iterator[bytes]:
    while True:
        yield f"site/{number}/{random.randrange(FILTERS)}/{next(unique)}/state".encode()


def known_topics(number: int) -> Iterator[bytes]:
    each = range(KNOWN // CLIENTS)
    return itertools.cycle([f"site/{number}/{n}/known/state".encode() for n in each])


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="where the data folder is made")
    parser.add_argument("--seconds", default=5, type=float, help="length of each run")
    parser.add_argument("--repeats", default=5, type=int)
    parser.add_argument("--persistent", action="store_true", help="filters of persistent sessions; no limit")
    options = command_line.parse(parser, seconds=0.2, repeats=1)
    clients, warm_up_seconds = (range(2), 0) if options.short else (range(CLIENTS), 2)
    rates: dict[str, list[float]] = {"new topics": [], "known topics": []}
    with scale.broker(options) as broker:
        before = broker.resident()
        subscribers = [Subscriber(broker.port, number, options.persistent) for number in clients]
        publisher = scale.Client(broker.port, "publisher")
        unique = itertools.count()
        topics = {
            "new topics": [new_topics(number, unique) for number in clients],
            "known topics": [known_topics(number) for number in clients],
        }
        for name in topics:
            load(publisher, subscribers, topics[name], warm_up_seconds, broker)
        for _ in range(options.repeats):
            for name in topics:
                rates[name].append(load(publisher, subscribers, topics[name], options.seconds, broker))
                print(f"{name}: {rates[name][-1]:,.0f} messages/CPU-s", file=sys.stderr, flush=True)
        print(f"memory: {(broker.resident() - before) / scale.MIB:.1f} MiB more than before", file=sys.stderr)
    for name, found in rates.items():
        print(f"{name}: median of {statistics.median(found):,.0f} messages per CPU-second")
    is_slow = not options.persistent and statistics.median(rates["new topics"]) < LEAST
    print("FAIL" if is_slow else "pass", f"(limit: {LEAST:,} for new topics)")
    sys.exit(is_slow and not options.short)


if __name__ == "__main__":
    main()
