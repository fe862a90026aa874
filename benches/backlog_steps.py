"""The steps that the cases of backlog.py consist of, with their figures and goals."""

import contextlib
import shutil
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator

import goals
from clients import Failure
from rig import Copies, Node, Reads, Rig
from streams import Flow, Neighbour, Stream
from testbed import MIB

PUBLISHERS = 8
GROUP = "$oshare/workers/backlog"
# These threads read tables to compact them, whatever a start does.
COMPACTION_THREADS = ("fjall:worker", "storage-")
# A smaller copy may end before the status reports it.
REPORTED_COPY_BYTES = 500e6


def listed(values: Iterable[float]) -> str:
    return " / ".join(f"{value:,.0f}" for value in values)


class Steps:
    """One tenant with a backlog, and a second tenant on each node."""

    def __init__(self, rig: Rig, results: goals.Results) -> None:
        self.rig, self.results, self.options = rig, results, rig.options
        self.neighbours: list[Neighbour] = []
        self.flows: list[Flow] = []
        self.longest_wait = 0.0
        # The most messages that were queued, and that arrived while one replica was missing.
        self.most_queued = self.most_held = 0

    def size(self, full: float, short: float) -> float:
        return short if self.options.short else full

    def start(self, count: int, messages: int, size: int, round_trip: float = 0) -> None:
        # A row has about 60 bytes beside its payload. Compactions and logs need room too.
        needed, free = 1.5 * count * messages * (size + 60) + 1.5e9, shutil.disk_usage(self.rig.folder).free
        if free < needed:
            raise Failure(f"the case needs {needed / 1e9:.1f} GB, and {free / 1e9:.1f} are free; use --folder")
        self.rig.start(count, messages, size, round_trip)
        # Messages take their longest way: neither client is on the leader's node.
        nodes = list(self.rig.nodes)
        if count > 1:
            nodes.insert(1, nodes.pop(nodes.index(self.rig.leader())))
        streams = [Stream("busy", "backlog", size, index) for index in range(PUBLISHERS)]
        if self.options.group:
            self.run(nodes[0], "tenant", "create", "busy")
            limits = "--max-messages=2000000000", "--max-bytes=1TB"
            self.run(nodes[0], "group", "declare", GROUP, "--tenant=busy", *limits)
        self.flow = Flow(self.rig, streams, nodes, GROUP if self.options.group else "")
        self.publishers, self.consumer, self.flows = self.flow.publishers, self.flow.consumer, [self.flow]
        self.rig.spawn(self.report_progress)

    def add_second_tenant(self) -> None:
        self.neighbours = [Neighbour(self.rig, node) for node in self.rig.nodes]

    def report_progress(self) -> None:
        while not self.rig.ended.wait(60):
            memory, folders = (listed(map(figure, self.rig.nodes)) for figure in (Node.sample, Node.folder_mib))
            self.rig.say(f"{self.flow.queued():,} messages are queued; memory {memory} MiB; folders {folders} MiB")

    def take_wait(self) -> float:
        """The second tenant's longest wait since the last call."""
        wait = 0.0
        for neighbour in self.neighbours:
            wait, neighbour.longest_wait = max(wait, neighbour.longest_wait), 0.0
        self.longest_wait = max(self.longest_wait, wait)
        return wait

    @contextlib.contextmanager
    def step(self, name: str, is_row: bool = True) -> Iterator[None]:
        rig = self.rig
        for node in rig.nodes:
            node.step_mib = node.step_folder_mib = 0
        began, cpu, stored = time.monotonic(), rig.cpu_seconds(), self.publishers.acknowledged
        yield
        seconds, cpu = time.monotonic() - began, rig.cpu_seconds() - cpu
        self.most_queued = max(self.most_queued, self.flow.queued())
        rig.folder_mib()
        rate = (self.publishers.acknowledged - stored) / seconds
        memory, folders = listed(it.step_mib for it in rig.nodes), listed(it.step_folder_mib for it in rig.nodes)
        line = f"{seconds:.1f} s, {cpu:.1f} CPU-s, {rate:,.0f} stored/s; peak memory {memory}, folders {folders} MiB"
        rig.say(f"{name}: {line}" + (f"; second tenant {self.take_wait():.1f} s" if self.neighbours else ""))
        if is_row:
            self.results.note(name, seconds, "s")

    def expect(self, name: str, is_met: bool) -> None:
        self.results.judge(name, "yes" if is_met else "no", "yes", is_met)

    def store(self, count: int) -> None:
        self.publishers.offer(count)
        self.rig.reach("acknowledged", lambda: self.publishers.acknowledged, self.publishers.due())

    def collect(self, count: int) -> float:
        """Returns the cost of a late message relative to an early one. Medians even out single compactions."""
        costs, began = [], time.monotonic()
        for tenth in range(10):
            # Not earlier, because nodes slow a busy tenant down while another one is active.
            if tenth == 9:
                self.add_second_tenant()
            part, cpu = (count + tenth) // 10, self.rig.cpu_seconds()
            with self.step(f"collecting, tenth {tenth + 1}", is_row=False):
                self.store(part)
            costs.append(1e6 * (self.rig.cpu_seconds() - cpu) / max(part, 1))
        self.results.note(f"collecting {count:,} messages", time.monotonic() - began, "s")
        self.results.row("CPU time of a message in each tenth", f"{listed(costs)} us", "", "")
        return statistics.median(costs[-3:]) / statistics.median(costs[:3])

    @contextlib.contextmanager
    def steady(self, rate: float) -> Iterator[None]:
        """The steps inside prove nothing if the nodes have not stored the load."""
        self.publishers.offer(rate=rate)
        first = self.publishers.due()
        yield
        due = self.publishers.due()
        self.rig.until(lambda: self.publishers.acknowledged >= due, 0.5)
        share = min((self.publishers.acknowledged - first) / max(due - first, 1), 1)
        self.results.add_least(f"stored meanwhile, of {rate:,.0f} messages a second", 100 * share, "%", 90)

    def run(self, node: Node, *arguments: str, output: int | None = None) -> None:
        command = self.rig.command(node, *arguments, output=output)
        self.await_success(f"bifrust {' '.join(arguments)}", command)

    def await_success(self, name: str, process: subprocess.Popen[bytes]) -> None:
        if not self.rig.until(lambda: process.poll() is not None, self.options.patience):
            process.kill()
            process.wait()
            self.results.add_failure(f"{name} has not ended within --patience {self.options.patience:g}")
        elif code := process.returncode:
            self.results.add_failure(f"{name} ended with code {code}")

    def store_during_backup(self, count: int) -> None:
        """Compares the peak memory with that of the step before, which must have had the same load."""
        rig, received = self.rig, 0
        before = [node.step_mib for node in rig.nodes]
        backup = rig.command(rig.nodes[0], "backup", "--to", "-", "--rate", "1", output=subprocess.PIPE)

        def discard() -> None:
            nonlocal received
            while backup.stdout and (data := backup.stdout.read(1 << 16)):
                received += len(data)

        rig.spawn(discard)
        rig.require("the backup to begin", lambda: received or backup.poll() is not None)
        with self.step(f"storing {count * self.publishers.size / 1e6:,.0f} MB during a backup"):
            self.store(count)
        self.expect("the backup ran all that time", backup.poll() is None)
        backup.kill()
        growth = max(node.step_mib - then for node, then in zip(rig.nodes, before, strict=True))
        self.results.add("more memory during the backup", growth, "MiB", 100)

    def stop(self, node: Node) -> None:
        node.is_up = False
        if len(self.rig.nodes) > 1:
            self.run(node, "cluster", "drain")
        node.process.terminate()
        self.await_success(node.name, node.process)

    def await_start(self, node: Node) -> None:
        self.rig.require(f"{node.name} to start", node.has_started)
        self.rig.say(f"{node.name} accepts clients")

    def await_health(self) -> None:
        if not self.rig.until(self.rig.is_healthy, self.options.patience, self.size(2, 0.5)):
            self.results.add_failure(f"the cluster is not healthy within --patience {self.options.patience:g}")
            self.run(self.rig.nodes[0], "cluster", "status")

    @contextlib.contextmanager
    def sampling(self, sample: Callable[[], None], every: float) -> Iterator[None]:
        ended = threading.Event()

        def repeat() -> None:
            sample()
            while not ended.wait(every):
                sample()

        thread = self.rig.spawn(repeat)
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def restart(self, node: Node) -> None:
        with self.step(f"restart of {node.name}"):
            self.stop(node)
            journals = sum(file.stat().st_blocks * 512 for file in node.data.rglob("*.jnl"))
            node.launch()
            reads = Reads(node.process.pid)
            with self.sampling(reads.sample, 0.1):
                self.await_start(node)
                self.await_health()
                self.rig.reach("acknowledged", lambda: self.publishers.acknowledged, self.publishers.acknowledged + 1)
                # The census of the stored data runs in the background.
                self.rig.wait(self.size(3, 0))
        read = reads.by_name()
        threads = ", ".join(f"{name} {count / 1e6:.1f}" for name, count in read.most_common(6))
        self.rig.say(f"{node.name} had {journals / 1e6:.1f} MB of journals; MB read by its threads: {threads}")
        rest = sum(count for name, count in read.items() if not name.startswith(COMPACTION_THREADS))
        # A start reads the journals twice: to find a torn end, and to replay them.
        rest -= min(2 * journals, read["start"] + read[Reads.UNSEEN])
        self.results.add(f"read by the start of {node.name}, without journals and compactions", rest / 1e6, "MB", 10)

    @contextlib.contextmanager
    def without_leader(self, name: str, copies: int) -> Iterator[Node]:
        """The caller stops the node that leads the backlog's range. The node then starts again and catches up."""
        node, first = self.rig.leader(), self.publishers.acknowledged
        self.rig.say(f"{name}: {node.name}")
        yield node
        seen = Copies(node)
        with self.step(f"{name}: until the cluster is healthy"):
            node.launch()
            self.await_start(node)
            with self.sampling(seen.sample, 1):
                self.await_health()
        self.most_held = max(self.most_held, self.publishers.acknowledged - first)
        count = max(seen.by_range.values(), default=0)
        least = copies if self.flow.queued() * self.publishers.size > REPORTED_COPY_BYTES else 0
        found = f"{count} of {max(seen.fetched.values(), default=0) / 1e6:,.0f} MB"
        is_met = seen.are_reported and least <= count <= copies
        self.results.judge(f"{name}: copies", found if seen.are_reported else "not reported", str(copies), is_met)

    def stop_for(self, seconds: float) -> None:
        with self.without_leader(f"a stop of {seconds:g} s", copies=0) as node, self.step("stopped", is_row=False):
            self.stop(node)
            self.rig.wait(seconds)

    def replace(self) -> None:
        with self.without_leader("an empty node", copies=1) as node:
            node.kill()
            shutil.rmtree(node.data)

    def deliver(self) -> None:
        """The publishers go on until the consumer has the backlog."""
        backlog, self.consumer.is_absent = self.publishers.acknowledged, False
        with self.step(f"delivering {self.flow.queued():,} messages"):
            self.rig.reach("delivered", self.flow.finished, backlog)
            self.publishers.finish()
            for flow in self.flow, *self.neighbours:
                self.rig.reach("delivered", flow.finished, flow.publishers.due())
        self.results.note("arrived", self.consumer.arrived(), "messages")

    def judge_folders(self, when: str) -> None:
        stored, held = (count * self.publishers.size / MIB for count in (self.most_queued, self.most_held))
        name = f"largest folder {when}, for {stored:,.0f} MiB of payloads and {held:,.0f} MiB of held log"
        self.results.add(name, max(node.peak_folder_mib for node in self.rig.nodes), "MiB", round(2 * stored + held))

    def judge_space(self) -> None:
        with self.step("wait after the delivery"):
            self.rig.until(lambda: self.rig.folder_mib() < 300, self.size(180, 0), 1)
        self.results.add("largest folder after that wait", self.rig.folder_mib(), "MiB", 300)

    def conclude(self, judges_wait: bool) -> None:
        """The figures of the whole case, also of one that could not be finished."""
        if not self.flows:
            return
        results, flows = self.results, [*self.flows, *self.neighbours]
        results.add_lost("skipped, out of order, damaged or doubled", sum(it.faults() for it in flows))
        results.note("repeated after a reconnect", sum(it.consumer.repeated for it in flows), "messages")
        for name, group in ("first", self.flows), ("second", self.neighbours):
            results.add(f"{name} tenant: closed by a running node", sum(it.disconnects() for it in group), "clients", 0)
        self.take_wait()
        if judges_wait:
            results.add("second tenant: longest wait", self.longest_wait, "s", 5)
        elif self.neighbours:
            results.note("second tenant: longest wait", self.longest_wait, "s")
        results.add("most memory of a node", max(it.peak_mib for it in self.rig.nodes), "MiB", self.options.memory_mib)
        results.note("CPU time of the nodes", self.rig.cpu_seconds(), "s")
