"""Faults for backlog.py that need neither root nor a special build: a distant node, and a thread that pauses."""

import asyncio
import contextlib
import ctypes
import os
import pathlib
import signal
import socket
import threading
import time
from collections.abc import Iterator

from clients import PATIENCE, Failure

Address = tuple[str, int]
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
# __WALL: waitpid(2) also waits for threads.
WAIT_ALL = 0x40000000


class Relay:
    """Forwards a node's cluster port, and delays TCP in each direction. UDP only carries the membership."""

    def __init__(self, outer: Address, inner: Address, seconds: float) -> None:
        self.inner, self.seconds, self.forwarded_bytes = inner, seconds, 0
        self.loop = asyncio.new_event_loop()
        self.packets = socket.socket(type=socket.SOCK_DGRAM)
        self.packets.bind(outer)
        # One socket for each sender, so that the node's answers find their way back.
        self.senders: dict[Address, socket.socket] = {}
        # The event loop keeps only weak references to its tasks.
        self.links: list[object] = []
        self.loop.add_reader(self.packets, self.forward_packet)
        self.loop.run_until_complete(asyncio.start_server(self.forward_link, *outer))
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def forward_packet(self) -> None:
        data, sender = self.packets.recvfrom(1 << 16)
        if sender not in self.senders:
            own = self.senders[sender] = socket.socket(type=socket.SOCK_DGRAM)
            own.bind((self.inner[0], 0))
            self.loop.add_reader(own, lambda: self.packets.sendto(own.recv(1 << 16), sender))
        self.senders[sender].sendto(data, self.inner)

    async def forward_link(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.links.append(asyncio.current_task())
        try:
            inner_reader, inner_writer = await asyncio.open_connection(*self.inner)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self.delay(reader, inner_writer), self.delay(inner_reader, writer))

    async def delay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def write(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 20):
                self.forwarded_bytes += len(data)
                self.loop.call_later(self.seconds, write, data)
        self.loop.call_later(self.seconds, writer.close)


def threads(pid: int, file: str) -> Iterator[tuple[int, str, str]]:
    """The id and the name of each thread of a process, and the text of one of its files in /proc."""
    for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
        # The thread may have ended meanwhile.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            yield int(task.name), (task / "comm").read_text().strip(), (task / file).read_text()


def ptrace(request: int, thread: int) -> None:
    if ctypes.CDLL(None, use_errno=True).ptrace(request, thread, None, None) != 0:
        raise Failure(f"pausing a thread needs ptrace(2): {os.strerror(ctypes.get_errno())}")


@contextlib.contextmanager
def paused_thread(pid: int, name: str) -> Iterator[None]:
    """Stops one thread of a child process while the thread sleeps, so that it is unlikely to hold a lock."""
    thread = next((number for number, found, _ in threads(pid, "stat") if found == name), None)
    if thread is None:
        raise Failure(f"the node has no thread {name}")
    ptrace(PTRACE_SEIZE, thread)
    stat, deadline = pathlib.Path(f"/proc/{pid}/task/{thread}/stat"), time.monotonic() + PATIENCE
    try:
        while ") S " not in stat.read_text() and time.monotonic() < deadline:
            time.sleep(0.001)
        ptrace(PTRACE_INTERRUPT, thread)
        os.waitpid(thread, WAIT_ALL)
        yield
    finally:
        try:
            ptrace(PTRACE_DETACH, thread)
        except Failure:
            # Only a stopped thread can be detached, and a process cannot end until its traced threads are reaped.
            os.kill(pid, signal.SIGKILL)
            os.waitpid(thread, WAIT_ALL)
