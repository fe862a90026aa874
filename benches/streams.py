"""The clients of backlog.py. Each has a thread, speaks MQTT 3.1.1 with QoS 1, and connects again when its node stops.

All packets of a stream have one size, so whole batches are built and checked with slices instead of a loop.
"""

import abc
import math
import os
import re
import select
import socket
import threading
import time
from array import array
from collections import defaultdict, deque

from clients import Failure, packet, text
from rig import IN_FLIGHT, Node, Rig

WINDOW_BYTES = 512 << 10
NUMBER_BYTES = 4
MEMBERS = 3
PUBACK = b"\x40\2\0\0"
EQUAL_BYTES = re.compile(rb"(.)\1*", re.DOTALL)
# A thread notices new orders after this many seconds.
POLL_SECONDS = 0.05
REPORTED_WAIT_SECONDS = 1.5


class Stream:
    """The PUBLISH packets of one publisher. A payload has the message's number, that of the stream, and noise."""

    def __init__(self, tenant: str, topic: str, size: int, index: int = 0, window: int = IN_FLIGHT) -> None:
        self.tenant, self.topic, self.size, self.index = tenant, topic, size, index
        self.window = max(min(window, WINDOW_BYTES // size), 1)
        # The noise repeats far beyond the blocks that a node compresses.
        self.period, start = 8 * self.window, bytes(NUMBER_BYTES) + bytes([index])
        payloads = (start + os.urandom(size - len(start)) for _ in range(self.period))
        bodies = (text(topic) + row.to_bytes(2) + payload for row, payload in enumerate(payloads, 1))
        # Twice, so that a batch never wraps around.
        self.noise = memoryview(b"".join(packet(0x32, body) for body in bodies) * 2)
        self.step = len(self.noise) // (2 * self.period)
        self.number_at, self.id_at = self.step - size, self.step - size - 2

    def packets(self, first: int, count: int) -> bytearray:
        start = first % self.period * self.step
        batch = bytearray(self.noise[start : start + count * self.step])
        numbers = array("I", range(first, first + count)).tobytes()
        for byte in range(NUMBER_BYTES):
            batch[self.number_at + byte :: self.step] = numbers[byte::NUMBER_BYTES]
        return batch

    def first_number(self, batch: bytearray) -> int:
        return array("I", batch[self.number_at : self.number_at + NUMBER_BYTES])[0]

    def is_consecutive(self, batch: bytearray) -> bool:
        """Compares every byte, except the flags and the packet identifiers, which the broker chooses."""
        expected = self.packets(self.first_number(batch), len(batch) // self.step)
        for at in 0, self.id_at, self.id_at + 1:
            expected[at :: self.step] = batch[at :: self.step]
        return batch == expected

    def acknowledgements(self, batch: bytearray) -> bytearray:
        answers = bytearray(PUBACK * (len(batch) // self.step))
        answers[2::4], answers[3::4] = batch[self.id_at :: self.step], batch[self.id_at + 1 :: self.step]
        return answers


def receive(link: socket.socket, most: int, flags: int = 0) -> bytes:
    if data := link.recv(most, flags):
        return data
    raise ConnectionError("the node closed the connection")


def subscribe(link: socket.socket, topic_filter: str) -> None:
    link.sendall(packet(0x82, b"\0\1" + text(topic_filter) + b"\1"))
    if receive(link, 5, socket.MSG_WAITALL) != b"\x90\3\0\1\1":
        raise ConnectionError("the node refused the subscription")


class Party(abc.ABC):
    """A client that connects to the first of its nodes that runs."""

    is_persistent = False

    def __init__(self, rig: Rig, stream: Stream, nodes: list[Node]) -> None:
        self.rig, self.stream, self.nodes = rig, stream, nodes
        self.name = f"{stream.topic}-{type(self).__name__.lower()}-{stream.index}"
        # `disconnects` leaves out the connections that ended because the script stopped their node.
        self.connects, self.disconnects, self.was_cut = 0, 0, False

    @abc.abstractmethod
    def serve(self, link: socket.socket) -> None:
        """Returns when the case ends or the client wants to leave."""

    def is_wanted(self) -> bool:
        return True

    def run(self) -> None:
        while not self.rig.ended.wait(2 * POLL_SECONDS):
            node = next((it for it in self.nodes if it.is_up), None)
            if node is None or not self.is_wanted():
                continue
            connects, ready_at = self.connects, node.ready_at
            try:
                with socket.create_connection(("127.0.0.1", node.port)) as link:
                    self.log_in(link)
                    self.connects += 1
                    self.serve(link)
            except OSError as error:
                self.was_cut = True
                if (
                    self.connects > connects
                    and node.is_up
                    and node.ready_at == ready_at
                    and not self.rig.ended.is_set()
                ):
                    self.disconnects += 1
                    self.rig.say(f"{self.name} lost its connection to {node.name}: {error}")

    def log_in(self, link: socket.socket) -> None:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        flags = bytes([4, 0x80 if self.is_persistent else 0x82, 0, 0])
        link.sendall(packet(0x10, text("MQTT") + flags + text(self.name) + text(f"{self.stream.tenant}/user")))
        answer = receive(link, 4, socket.MSG_WAITALL)
        if answer[3:] != b"\0":
            raise ConnectionError("the node refused the client")
        if self.is_persistent and not self.connects:
            subscribe(link, self.stream.topic)
        elif self.is_persistent and not answer[2]:
            raise Failure(f"the session of {self.name} is lost")


class Publisher(Party):
    """After a reconnect, it repeats the unacknowledged messages, and makes up for the lost time."""

    def __init__(self, rig: Rig, stream: Stream, nodes: list[Node]) -> None:
        super().__init__(rig, stream, nodes)
        self.acknowledged, self.batch_seconds = 0, 2 * POLL_SECONDS
        self.lock = threading.Lock()
        # `offered` messages were due at `since`.
        self.offered, self.rate, self.since = 0, 0.0, 0.0

    def due(self) -> int:
        with self.lock:
            return self.due_at(time.monotonic())

    def due_at(self, now: float) -> int:
        return self.offered + int((now - self.since) // self.batch_seconds * self.batch_seconds * self.rate)

    def offer(self, count: int = 0, rate: float = 0) -> None:
        """Adds `count` messages at once, and then `rate` each second."""
        with self.lock:
            now = time.monotonic()
            self.offered, self.rate, self.since = self.due_at(now) + count, rate, now

    def finish(self) -> None:
        """Gives up the messages that are overdue, except those that may have been sent."""
        with self.lock:
            self.offered, self.rate = min(self.due_at(time.monotonic()), self.acknowledged + 2 * self.stream.window), 0

    def serve(self, link: socket.socket) -> None:
        stream, sent, expected = self.stream, self.acknowledged, bytearray()
        while not self.rig.ended.is_set():
            waiting, room = self.due() - sent, self.acknowledged + stream.window - sent
            if waiting > 0 and room >= min(waiting, stream.window / 4):
                batch = stream.packets(sent, min(waiting, room))
                link.sendall(batch)
                sent += min(waiting, room)
                expected += stream.acknowledgements(batch)
            next_batch = (self.since - time.monotonic()) % self.batch_seconds
            if select.select([link], [], [], next_batch)[0]:
                answers = receive(link, 1 << 16)
                if not expected.startswith(answers):
                    raise Failure(f"{self.name} got {answers[:16].hex()} instead of its next PUBACKs")
                del expected[: len(answers)]
                self.acknowledged = sent - math.ceil(len(expected) / len(PUBACK))


class Publishers:
    """Several connections share a load, because a node stores only about 128 KiB of one connection at a time."""

    def __init__(self, rig: Rig, streams: list[Stream], nodes: list[Node]) -> None:
        self.members, self.size = [Publisher(rig, stream, nodes) for stream in streams], streams[0].size

    @property
    def acknowledged(self) -> int:
        return sum(it.acknowledged for it in self.members)

    def due(self) -> int:
        return sum(it.due() for it in self.members)

    def offer(self, count: int = 0, rate: float = 0) -> None:
        for index, member in enumerate(self.members):
            member.offer((count + index) // len(self.members), rate / len(self.members))

    def finish(self) -> None:
        for member in self.members:
            member.finish()


class Consumer(Party):
    """A persistent session. The first arrival of each message must follow that of the one before it in its stream."""

    is_persistent = True

    def __init__(self, rig: Rig, streams: list[Stream], nodes: list[Node]) -> None:
        super().__init__(rig, streams[0], nodes)
        self.streams, self.next_numbers = streams, [0] * len(streams)
        self.is_absent, self.is_paused = True, False
        self.skipped = self.repeated = self.damaged = 0
        self.lock = threading.Lock()

    def arrived(self) -> int:
        return sum(self.next_numbers) - self.skipped

    def is_wanted(self) -> bool:
        return not self.is_absent or not self.connects

    def serve(self, link: socket.socket) -> None:
        stream, unread = self.stream, bytearray()
        while not self.rig.ended.is_set() and not self.is_absent:
            if self.is_paused:
                time.sleep(POLL_SECONDS / 5)
            elif select.select([link], [], [], 1)[0]:
                unread += receive(link, 1 << 18)
                if batch := unread[: len(unread) - len(unread) % stream.step]:
                    del unread[: len(batch)]
                    with self.lock:
                        self.check(batch)
                    link.sendall(stream.acknowledgements(batch))
        link.sendall(b"\xe0\0")

    def check(self, batch: bytearray) -> None:
        step, parts = self.stream.step, defaultdict[int, bytearray](bytearray)
        for run in EQUAL_BYTES.finditer(batch[self.stream.number_at + NUMBER_BYTES :: step]):
            parts[run[1][0]] += batch[run.start() * step : run.end() * step]
        for index, part in parts.items():
            # A damaged index fails the comparison with any stream.
            self.check_stream(self.streams[index % len(self.streams)], part)

    def check_stream(self, stream: Stream, batch: bytearray) -> None:
        first, count, expected = stream.first_number(batch), len(batch) // stream.step, self.next_numbers[stream.index]
        if stream.is_consecutive(batch):
            if first > expected and not self.skipped:
                self.rig.say(f"{self.name} got message {first:,} of stream {stream.index} instead of {expected:,}")
            self.skipped += max(first - expected, 0)
            self.repeated += min(max(expected - first, 0), count)
            self.next_numbers[stream.index] = max(expected, first + count)
        elif count == 1:
            self.damaged += 1
        else:
            middle = count // 2 * stream.step
            self.check_stream(stream, batch[:middle])
            self.check_stream(stream, batch[middle:])


class Member(Party):
    """Does a part of a consumer's work in an ordered group, with a clean session and a new id for each connection."""

    def __init__(self, consumer: Consumer, group: str, index: int) -> None:
        first = index % len(consumer.nodes)
        super().__init__(consumer.rig, consumer.stream, consumer.nodes[first:] + consumer.nodes[:first])
        self.consumer, self.group = consumer, group

    def is_wanted(self) -> bool:
        return not self.consumer.is_absent or not self.connects

    def log_in(self, link: socket.socket) -> None:
        self.name = f"member-{os.urandom(4).hex()}"
        super().log_in(link)
        subscribe(link, self.group)

    def serve(self, link: socket.socket) -> None:
        self.consumer.serve(link)


class Flow:
    """The publishers and the consumer of one topic. The consumer subscribes, and is then absent."""

    def __init__(self, rig: Rig, streams: list[Stream], nodes: list[Node], group: str = "") -> None:
        self.publishers, self.consumer = Publishers(rig, streams, nodes), Consumer(rig, streams, nodes[::-1])
        receivers: list[Party] = (
            [Member(self.consumer, group, it) for it in range(MEMBERS)] if group else [self.consumer]
        )
        self.parties = [*self.publishers.members, *receivers]
        for party in self.parties:
            rig.spawn(party.run)
        rig.require("the clients to connect", lambda: all(it.connects for it in self.parties))

    def finished(self) -> int:
        """The messages that are acknowledged, and that the consumer has passed."""
        return min(self.publishers.acknowledged, sum(self.consumer.next_numbers))

    def behind(self) -> int:
        return self.publishers.due() - self.finished()

    def queued(self) -> int:
        return self.publishers.acknowledged - self.finished()

    def faults(self) -> int:
        """QoS 1 allows repetitions only after a reconnect."""
        may_repeat = any(it.was_cut for it in self.parties)
        return self.consumer.skipped + self.consumer.damaged + (0 if may_repeat else self.consumer.repeated)

    def disconnects(self) -> int:
        return sum(it.disconnects for it in self.parties)


class Neighbour(Flow):
    """A second tenant's clients on one node, with two messages a second. Only waits while that node runs count."""

    def __init__(self, rig: Rig, node: Node) -> None:
        super().__init__(rig, [Stream("quiet", node.name, 64, window=100)], [node])
        self.rig, self.node, self.longest_wait = rig, node, 0.0
        self.consumer.is_absent = False
        rig.spawn(self.run)

    def run(self) -> None:
        offered_at: deque[float] = deque()
        last = reported_at = 0.0
        while not self.rig.ended.wait(POLL_SECONDS):
            while len(offered_at) > self.behind():
                offered_at.popleft()
            now = time.monotonic()
            if self.node.is_up and offered_at:
                wait = now - max(offered_at[0], self.node.ready_at)
                if wait > max(REPORTED_WAIT_SECONDS, self.longest_wait) and now - reported_at >= 1:
                    self.rig.say(f"the second tenant has waited {wait:.1f} s on {self.node.name}")
                    reported_at = now
                self.longest_wait = max(self.longest_wait, wait)
            if self.node.is_up and now - last >= 0.5:
                offered_at.append(last := now)
                self.publishers.offer(1)
