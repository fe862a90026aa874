"""The cluster of tenants.py: nodes and tenants like those in docs/tenants-and-security/provider.md."""

import base64
import concurrent.futures
import http.client
import json
import os
import pathlib
import re
import struct
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import compare
import restartable
import testbed
from clients import KEEP_ALIVE, PATIENCE, Client, Failure, Ledger, packet, text

CONFIG = """
[tenants]
must_exist = true
[self_service]
enabled = true
key_file = "{key_file}"
[limits]
max_tenants = 1000000
"""
RULES = {"publish": ["devices/%u/#"], "subscribe": ["devices/%u/#"]}
# The quotas of a plan, for each of its connections.
FACTORS = {
    "Connections": 1,
    "ConnectPerSecond": 0.1,
    "Users": 1,
    "InboundMessagesPerSecond": 1,
    "InboundBytesPerSecond": 1000,
    "TransientFanOutBytesPerSeconds": 10_000,
    "PersistentFanOutBytesPerSeconds": 10_000,
    "SessionMemoryBytes": 50_000,
    "SharedSubscriptions": 1,
    "TransientSubscriptions": 20,
    "PersistentSubscriptions": 20,
    "PersistentSessions": 1,
    "PersistentSessionSpaceBytes": 1_000_000,
    "RetainTopics": 10,
    "RetainMessageSpaceBytes": 100_000,
    "WebhookBytesPerSecond": 1000,
}
RETAINED_BYTES = 200
# The items in one request to `apply`, and the clients that visit at once.
APPLIED_ITEMS, VISITORS = 4000, 1000
# A start or a join with many tenants can take minutes.
NODE_PATIENCE = 900


def name_of(number: int) -> str:
    return f"t{number:06}"


def plan(size: int) -> dict[str, Any]:
    quotas = {f"Total{name}": int(size * factor) for name, factor in FACTORS.items()}
    quotas |= {"TotalApiBytesPerSecond": 200_000 + size * 1000, "TotalKeys": 10}
    quotas |= {"TotalBans": 30 + size, "TotalAuthorities": 1 + size // 200}
    return {"quotas": quotas}


class Visitor(Client):
    """Leaves a session that lasts a day, so that none expires while the writes are measured."""

    def __init__(self, provider: Provider, tenant: str, node: int) -> None:
        self.login = text("absent") + text(f"{tenant}/device") + text(provider.secret)
        super().__init__(provider.trial.loop, provider.serving[node].port, "absent", ["devices/device/down"])

    def prepare(self) -> None:
        flags = struct.pack(">BBHBBI", 5, 0xC0, KEEP_ALIVE, 5, 0x11, 86_400)
        self.unsent = packet(0x10, text("MQTT") + flags + self.login)


class Provider(restartable.Nodes):
    """The tenants are t000000, t000001 and so on. The user `device` of each has the same generated secret."""

    def __init__(self, trial: testbed.Trial, registry_bytes: str = "3GiB", more: str = "") -> None:
        key_file = trial.folder.absolute() / "tenants.key"
        key_file.touch(0o600)
        key_file.write_bytes(base64.b64encode(os.urandom(32)))
        room = f'registry_bytes = "{registry_bytes}"\n'
        super().__init__(trial, CONFIG.format(key_file=key_file) + room + more, {}, NODE_PATIENCE)
        self.turn = trial.loop.turn
        self.tenants = 0
        self.call("PUT", "plans/default", plan(20))
        self.call("PUT", "plans/pro", plan(1000))
        self.call("POST", "tenants", {"name": "first"})
        self.secret = self.call("PUT", "tenants/first/users/device", {**RULES, "generate_secret": True})["secret"]
        self.hash = self.call("GET", "state")["tenants"]["first"]["users"]["device"]["password_hash"]
        self.wait_for_answers("the first tenant", "tenants/first")

    def request(self, method: str, path: str, body: object = None, node: int = 0, key: str = "") -> tuple[int, Any]:
        """The status and the JSON of an answer of the API."""
        link = http.client.HTTPConnection(str(self.serving[node].api), timeout=2 * PATIENCE)
        headers = {"Authorization": f"Bearer {key or self.key}", "Content-Type": "application/json"}
        try:
            link.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
            answer = link.getresponse()
            return answer.status, json.loads(answer.read() or "{}")
        finally:
            link.close()

    def call(self, method: str, path: str, body: object = None, node: int = 0) -> dict[str, Any]:
        """A request that must succeed. It is repeated while the node is busy."""
        deadline = time.monotonic() + PATIENCE
        while (answer := self.request(method, path, body, node))[0] in (429, 503) and time.monotonic() < deadline:
            time.sleep(0.5)
        if answer[0] >= 300:
            raise Failure(f"{method} {path}: {answer}")
        return dict(answer[1])

    def users(self, count: int) -> dict[str, object]:
        """The first is `device`. No client knows the secrets of the others."""
        hashes = [self.hash] + [f"$secret${base64.b64encode(os.urandom(32)).decode()[:-1]}" for _ in range(count - 1)]
        return {f"device{at or ''}": {**RULES, "password_hash": it} for at, it in enumerate(hashes)}

    def tenant(self, number: int, users: int = 3) -> dict[str, object]:
        keys = {"owner": {"role": "admin", "secret_sha256": os.urandom(32).hex()}}
        return {"labels": {"customer": str(number)}, "keys": keys, "users": self.users(users)}

    def apply(self, numbers: range, items: int, tenant: Callable[[int], object]) -> None:
        """Declares tenants with about this many items each, through all nodes at once."""
        size, nodes = APPLIED_ITEMS // items, list(self.serving)

        def apply_share(share: int) -> None:
            for at in range(share * size, len(numbers), len(nodes) * size):
                document = {"tenants": {name_of(it): tenant(it) for it in numbers[at : at + size]}}
                self.call("POST", "state/apply", document, nodes[share])

        with concurrent.futures.ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(apply_share, range(len(nodes))))
        self.catch_up()

    def catch_up(self) -> None:
        """A request that compares a document reads the registry first."""
        for node in self.serving:
            self.call("POST", "state/diff", {}, node)

    def grow(self, total: int) -> None:
        """Adds tenants with a label, three users, a key, a retained message and an absent session."""
        numbers, self.tenants = range(self.tenants, total), total
        self.apply(numbers, 5, self.tenant)
        for at in range(0, len(numbers), VISITORS):
            self.visit(numbers[at : at + VISITORS])

    def visit(self, numbers: range) -> None:
        ledger, loop = Ledger(RETAINED_BYTES, os.urandom), self.trial.loop
        visitors = loop.connect_all(
            len(numbers),
            lambda at: Visitor(self, name_of(numbers[at]), at % len(self.all)),
            VISITORS,
            lambda client: ledger.publish(client, "devices/device/state", retain=True),
            backoff=(0.5, 4),
        )
        loop.until_none(lambda: ledger.unanswered)
        if ledger.acknowledged < len(numbers):
            raise Failure(f"only {ledger.acknowledged} of {len(numbers)} retained messages were stored")
        self.leave(visitors)

    def client(self, tenant: str, node: int, user: str = "device") -> Client:
        port = self.serving[node].port
        return Client(self.trial.loop, port, user, user=f"{tenant}/{user}", password=self.secret)

    def connect(self, tenants: Sequence[str], nodes: Sequence[int]) -> list[Client]:
        """One client for each tenant, on these nodes in turn."""
        return self.trial.loop.connect_all(
            len(tenants), lambda at: self.client(tenants[at], nodes[at % len(nodes)]), 500, backoff=(0.5, 4)
        )

    def spread(self, count: int) -> list[str]:
        """The names of up to `count` tenants, evenly among all."""
        return [name_of(it) for it in range(0, self.tenants, max(self.tenants // count, 1))[:count]]

    def leave(self, clients: Sequence[Client]) -> None:
        for client in clients:
            client.leave()
        self.trial.loop.until_none(lambda: sum(not it.is_closed for it in clients))

    def thread_nanoseconds(self) -> Counter[str]:
        """The CPU time of the running threads of all nodes, by their name without its number."""
        used = Counter[str]()
        for process in self.processes.values():
            for task in pathlib.Path(f"/proc/{process.pid}/task").iterdir():
                try:
                    name, times = (task / "comm").read_text(), (task / "schedstat").read_text()
                except OSError:
                    continue
                used[name.rstrip("-0123456789\n")] += int(times.split()[0])
        return used

    def heap_bytes(self) -> float:
        """The mean of the nodes."""
        return 1024 * sum(self.trial.accounted("status", "RssAnon")) / len(self.trial.brokers)

    def costs(self, seconds: float) -> tuple[float, float]:
        """Waits. Returns the mean percentage of a core that a node used, and the most GB per day that a node wrote."""
        cpu, written, began = self.cpu_seconds(), self.trial.accounted("io", "write_bytes"), time.monotonic()
        self.pause(seconds)
        took, now = time.monotonic() - began, self.trial.accounted("io", "write_bytes")
        most = max(after - before for before, after in zip(written, now, strict=True))
        return 100 * (self.cpu_seconds() - cpu) / took / len(self.all), most / took * 86_400 / 1e9

    def billed_messages(self, node: int) -> Counter[str]:
        billed = Counter[str]()
        for record in map(json.loads, self.run("usage", "export", node=node).splitlines()):
            billed[record["tenant"]] += record["messages_in"]
        return billed

    def leader(self, service: str) -> int:
        """The node that leads the service's last range, which has the newest tenants."""
        ranges = [it for it in self.call("GET", "ranges")["items"] if it["service"] == service]
        for node in self.serving:
            known = self.call("GET", "nodes", node=node)["items"]
            if any(it["is_this_node"] and it["id"] == ranges[-1]["leader"] for it in known):
                return node
        raise Failure(f"the last range of {service} has no leader")

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        del self.serving[node]
        self.ended_cpu += compare.cpu_seconds(process.pid)
        process.kill()
        process.wait()

    def add_nodes(self, count: int) -> None:
        """Starts new nodes at the same time, and waits until all of them serve clients."""
        new = range(len(self.all), len(self.all) + count)
        self.configs += [re.sub(r'(bind = "\d+\.\d+\.\d+)\.1:', rf"\1.{it + 1}:", self.configs[0]) for it in new]
        self.all = range(new.stop)
        self.start(new)
