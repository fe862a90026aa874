"""Many MQTT 5 clients in one thread, for loads that `bifrust bench` has no scenario for. All messages have QoS 1."""

import contextlib
import heapq
import random
import select
import socket
import ssl
import struct
import time
from array import array
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence

KEEP_ALIVE = 60
PASSWORD = "the same for both tenants"
# The flags that open all topics to a user or a role, in each release that a benchmark may be compared with.
ALL_TOPICS = ["--publish", "#", "--subscribe", "#"]
# A wait for the broker ends after this many seconds without progress.
PATIENCE = 60
PINGREQ = b"\xc0\0"
# What starts each payload: the number of the message in its ledger.
NUMBER = struct.Struct(">I")


class Failure(Exception):
    """The load cannot go on."""


def text(value: str) -> bytes:
    return struct.pack(">H", len(value)) + value.encode()


def head(first: int, length: int) -> bytes:
    header = bytearray([first])
    while length > 127:
        header.append(length & 127 | 128)
        length >>= 7
    return bytes([*header, length])


def packet(first: int, body: bytes) -> bytes:
    return head(first, len(body)) + body


def variable(data: bytes, at: int) -> tuple[int, int]:
    """Reads a Variable Byte Integer, and returns it with the position after it. Raises IndexError if it is cut off."""
    value, shift = 0, 0
    while data[at] > 127:
        value, shift, at = value | (data[at] & 127) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


class Loop:
    """Serves the sockets of all clients. They make progress only inside its methods."""

    def __init__(self) -> None:
        self.poller = select.epoll()
        self.clients: dict[int, Client] = {}
        # These clients do not wait for their turn behind thousands of others.
        self.urgent: list[Client] = []
        # The connections that the broker has refused or closed, by reason.
        self.disconnects: Counter[str] = Counter()
        # The attempts that have failed and were repeated after a backoff, by reason.
        self.repeated: Counter[str] = Counter()
        self.longest_ping, self.next_pings = 0.0, 0.0
        self.timers: deque[tuple[float, Callable[[], object]]] = deque()

    def later(self, seconds: float, action: Callable[[], object]) -> None:
        """Actions run in the order of these calls."""
        self.timers.append((time.monotonic() + seconds, action))

    def turn(self, seconds: float = 0.01) -> None:
        while self.timers and self.timers[0][0] <= time.monotonic():
            self.timers.popleft()[1]()
        for count, (descriptor, events) in enumerate(self.poller.poll(seconds, 256), 1):
            if client := self.clients.get(descriptor):
                client.serve(events)
            for client in self.urgent if count % 32 == 0 else ():
                client.serve(select.EPOLLIN)
        if (now := time.monotonic()) > self.next_pings:
            self.next_pings = now + 5
            for client in [it for it in self.clients.values() if now - it.written_at > KEEP_ALIVE / 2]:
                client.ping()

    def until(self, is_done: Callable[[], object], seconds: float = PATIENCE) -> bool:
        deadline = time.monotonic() + seconds
        while not is_done() and time.monotonic() < deadline:
            self.turn()
        return bool(is_done())

    def wait(self, seconds: float) -> None:
        self.until(lambda: False, seconds)

    def until_none(self, left: Callable[[], int], silence: float = PATIENCE) -> bool:
        """Waits until a count is 0, or has not changed for `silence` seconds."""
        before, changed_at = left(), time.monotonic()
        while before > 0 and time.monotonic() - changed_at < silence:
            self.turn()
            if left() != before:
                before, changed_at = left(), time.monotonic()
        return before <= 0

    def connect_all(
        self,
        count: int,
        connect: Callable[[int], Client],
        at_once: int,
        then: Callable[[Client], object] = id,
        backoff: tuple[float, float] | None = None,
    ) -> list[Client]:
        """Connects clients, and calls `then` when one has subscribed. A refused client tries again.

        `backoff` has the first and the longest pause before that, in seconds. With it, clients try as devices do:
        for as long as some get in. Their failed attempts then count in `repeated` instead of `disconnects`.
        """
        ready: dict[int, Client] = {}
        opening: dict[int, Client] = {}
        # A heap of the times and indexes of the next attempts.
        due, progress_at = [(0.0, index) for index in range(count)], time.monotonic()
        failures, pauses, (first, longest) = 0, dict[int, float](), backoff or (0.0, 0.0)
        while due or opening:
            # In steps, so that the earlier clients are served meanwhile.
            for _ in range(min(len(due), at_once - len(opening), 100)):
                if due[0][0] > time.monotonic():
                    break
                index = heapq.heappop(due)[1]
                opening[index] = connect(index)
            self.turn()
            for index in [index for index, it in opening.items() if it.is_ready or it.is_closed]:
                if (client := opening.pop(index)).is_ready:
                    ready[index], progress_at = client, time.monotonic()
                    then(client)
                    continue
                pause = min(pauses.get(index, first), longest)
                pauses[index] = 2 * pause
                heapq.heappush(due, (time.monotonic() + pause * random.uniform(0.5, 1), index))
                if backoff:
                    self.repeated[client.reason] += 1
                    self.disconnects -= Counter([client.reason])
                else:
                    failures += 1
            if failures > max(count // 5, 10) or time.monotonic() - progress_at > PATIENCE + longest:
                reasons = dict(self.disconnects + self.repeated)
                raise Failure(f"only {len(ready):,} of {count:,} clients could connect; failures: {reasons}")
        return [ready[index] for index in range(count)]

    def close(self) -> None:
        for client in list(self.clients.values()):
            client.cut()
        self.poller.close()


class Client:
    """Connects and subscribes. It passes each payload to `take`, and acknowledges it unless `holds` is set."""

    bytes_per_read = 1 << 16

    def __init__(
        self,
        loop: Loop,
        port: int,
        name: str,
        filters: Sequence[str] = (),
        take: Callable[[bytes], object] = len,
        user: str = "a/flood",
        is_persistent: bool = False,
        receive_maximum: int = 65535,
        host: str = "127.0.0.1",
        tls: ssl.SSLContext | None = None,
        password: str = PASSWORD,
    ) -> None:
        self.loop, self.name, self.filters, self.take = loop, name, filters, take
        self.is_ready = self.is_closed = self.is_leaving = self.is_blocked = self.is_present = self.holds = False
        # The reason says why the connection has ended.
        self.port, self.reason = port, ""
        self.unread, self.held, self.last_id = b"", bytearray(), 0
        self.written_at, self.pinged_at = time.monotonic(), 0.0
        # The ledger and the number of each message that waits for its PUBACK, by packet identifier.
        self.outstanding: dict[int, tuple[Ledger, int]] = {}
        properties = struct.pack(">BHBI", 0x21, receive_maximum, 0x11, 3600 if is_persistent else 0)
        flags = struct.pack(">BBHB", 5, 0xC0 if is_persistent else 0xC2, KEEP_ALIVE, len(properties))
        self.unsent = packet(0x10, text("MQTT") + flags + properties + text(name) + text(user) + text(password))
        self.link = socket.socket()
        self.prepare()
        self.link.connect((host, port))
        self.link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.link.setblocking(False)
        if tls:
            # The first write does the handshake.
            self.link = tls.wrap_socket(self.link, do_handshake_on_connect=False)
        loop.clients[self.link.fileno()] = self
        loop.poller.register(self.link, select.EPOLLIN)
        self.send(b"")

    def prepare(self) -> None:
        """Lets a subclass set options of the socket before it connects."""

    def send(self, data: bytes) -> None:
        if self.is_closed:
            return
        self.unsent += data
        is_blocked = False
        try:
            while self.unsent:
                self.unsent, self.written_at = self.unsent[self.link.send(self.unsent) :], time.monotonic()
        except ssl.SSLWantReadError:
            pass
        except BlockingIOError, ssl.SSLWantWriteError:
            is_blocked = True
        except OSError:
            # The next read finds the broker's DISCONNECT, or the end of the connection.
            self.unsent = b""
        if is_blocked != self.is_blocked:
            self.is_blocked = is_blocked
            self.loop.poller.modify(self.link, select.EPOLLIN | (select.EPOLLOUT if is_blocked else 0))

    def serve(self, events: int) -> None:
        if self.unsent:
            self.send(b"")
        while events != select.EPOLLOUT and not self.is_closed:
            try:
                data = self.link.recv(self.bytes_per_read)
            except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
                break
            except OSError:
                data = b""
            if data:
                self.read(self.unread + data)
            else:
                self.end("closed")
            # With TLS, each call returns only one record.
            if not isinstance(self.link, ssl.SSLSocket):
                break
        if not self.holds:
            self.acknowledge()

    def read(self, data: bytes) -> None:
        at, size = 0, len(data)
        while at + 2 <= size and not self.is_closed:
            try:
                length, start = variable(data, at + 1)
            except IndexError:
                break
            if (end := start + length) > size:
                break
            if data[at] & 0xF6 == 0x32:
                identifier = start + 2 + (data[start] << 8 | data[start + 1])
                self.held += b"\x40\2" + data[identifier : identifier + 2]
                length, properties = variable(data, identifier + 2)
                self.take(data[properties + length : end])
            elif data[at] == 0x40:
                ledger, number = self.outstanding.pop(data[start] << 8 | data[start + 1])
                ledger.answer(number, data[start + 2] if length > 2 else 0)
            else:
                self.handle(data[at], data[start:end])
            at = end
        self.unread = data[at:]

    def handle(self, first: int, body: bytes) -> None:
        if first == 0x20 and body[1]:
            self.end(f"CONNACK {body[1]:#x}")
        elif first == 0x20:
            self.is_present, self.is_ready = bool(body[0]), True
            if self.filters:
                self.subscribe(self.filters)
        elif first == 0x90 and (code := max(body[-len(self.filters) :])) > 1:
            self.end(f"SUBACK {code:#x}")
        elif first == 0x90:
            self.is_ready = True
        elif first == 0xD0:
            self.loop.longest_ping = max(self.loop.longest_ping, time.monotonic() - self.pinged_at)
            self.pinged_at = 0.0
        else:
            self.end(f"DISCONNECT {body[0] if body else 0:#x}" if first == 0xE0 else f"unexpected packet {first:#x}")

    def subscribe(self, filters: Sequence[str]) -> None:
        """The client is ready again when SUBACK has arrived."""
        self.filters, self.is_ready = filters, False
        self.send(packet(0x82, b"\xff\xff\0" + b"".join(text(it) + b"\1" for it in filters)))

    def acknowledge(self) -> None:
        """Acknowledges all messages that have arrived."""
        if self.held and not self.is_leaving:
            self.send(bytes(self.held))
            self.held.clear()

    def ping(self) -> None:
        if self.is_ready and not self.is_leaving and not self.pinged_at:
            self.pinged_at = time.monotonic()
            self.send(PINGREQ)

    def leave(self) -> None:
        """The broker closes the connection, so that the client's port is free again at once."""
        self.acknowledge()
        self.is_leaving = True
        self.send(b"\xe0\0")

    def cut(self) -> None:
        """Resets the connection, without DISCONNECT."""
        self.is_leaving = True
        with contextlib.suppress(OSError):
            self.link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.end("cut")

    def end(self, reason: str) -> None:
        if self.is_closed:
            return
        self.is_closed, self.reason = True, reason
        if not self.is_leaving:
            self.loop.disconnects[reason] += 1
        for ledger, _ in self.outstanding.values():
            ledger.unanswered -= 1
        del self.loop.clients[self.link.fileno()]
        self.loop.poller.unregister(self.link)
        self.link.close()


class Ledger:
    """Publishes numbered messages for one receiver each, and records what became of them."""

    def __init__(self, size: int, filler: Callable[[int], bytes] = bytes) -> None:
        self.size, self.filler = max(size - NUMBER.size, 0), filler
        self.sent_at, self.was_acknowledged, self.has_arrived = array("d"), bytearray(), bytearray()
        self.unanswered = self.acknowledged = self.refused = self.arrived = self.duplicates = 0
        # Seconds from PUBLISH to PUBACK and to the arrival.
        self.answer_times, self.arrival_times = array("f"), array("f")

    def publish(self, client: Client, topic: str, count: int = 1, retain: bool = False) -> None:
        if client.is_closed or count <= 0:
            return
        name, packets, now = text(topic), [], time.monotonic()
        start = head(0x32 | retain, len(name) + 3 + NUMBER.size + self.size) + name
        for number in range(len(self.sent_at), len(self.sent_at) + count):
            client.last_id = client.last_id % 65534 + 1
            client.outstanding[client.last_id] = (self, number)
            packets += [start, struct.pack(">HBI", client.last_id, 0, number), self.filler(self.size)]
        self.sent_at.extend([now] * count)
        self.was_acknowledged += bytes(count)
        self.has_arrived += bytes(count)
        self.unanswered += count
        client.send(b"".join(packets))

    def answer(self, number: int, code: int) -> None:
        self.unanswered -= 1
        if code >= 0x80:
            self.refused += 1
            return
        self.was_acknowledged[number] = 1
        self.acknowledged += 1
        self.answer_times.append(time.monotonic() - self.sent_at[number])

    def take(self, payload: bytes) -> None:
        (number,) = NUMBER.unpack_from(payload)
        if self.has_arrived[number]:
            self.duplicates += 1
            return
        self.has_arrived[number] = 1
        self.arrived += 1
        self.arrival_times.append(time.monotonic() - self.sent_at[number])

    def under_way(self) -> int:
        return self.unanswered + max(self.acknowledged - self.arrived, 0)

    def missing(self) -> int:
        """The acknowledged messages that have not arrived."""
        return (int.from_bytes(self.was_acknowledged) & ~int.from_bytes(self.has_arrived)).bit_count()


def percentile_ms(seconds: Iterable[float], percent: float) -> float:
    ordered = sorted(seconds)
    if not ordered:
        raise Failure("no message was answered")
    return 1000 * ordered[min(int(len(ordered) * percent / 100), len(ordered) - 1)]
