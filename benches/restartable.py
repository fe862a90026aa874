"""Nodes that can be restarted. Their CPU time includes the processes that ended."""

import csv
import json
import os
import pathlib
import random
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import compare
import testbed
from clients import PATIENCE, Failure

CLUSTER = """
[cluster]
bind = "{address}"
seeds = {seeds}
expect = {nodes}
key = "a key for the nodes on one machine"
"""
# An answer about the cluster costs the nodes CPU time, which is part of the figures.
STATUS_EVERY = 0.5


def write_table(file: pathlib.Path, columns: Sequence[str], rows: Iterable[Sequence[str]]) -> pathlib.Path:
    with open(file, "w", newline="") as table:
        writer = csv.writer(table, lineterminator="\n")
        writer.writerow(columns)
        writer.writerows(rows)
    return file


def read_passwords(file: pathlib.Path) -> Iterator[tuple[str, str]]:
    """The users and passwords in a file as `user import --generate-secrets` writes it."""
    with open(file, newline="") as table:
        rows = csv.reader(table)
        next(rows)
        yield from ((user, password) for user, password in rows)


class Nodes:
    """Starts the nodes of a trial, and keeps `trial.brokers` current. A node has new ports after a restart."""

    def __init__(
        self,
        trial: testbed.Trial,
        config: str,
        environment: dict[str, str],
        patience: float,
        roles: Sequence[str] = (),
        is_dev: bool = False,
    ) -> None:
        """`roles` has the value of `cluster.roles` for each node. With `is_dev`, clients need no user."""
        self.is_dev = is_dev
        self.trial, self.environment, self.patience = trial, environment, patience
        self.all = range(trial.node_count)
        # On 127.0.0.1, any outgoing connection could take the port of a stopped node.
        net, port = f"127.{random.randrange(100, 250)}.{random.randrange(250)}", compare.free_port()
        seeds = [f"{net}.{index + 1}:{port}" for index in self.all]
        clusters = [CLUSTER.format(address=it, seeds=json.dumps(seeds), nodes=len(seeds)) for it in seeds]
        for index, value in enumerate(roles):
            clusters[index] += f"roles = {value}\n"
        self.configs = [config + cluster for cluster in clusters] if len(seeds) > 1 else [config]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # The nodes that a load balancer would use: those that are ready and not drained.
        self.serving: dict[int, compare.Broker] = {}
        # Each wait repeats this call, which can serve clients.
        self.turn: Callable[[], object] = lambda: time.sleep(0.02)
        # The CPU time of the processes that have ended, and of each process until it was ready.
        self.ended_cpu, self.start_cpus = 0.0, list[float]()
        self.start(self.all)
        self.key = self.run("key", "create", "bench", "--role", "admin").strip()
        self.wait_for_copies()

    def until(self, what: str, is_done: Callable[[], object], every: float = 0) -> None:
        deadline = time.monotonic() + self.patience
        while not is_done():
            if time.monotonic() > deadline:
                raise Failure(f"waited {self.patience:g} s for {what}")
            self.pause(every)

    def pause(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.turn()
        while time.monotonic() < end:
            self.turn()
        for index, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"node-{index} ended with code {process.returncode}")

    def own(self, process: subprocess.Popen[bytes]) -> subprocess.Popen[bytes]:
        self.trial.stack.callback(process.wait)
        self.trial.stack.callback(process.kill)
        return process

    def start(self, indexes: Sequence[int]) -> None:
        program, folder = self.trial.program, self.trial.folder
        for index in indexes:
            name, config = f"node-{index}", self.configs[index]
            (folder / f"{name}.ready").unlink(missing_ok=True)
            process = compare.launch_bifrust(program, folder, name, self.is_dev, config, self.environment)
            self.processes[index] = self.own(process)

        def are_ready() -> bool:
            for index in indexes:
                if index not in self.serving and (folder / f"node-{index}.ready").exists():
                    self.start_cpus.append(compare.cpu_seconds(self.processes[index].pid))
                    self.serving[index] = compare.wait_until_ready(self.processes[index], folder, f"node-{index}")
            return all(index in self.serving for index in indexes)

        self.until("the nodes to start", are_ready)
        self.trial.brokers = [self.serving[index] for index in self.all]

    def stop(self, indexes: Sequence[int], how: signal.Signals = signal.SIGTERM) -> None:
        stopping = [self.processes.pop(index) for index in indexes]
        for index, process in zip(indexes, stopping, strict=True):
            self.serving.pop(index, None)
            process.send_signal(how)

        def has_ended(process: subprocess.Popen[bytes]) -> bool:
            if process.returncode is None:
                # `poll` would discard the CPU time.
                pid, status, usage = os.wait4(process.pid, os.WNOHANG)
                if pid:
                    process.returncode = os.waitstatus_to_exitcode(status)
                    self.ended_cpu += usage.ru_utime + usage.ru_stime
            return process.returncode is not None

        self.until("the nodes to stop", lambda: all(map(has_ended, stopping)))

    def restart(self, indexes: Sequence[int]) -> None:
        self.stop(indexes)
        self.start(indexes)
        self.wait_for_copies()

    def restart_in_turn(self) -> None:
        """The steps of docs/operating/cluster.md."""
        for index in self.all:
            del self.serving[index]
            self.run("cluster", "drain", node=index)
            self.restart([index])

    def cpu_seconds(self) -> float:
        return self.ended_cpu + sum(compare.cpu_seconds(it.pid) for it in self.processes.values())

    def run(self, *arguments: str | pathlib.Path, node: int = 0) -> str:
        """The output of a command of the command line."""
        name = " ".join(map(str, arguments[:2]))
        command = [self.trial.program, *arguments, "--api", str(self.trial.node(node).api)]
        output, errors = self.trial.folder / "command.out", self.trial.folder / "command.log"
        with open(output, "w") as stdout, open(errors, "w") as stderr:
            process = self.own(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr))
        self.until(f"`{name}`", lambda: process.poll() is not None)
        if process.returncode:
            raise Failure(f"{name}: {errors.read_text()}")
        return output.read_text()

    def ask(self, node: int, path: str, changes: object = None) -> dict[str, Any]:
        """A GET request to the API, or a PUT if there are changes."""
        request = urllib.request.Request(f"http://{self.trial.node(node).api}/v1/{path}")
        request.add_header("Authorization", f"Bearer {self.key}")
        if changes is not None:
            request.method, request.data = "PUT", json.dumps(changes).encode()
            request.add_header("Content-Type", "application/json")
        with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
            return dict(json.load(answer))

    def wait_for_answers(self, what: str, path: str, is_right: Callable[[dict[str, Any]], object] = bool) -> None:
        """Waits until each node has given the right answer."""
        waiting, began = list(self.all), time.monotonic()

        def have_answered() -> bool:
            try:
                while waiting and is_right(self.ask(waiting[-1], path)):
                    waiting.pop()
            except urllib.error.HTTPError as error:
                # A node that lags may not know the key or the object yet.
                if time.monotonic() - began > PATIENCE:
                    raise Failure(f"GET {path}: {error}: {error.read().decode()}") from error
            return not waiting

        self.until(what, have_answered, STATUS_EVERY)

    def wait_for_copies(self) -> None:
        if len(self.all) > 1:
            self.wait_for_answers("`any node may fail`", "cluster", lambda it: it["may_fail"] == 1)

    def import_users(self, tenant: str, file: pathlib.Path, *options: str | pathlib.Path) -> dict[str, Any]:
        """Returns the report of the import."""
        return dict(json.loads(self.run("user", "import", file, "--tenant", tenant, "-o", "json", *options)))
