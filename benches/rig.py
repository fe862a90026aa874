"""The nodes of backlog.py: they can be restarted and replaced, and a thread samples their memory and their folders."""

import argparse
import contextlib
import json
import os
import pathlib
import random
import shutil
import subprocess
import sys
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from typing import Any

import compare
import disturbances
from clients import PATIENCE, Failure
from testbed import MIB

IN_FLIGHT = 1000
# A case ends before it fills the disk, or before a node takes this many times its memory.
FREE_BYTES_MIN, MEMORY_FACTOR_MAX = 1 << 30, 8
CEILING = "memory_ceiling"
CONFIG = """
[settings]
SessionInboxSize = {messages}
SessionInboxBytes = {bytes}
[limits]
memory_limit = {limit}
"""
CLUSTER = """
[cluster]
name = "{name}"
bind = "{host}:{port}"
advertise = "{outer}:{port}"
seeds = {seeds}
expect = 3
key = "a key for the nodes on one machine"
"""


def field(text: str, name: str) -> int:
    """A number in a file of /proc. A process that has ended has no lines about memory."""
    return int((text.partition(f"{name}:")[2] or "0").split()[0])


class Node:
    """Its figures cover all processes that have run under its name."""

    def __init__(self, program: pathlib.Path, data: pathlib.Path, config: str) -> None:
        self.program, self.data, self.name = program, data, data.name
        self.ready_file, self.log = data.with_suffix(".ready"), data.with_suffix(".log")
        data.with_suffix(".toml").write_text(config)
        # A node is up from its ready file until the script begins to stop it.
        self.is_up, self.ready_at, self.port, self.api = False, 0.0, 0, ""
        self.cpu_by_pid: dict[int, float] = {}
        # The peaks since the start of the case; those with `step` since the start of its current step.
        self.peak_mib = self.step_mib = self.peak_folder_mib = self.step_folder_mib = 0.0
        self.launch()

    def launch(self) -> None:
        self.ready_file.unlink(missing_ok=True)
        command = [str(self.program), "start", "--dev", "--config", str(self.data.with_suffix(".toml"))]
        command += ["--data", str(self.data), "--ready-file", str(self.ready_file)]
        command += ["--tcp", "127.0.0.1:0", "--ws", "off", "--api", "127.0.0.1:0"]
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def has_started(self) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} ended during its start, with code {self.process.returncode}")
        if self.ready_file.exists():
            addresses = json.loads(self.ready_file.read_text())
            self.port, self.api = int(addresses["tcp"].rsplit(":")[1]), addresses["api"]
            self.ready_at, self.is_up = time.monotonic(), True
        return self.is_up

    def kill(self) -> None:
        self.is_up = False
        self.process.kill()
        self.process.wait()

    def get(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.api}/{path}", timeout=PATIENCE) as answer:
            return str(answer.read().decode())

    def status(self) -> dict[str, Any]:
        return dict(json.loads(self.get("v1/cluster")))

    def ranges(self) -> list[dict[str, Any]]:
        return list(json.loads(self.get("v1/ranges"))["items"])

    def sample(self) -> float:
        """Returns the resident memory in MiB without mapped files, whose pages a container would drop."""
        pid = self.process.pid
        try:
            status = pathlib.Path(f"/proc/{pid}/status").read_text()
            self.cpu_by_pid[pid] = compare.cpu_seconds(pid)
        except OSError:
            return 0
        mib = (field(status, "RssAnon") + field(status, "RssShmem")) / 1024
        self.step_mib, self.peak_mib = max(self.step_mib, mib), max(self.peak_mib, mib)
        return mib

    def folder_mib(self) -> float:
        mib = 0.0
        for folder, _, names in os.walk(self.data):
            for name in names:
                # The node deletes files meanwhile.
                with contextlib.suppress(FileNotFoundError):
                    mib += os.stat(f"{folder}/{name}").st_blocks * 512 / MIB
        self.step_folder_mib, self.peak_folder_mib = max(self.step_folder_mib, mib), max(self.peak_folder_mib, mib)
        return mib


class Reads:
    """What a process has read from files, cached or not. Frequent samples also catch the threads that end."""

    UNSEEN = "ended between samples"

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.by_thread: dict[int, tuple[str, int]] = {}

    def sample(self) -> None:
        for thread, name, text in disturbances.threads(self.pid, "io"):
            self.by_thread[thread] = (name, field(text, "rchar"))

    def by_name(self) -> Counter[str]:
        total, read = field(pathlib.Path(f"/proc/{self.pid}/io").read_text(), "rchar"), Counter[str]()
        self.sample()
        for name, count in self.by_thread.values():
            read[name] += count
        read[self.UNSEEN] = max(total - read.total(), 0)
        return read


class Copies:
    """Counts the copies that a node's status reports. A copy whose fetched bytes fall has begun again."""

    def __init__(self, node: Node) -> None:
        self.node, self.are_reported = node, False
        self.by_range, self.fetched = Counter[str](), dict[str, int]()

    def sample(self) -> None:
        with contextlib.suppress(OSError):
            status = self.node.status()
            self.are_reported = "running_copies" in status
            for copy in status.get("running_copies", []):
                if copy["node"] == status["node"] and (fetched := copy["fetched_bytes"]):
                    self.by_range[copy["range"]] += fetched < self.fetched.get(copy["range"], fetched + 1)
                    self.fetched[copy["range"]] = fetched


class Rig:
    """Every wait raises Failure if a node has ended, a thread has failed, or time, memory or disk space is used up."""

    def __init__(self, options: argparse.Namespace, folder: pathlib.Path) -> None:
        self.options, self.folder, self.began = options, folder, time.monotonic()
        self.nodes: list[Node] = []
        self.relays: list[disturbances.Relay] = []
        self.commands: list[subprocess.Popen[bytes]] = []
        self.ended, self.failure = threading.Event(), ""

    def start(self, count: int, messages: int, size: int, round_trip: float) -> None:
        """A queue has room for `messages` of `size` bytes, and for those that arrive at a steady rate."""
        ceiling, room = self.options.memory_mib * MIB, max(2 * messages, 10_000_000)
        room_bytes = max(2 * messages * (size + 256), 16 << 30)
        config = CONFIG.format(messages=room, bytes=room_bytes, limit=ceiling // 2)
        keys = subprocess.check_output([self.options.program, "config", "keys"], text=True, timeout=PATIENCE)
        config += f"{CEILING} = {ceiling}\n" if CEILING in keys else ""
        held_by = f"limits.{CEILING}" if CEILING in keys else f"nothing (the program has no limits.{CEILING})"
        self.say(f"in {self.folder}; no cgroup: memory is sampled, and held to {ceiling // MIB} MiB by {held_by}")
        # On 127.0.0.1, any outgoing connection could take the port of a stopped node.
        net, port = f"127.{random.randrange(100, 250)}.{random.randrange(250)}", compare.free_port()
        outer = [f"{net}.{number + (101 if round_trip else 1)}" for number in range(count)]
        seeds = json.dumps([f"{host}:{port}" for host in outer])
        for number in range(count):
            name, host = f"node-{number}", f"{net}.{number + 1}"
            if round_trip:
                self.relays.append(disturbances.Relay((outer[number], port), (host, port), round_trip / 2))
            cluster = CLUSTER.format(name=name, host=host, outer=outer[number], port=port, seeds=seeds)
            self.nodes.append(Node(self.options.program, self.folder / name, config + (cluster if count > 1 else "")))
        self.spawn(self.watch)
        self.require("the nodes to start", lambda: sum(node.has_started() for node in self.nodes) == count)
        self.require("a healthy cluster", self.is_healthy, 0.5)

    def close(self) -> None:
        self.ended.set()
        for command in self.commands:
            command.kill()
            command.wait()
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            shutil.rmtree(node.data, ignore_errors=True)

    def say(self, line: str) -> None:
        clock = time.strftime("%H:%M:%S", time.gmtime())
        print(f"{clock} after {time.monotonic() - self.began:.0f} s: {line}\n", end="", file=sys.stderr, flush=True)

    def spawn(self, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except Exception as error:
                self.failure = repr(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def watch(self) -> None:
        walked_at = 0.0
        while not self.ended.wait(0.1):
            if max(node.sample() for node in self.nodes) > MEMORY_FACTOR_MAX * self.options.memory_mib:
                raise Failure(f"a node takes {MEMORY_FACTOR_MAX} times its memory")
            if time.monotonic() - walked_at > 2:
                walked_at = time.monotonic()
                self.folder_mib()
                if shutil.disk_usage(self.folder).free < FREE_BYTES_MIN:
                    raise Failure("the disk is nearly full")

    def check(self) -> None:
        for node in self.nodes:
            if node.is_up and node.process.poll() is not None:
                raise Failure(f"{node.name} ended with code {node.process.returncode}")
        if time.monotonic() - self.began > 60 * self.options.minutes:
            raise Failure(f"the case has not ended within --minutes {self.options.minutes:g}")
        if self.failure:
            raise Failure(self.failure)

    def until(self, is_done: Callable[[], object], seconds: float, every: float = 0.05) -> bool:
        deadline = time.monotonic() + seconds
        self.check()
        while not is_done():
            if time.monotonic() >= deadline:
                return False
            time.sleep(every)
            self.check()
        return True

    def wait(self, seconds: float) -> None:
        self.until(lambda: False, seconds)

    def require(self, what: str, is_done: Callable[[], object], every: float = 0.05) -> None:
        if not self.until(is_done, self.options.patience, every):
            raise Failure(f"waited {self.options.patience:g} s for {what}")

    def reach(self, what: str, count: Callable[[], int], target: int) -> None:
        """Waits for a count as long as it rises."""
        before = count()
        while not self.until(lambda: count() >= target, 2 * PATIENCE):
            if count() == before:
                raise Failure(f"only {before:,} of {target:,} messages were {what}")
            before = count()

    def command(self, node: Node, *arguments: str, output: int | None = None) -> subprocess.Popen[bytes]:
        with open(self.folder / "commands.log", "a") as log:
            command = [self.options.program, *arguments, "--api", node.api]
            self.commands.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output or log, stderr=log))
        return self.commands[-1]

    def cpu_seconds(self) -> float:
        for node in self.nodes:
            node.sample()
        return sum(sum(node.cpu_by_pid.values()) for node in self.nodes)

    def folder_mib(self) -> float:
        return max(node.folder_mib() for node in self.nodes)

    def is_healthy(self) -> bool:
        """Whether each node is ready, and finds that these very nodes have current replicas of all ranges."""
        try:
            for node in self.nodes:
                node.get("readyz")
            if len(self.nodes) == 1:
                return True
            statuses = [node.status() for node in self.nodes]
            ids = {it["node"] for it in statuses}
            if not all(it["may_fail"] == 1 and it["health"]["state"] == "healthy" for it in statuses):
                return False
            return all(set(it["voters"]) == ids and not it["behind"] for it in self.nodes[0].ranges())
        except OSError:
            return False

    def leader(self) -> Node:
        """The leader of the largest range of sessions."""
        found: list[Node] = []

        def is_found() -> bool:
            with contextlib.suppress(OSError):
                ranges = [it for it in self.nodes[0].ranges() if it["service"] == "inbox"]
                for it in sorted(ranges, key=lambda it: it["bytes"] or 0)[-1:]:
                    found.extend(node for node in self.nodes if node.status()["node"] == it["leader"])
            return bool(found)

        self.require("a leader of the sessions", is_found, 0.5)
        return found[0]
