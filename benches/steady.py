"""What capacity.py and growth.py share: a cluster that can grow, and loads with a fixed rate on all its nodes."""

import argparse
import contextlib
import json
import pathlib
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator

import compare
import nodes
from clients import PATIENCE, Client, Failure, Ledger, Loop

PAYLOAD_BYTES = 256
# Publishers, and as many subscribers, on each node.
CLIENTS_PER_NODE = 50
# Client ids of connects, and topics of retained messages.
NAMES = 10_000
# A range is split after 20 s of too much work, so a shorter pause does not show that the ranges are at rest.
REST_SECONDS = 25


def name(number: int) -> str:
    """Like serial numbers or addresses, the names of a fleet are in no order."""
    return f"{number * 2_654_435_761 % 2**32:08x}"


class Cluster:
    """Nodes with default settings on this machine, and the loop of their clients."""

    def __init__(self, program: pathlib.Path, folder: pathlib.Path, loop: Loop) -> None:
        self.program, self.folder, self.loop = program, folder, loop
        self.processes: list[subprocess.Popen[bytes]] = []
        self.brokers: list[compare.Broker] = []
        self.seed = compare.free_port()

    def add(self, count: int, wait: Callable[[Callable[[], object]], bool]) -> None:
        """Starts more nodes. `wait` serves the clients until a condition holds."""
        names = [f"node-{len(self.processes) + number}" for number in range(count)]
        for node in names:
            port = compare.free_port() if self.processes else self.seed
            config = nodes.CLUSTER.format(port=port, first=self.seed, nodes=3)
            self.processes.append(compare.launch_bifrust(self.program, self.folder, node, more=config))
        wait(lambda: all((self.folder / f"{node}.ready").exists() for node in names))
        for node, process in zip(names, self.processes[-count:], strict=True):
            self.brokers.append(compare.wait_until_ready(process, self.folder, node))

    def command(self, *arguments: str, node: int = 0) -> subprocess.Popen[str]:
        command = [str(self.program), "cluster", *arguments, "--api", str(self.brokers[node].api)]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def status(self) -> compare.Phase:
        return dict(json.loads(self.command("status", "--json").communicate(timeout=PATIENCE)[0]))

    def layout(self) -> list[str]:
        """The leader and the replicas of each range."""
        ranges = nodes.items(self.brokers[0], "ranges")
        return sorted(f"{it['id']} {it['leader']} {it['voters']} {it['learners']}" for it in ranges)

    def cpu_per_second(self, run: Callable[[], object]) -> list[float]:
        """The share of a core that each node uses during `run`."""
        began, before = time.monotonic(), [compare.cpu_seconds(it.process.pid) for it in self.brokers]
        run()
        after = [compare.cpu_seconds(it.process.pid) for it in self.brokers]
        return [(end - start) / (time.monotonic() - began) for start, end in zip(before, after, strict=True)]


@contextlib.contextmanager
def started(program: pathlib.Path, count: int, options: argparse.Namespace) -> Iterator[Cluster]:
    """A cluster that has three copies of its data."""
    compare.BIFRUST = ""
    with tempfile.TemporaryDirectory(dir=options.folder) as folder, contextlib.closing(Loop()) as loop:
        cluster = Cluster(program, pathlib.Path(folder), loop)
        try:
            for more in filter(None, (3, count - 3)):
                cluster.add(more, loop.until)
            deadline = time.monotonic() + PATIENCE
            while cluster.status()["may_fail"] != 1:
                if time.monotonic() > deadline:
                    raise Failure("the cluster has not made three copies")
                time.sleep(0.5)
            yield cluster
        finally:
            for process in cluster.processes:
                process.kill()
                process.wait()


class Load:
    """Operations at a fixed rate. Each one goes to a random client, and so to a random node."""

    def __init__(self, cluster: Cluster, rate: float, clients: int, tenants: int = 1) -> None:
        self.cluster, self.loop, self.rate, self.tenants = cluster, cluster.loop, rate, tenants
        self.random, self.ledger, self.operations = random.Random(1), Ledger(PAYLOAD_BYTES), 0
        self.count = clients
        # The number of a client's node, by the number of the client.
        self.places = [number % len(cluster.brokers) for number in range(clients)]
        self.random.shuffle(self.places)
        self.clients = self.loop.connect_all(clients, self.connect, 100)
        self.paced_at, self.owed = time.monotonic(), 0.0

    def user(self, number: int) -> str:
        return f"tenant-{number % self.tenants}/device"

    def port(self, number: int) -> int:
        return self.cluster.brokers[self.places[number]].port

    def connect(self, number: int) -> Client:
        return Client(self.loop, self.port(number), f"{name(number)}-device", user=self.user(number))

    def operate(self, number: int) -> bool:
        """Starts an operation of a client. Returns false if the client is not ready for one."""
        raise NotImplementedError

    def until(self, is_done: Callable[[], object], seconds: float = PATIENCE) -> bool:
        """Keeps up the load until a condition holds. The load does not make up for pauses of more than 0.1 s."""
        deadline = time.monotonic() + seconds
        while not is_done() and (now := time.monotonic()) < deadline:
            self.owed, self.paced_at = self.owed + min(now - self.paced_at, 0.1) * self.rate, now
            while self.owed >= 1:
                self.owed -= 1
                self.operations += self.operate(self.random.randrange(self.count))
            self.loop.turn(0.001)
        return bool(is_done())

    def run(self, seconds: float) -> None:
        self.until(lambda: False, seconds)

    def last_move(self, seconds: float, rest: float = REST_SECONDS) -> float:
        """Runs until no range has moved for `rest` seconds, at most `seconds`. Returns the time of the last move."""
        began, layout, moved = time.monotonic(), self.cluster.layout(), 0.0
        while time.monotonic() - began < min(seconds, moved + rest):
            self.run(min(seconds, 2))
            before, layout = layout, self.cluster.layout()
            moved = moved if layout == before else time.monotonic() - began
        return moved

    def under_way(self) -> int:
        return self.ledger.under_way()

    def finish(self) -> int:
        """Disconnects the clients. Returns the number of operations that were refused, not answered, or lost."""
        self.loop.until_none(self.under_way, 10)
        failed = self.under_way() + self.ledger.refused
        for client in list(self.loop.clients.values()):
            client.leave()
        self.loop.until(lambda: not self.loop.clients)
        return failed


class Connects(Load):
    """A client connects with a clean start, and disconnects after CONNACK."""

    def __init__(self, cluster: Cluster, rate: float, clients: int) -> None:
        super().__init__(cluster, rate, clients)
        self.opening: list[Client] = []

    def operate(self, number: int) -> bool:
        self.under_way()
        device = f"{name(self.operations % NAMES)}-visitor"
        self.opening.append(Client(self.loop, self.port(number), device, user=self.user(number)))
        return True

    def under_way(self) -> int:
        for client in self.opening:
            if client.is_ready:
                client.leave()
        self.opening = [client for client in self.opening if not client.is_leaving and not client.is_closed]
        return len(self.opening)


class Messages(Load):
    """A client publishes to one subscriber of its tenant. The second half of the clients are the subscribers."""

    def __init__(self, cluster: Cluster, rate: float, clients: int, is_persistent: bool, tenants: int = 1) -> None:
        self.is_persistent, self.pairs = is_persistent, clients
        super().__init__(cluster, rate, 2 * clients, tenants)

    def user(self, number: int) -> str:
        return super().user(number % self.pairs)

    def topic(self, number: int) -> str:
        return f"{name(number % self.pairs)}/{'stored' if self.is_persistent else 'live'}"

    def connect(self, number: int) -> Client:
        if number < self.pairs:
            return super().connect(number)
        topic, user = self.topic(number), self.user(number)
        return Client(self.loop, self.port(number), topic, [topic], self.ledger.take, user, self.is_persistent)

    def operate(self, number: int) -> bool:
        client = self.clients[number % self.pairs]
        if is_ready := client.is_ready and not client.is_leaving:
            self.ledger.publish(client, self.topic(number))
        return is_ready


class Retained(Load):
    """A client replaces the retained message of a topic."""

    def operate(self, number: int) -> bool:
        self.ledger.publish(self.clients[number], f"{name(self.random.randrange(NAMES))}/state", retain=True)
        return True

    def under_way(self) -> int:
        return self.ledger.unanswered


class Subscribes(Load):
    """A client with a transient session subscribes to one new filter."""

    def operate(self, number: int) -> bool:
        if is_ready := self.clients[number].is_ready:
            self.clients[number].subscribe([f"{name(self.operations)}/commands"])
        return is_ready

    def under_way(self) -> int:
        return sum(not client.is_ready for client in self.clients)
