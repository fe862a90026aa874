"""The loads with which tenant A floods a broker in neighbour.py and queues.py. Each sends all that the broker takes."""

import contextlib
import dataclasses
import itertools
import multiprocessing
import os
import selectors
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from ctypes import c_uint64
from functools import partial
from multiprocessing.process import BaseProcess
from multiprocessing.synchronize import Event

from clients import PASSWORD, PINGREQ, packet, text

CONNECTIONS = 200
PAYLOAD = b"x" * 64
# Publishes that a connection writes at once, and the retained messages that each scan finds.
BATCH, RETAINED = 200, 1_000
RULES = 10_000

# Takes the bytes that a connection has received.
Receiver = Callable[[bytes], object]
# A connection, and the function that starts its work.
Client = tuple[socket.socket, Callable[[], Receiver]]


@dataclasses.dataclass
class Flood:
    """What the process of A shares with the benchmark."""

    # Of all nodes. Connections use them in turn.
    ports: Iterator[int]
    # Sessions of a fan-out. A tenth as many subscribe to many filters.
    sessions: int
    begun: Event
    # Messages, filters or connects that the broker has answered.
    answered: c_uint64


def publish(topic: str, qos: int = 0, number: int = 0, retain: bool = False, payload: bytes = PAYLOAD) -> bytes:
    return packet(0x30 | qos << 1 | retain, text(topic) + (struct.pack(">H", number) if qos else b"") + payload)


def subscribe(filters: list[str], options: int, properties: bytes = b"") -> bytes:
    return packet(0x82, b"\0\1" + properties + b"".join(text(one) + bytes([options]) for one in filters))


def hello(name: str, is_persistent: bool = False, password: str = PASSWORD, version: int = 4) -> bytes:
    """A CONNECT without keep alive."""
    head = text("MQTT") + bytes([version, 0xC0 if is_persistent else 0xC2, 0, 0]) + (b"\0" if version == 5 else b"")
    return packet(0x10, head + text(name) + text("a/flood") + text(password))


def receive(link: socket.socket, count: int) -> bytes:
    data = link.recv(count, socket.MSG_WAITALL)
    if len(data) < count:
        sys.exit("the broker closed a connection of A")
    return data


def ask(link: socket.socket, request: bytes) -> None:
    """Sends a request, and waits for an answer of less than 128 bytes."""
    link.sendall(request)
    receive(link, receive(link, 2)[1])


def dial(flood: Flood) -> socket.socket:
    link = socket.create_connection(("127.0.0.1", next(flood.ports)))
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return link


def connect(flood: Flood, name: str, is_persistent: bool = False, version: int = 4) -> socket.socket:
    link = dial(flood)
    ask(link, hello(name, is_persistent, version=version))
    return link


def repeater(flood: Flood, link: socket.socket, requests: Iterator[bytes], answer_bytes: int, count: int) -> Client:
    """Sends a request, which counts `count` times, and the next one after each complete answer."""
    missing = answer_bytes

    def take(data: bytes) -> None:
        nonlocal missing
        missing -= len(data)
        if missing <= 0:
            missing += answer_bytes
            flood.answered.value += count
            link.sendall(next(requests))

    def start() -> Receiver:
        link.sendall(next(requests))
        return take

    return link, start


def streamer(flood: Flood, name: str, topics: Iterator[str], window: int, retain: bool = False) -> Client:
    """Keeps `window` publishes of QoS 1 outstanding, so that its count rises evenly."""
    link, rest = connect(flood, name), 0
    requests = (publish(topic, 1, number % 65535 + 1, retain) for number, topic in enumerate(topics))

    def take(data: bytes) -> None:
        nonlocal rest
        count, rest = divmod(rest + len(data), 4)
        flood.answered.value += count
        link.sendall(b"".join(itertools.islice(requests, count)))

    def start() -> Receiver:
        link.sendall(b"".join(itertools.islice(requests, window)))
        return take

    return link, start


def acknowledger(link: socket.socket, topic: str, payload: bytes) -> Receiver:
    """Returns the function that acknowledges publishes of QoS 1. They have the same size, so none is parsed."""
    size, rest = len(publish(topic, 1, payload=payload)), b""
    at = size - len(payload) - 2

    def take(data: bytes) -> None:
        nonlocal rest
        data = rest + data
        whole = len(data) // size * size
        acks = bytearray(b"\x40\2\0\0" * (whole // size))
        acks[2::4], acks[3::4], rest = data[at:whole:size], data[at + 1 : whole : size], data[whole:]
        link.sendall(acks)

    return take


def publisher(flood: Flood, topic: str, qos: int, batch: int = BATCH, payload: bytes = PAYLOAD) -> Client:
    """With QoS 0, it learns from PINGRESP that its batch was read."""
    link = connect(flood, f"pub/{topic}")
    request = b"".join(publish(topic, qos, number + 1, payload=payload) for number in range(batch))
    if qos:
        return repeater(flood, link, itertools.repeat(request), 4 * batch, batch)
    return repeater(flood, link, itertools.repeat(request + PINGREQ), 2, batch)


def pairs(
    flood: Flood, qos: int, is_persistent: bool = False, batch: int = BATCH, payload: bytes = PAYLOAD
) -> Iterator[Client]:
    for index in range(CONNECTIONS // 2):
        topic = f"{os.getpid()}/{index}"
        subscriber = connect(flood, f"sub/{topic}", is_persistent)
        ask(subscriber, subscribe([topic], qos))
        yield subscriber, partial(acknowledger, subscriber, topic, payload) if qos else lambda: len
        yield publisher(flood, topic, qos, batch, payload)


def session(flood: Flood, name: str, topic: str, share: str = "") -> Client:
    """A persistent subscriber that acknowledges each message."""
    link = connect(flood, name, is_persistent=True)
    ask(link, subscribe([share + topic], 1))
    return link, partial(acknowledger, link, topic, PAYLOAD)


def fan_out(flood: Flood, window: int = 0) -> Iterator[Client]:
    """Without a window, the publisher sends 20 messages and waits for all their answers."""
    yield from (session(flood, f"sub/{index}", "all") for index in range(flood.sessions))
    yield streamer(flood, "pub", itertools.repeat("all"), window) if window else publisher(flood, "all", 1, batch=20)


def steady_pairs(flood: Flood) -> Iterator[Client]:
    for index in range(100):
        yield session(flood, f"sub/{index}", f"pair/{index}")
        yield streamer(flood, f"pub/{index}", itertools.repeat(f"pair/{index}"), 10)


def steady_group(flood: Flood) -> Iterator[Client]:
    yield from (session(flood, f"member/{index}", "jobs", "$share/workers/") for index in range(4))
    yield from (streamer(flood, f"pub/{index}", itertools.repeat("jobs"), 50) for index in range(20))


def steady_retained(flood: Flood) -> Iterator[Client]:
    for index in range(20):
        yield streamer(flood, f"pub/{index}", map(f"new/{index}/{{}}".format, itertools.count()), 50, retain=True)


def scans(flood: Flood) -> Iterator[Client]:
    """Clients that repeat a SUBSCRIBE as soon as they have all of its retained messages."""
    topics, writer = [f"kept/{number}" for number in range(RETAINED)], connect(flood, "writer")
    writer.sendall(b"".join(publish(topic, 1, at + 1, True) for at, topic in enumerate(topics)))
    receive(writer, 4 * RETAINED)
    request, answer_bytes = subscribe(["kept/#"], 0), 5 + sum(len(publish(topic)) for topic in topics)
    for index in range(CONNECTIONS):
        yield repeater(flood, connect(flood, f"scan/{index}"), itertools.repeat(request), answer_bytes, RETAINED)


def numbered(template: bytes) -> Iterator[bytes]:
    """The template, with another number in place of each "########" every time."""
    return (template.replace(b"########", b"%08d" % number) for number in itertools.count())


def retained(flood: Flood, payload: bytes = PAYLOAD) -> Iterator[Client]:
    """Each message has a new topic."""
    for index in range(CONNECTIONS // 2):
        batch = b"".join(publish(f"new/{index}/########/{at}", 1, at + 1, True, payload) for at in range(BATCH))
        yield repeater(flood, connect(flood, f"retain/{index}"), numbered(batch), 4 * BATCH, BATCH)


def subscribes(flood: Flood) -> Iterator[Client]:
    """Persistent sessions add 100 new filters, and remove them again."""
    for index in range(CONNECTIONS // 2):
        filters = [f"filter/{index}/########/{at}/+" for at in range(100)]
        both = subscribe(filters, 1) + packet(0xA2, b"\0\2" + b"".join(map(text, filters)))
        link = connect(flood, f"filters/{index}", is_persistent=True)
        yield repeater(flood, link, numbered(both), 4 + len(filters) + 4, len(filters))


def many_filters(flood: Flood) -> Iterator[Client]:
    """Each persistent session subscribes to 5,000 filters, 1,000 in a packet, and then repeats these packets."""

    def requests(index: int) -> Iterator[bytes]:
        for part in itertools.cycle(range(5)):
            yield subscribe([f"filter/{index}/{part}/{at}/+" for at in range(1000)], 1)

    for index in range(flood.sessions // 10):
        yield repeater(flood, connect(flood, f"filters/{index}", is_persistent=True), requests(index), 1005, 1000)


def deep_filters(flood: Flood) -> Iterator[Client]:
    """A client with No Local publishes new topics, each of which matches all of its 4,096 filters."""
    link = connect(flood, "deep", version=5)
    filters = ["/".join(levels) + "/#" for levels in itertools.product("a+", repeat=12)]
    for first in range(0, len(filters), 64):
        ask(link, subscribe(filters[first : first + 64], 0x24, properties=b"\0"))
    batch = b"".join(publish("a/" * 12 + f"########/{at}", payload=b"\0") for at in range(20))
    yield repeater(flood, link, numbered(batch + PINGREQ), 2, 20)


def many_topics(flood: Flood) -> Iterator[Client]:
    """Each publish has another topic than the one before, so each is checked against the user's rules."""
    for index in range(CONNECTIONS // 2):
        batch = b"".join(publish(f"topic/{at}") for at in range(BATCH))
        yield repeater(flood, connect(flood, f"rules/{index}"), itertools.repeat(batch + PINGREQ), 2, BATCH)


def serve(clients: Callable[[Flood], Iterator[Client]], flood: Flood) -> None:
    """Connects all clients, starts them, and passes them what they receive."""
    selector = selectors.DefaultSelector()
    for link, start in list(clients(flood)):
        selector.register(link, selectors.EVENT_READ, (link, start()))
    flood.begun.set()
    while True:
        for key, _ in selector.select():
            link, take = key.data
            data = link.recv(1 << 18)
            if not data:
                sys.exit("the broker closed a connection of A")
            take(data)


def connects(flood: Flood, is_persistent: bool = False, subscribes: bool = False) -> None:
    """Each client leaves as soon as it has its CONNACK, or its SUBACK if it subscribes, and a new one comes."""
    selector, names = selectors.DefaultSelector(), itertools.count()

    def arrive() -> None:
        link, name = dial(flood), f"guest/{next(names)}"
        # Closed with a reset, so that no port stays in use.
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        link.sendall(hello(name, is_persistent))
        selector.register(link, selectors.EVENT_READ, (link, subscribe([name], 1) if subscribes else b""))

    for _ in range(CONNECTIONS):
        arrive()
    flood.begun.set()
    while True:
        for key, _ in selector.select():
            link, request = key.data
            first, length = receive(link, 2)
            if receive(link, length)[-1] != (1 if first == 0x90 else 0):
                sys.exit("the broker refused a client of A")
            if first == 0x20 and request:
                link.sendall(request)
                continue
            selector.unregister(link)
            link.close()
            flood.answered.value += 1
            arrive()


def wrong_passwords(flood: Flood) -> None:
    """100 each second, whether the broker answers or not."""
    links: list[socket.socket] = []
    flood.begun.set()
    for number in itertools.count():
        links.append(dial(flood))
        links[-1].sendall(hello(f"guess/{number}", password=f"guess {number}"))
        flood.answered.value += 1
        if len(links) > CONNECTIONS:
            links.pop(0).close()
        time.sleep(0.01)


@contextlib.contextmanager
def running(load: Callable[[Flood], None], ports: list[int], sessions: int) -> Iterator[tuple[Flood, BaseProcess]]:
    """Runs a load in a process of its own, which ends early if the broker closes one of its connections."""
    context = multiprocessing.get_context("fork")
    flood = Flood(itertools.cycle(ports), sessions, context.Event(), context.RawValue(c_uint64))
    process = context.Process(target=load, args=(flood,))
    process.start()
    try:
        deadline = time.monotonic() + 120
        while not flood.begun.wait(0.1):
            if not process.is_alive() or time.monotonic() > deadline:
                sys.exit("A could not connect its clients")
        yield flood, process
    finally:
        process.kill()
        process.join()


LOADS: dict[str, Callable[[Flood], None]] = {
    "qos0": partial(serve, partial(pairs, qos=0)),
    "qos1": partial(serve, partial(pairs, qos=1)),
    "connects": connects,
    "scans": partial(serve, scans),
    "persistent": partial(serve, partial(pairs, qos=1, is_persistent=True)),
    "fan-out": partial(serve, fan_out),
    "retained": partial(serve, retained),
    "subscribes": partial(serve, subscribes),
    "large": partial(serve, partial(pairs, qos=1, is_persistent=True, batch=1, payload=os.urandom(64 << 10))),
    "persistent-connects": partial(connects, is_persistent=True),
    "deep-filters": partial(serve, deep_filters),
    "rules": partial(serve, many_topics),
    "passwords": wrong_passwords,
    "many-filters": partial(serve, many_filters),
    "fan-out-64": partial(serve, partial(fan_out, window=64)),
    "retained-1k": partial(serve, partial(retained, payload=os.urandom(1024))),
    "connect-subscribe": partial(connects, is_persistent=True, subscribes=True),
}
# The loads whose rate queues.py compares with and without a second tenant.
STEADY: dict[str, Callable[[Flood], Iterator[Client]]] = {
    "pairs": steady_pairs,
    "group": steady_group,
    "fan-out": partial(fan_out, window=16),
    "retained": steady_retained,
}
# These run on a broker with users. For the others it admits every client.
WITH_USERS = ("rules", "passwords")
