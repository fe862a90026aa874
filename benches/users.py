#!/usr/bin/env python3
"""What does a tenant with a million users cost, and do the costs grow faster than its users?

For each number of users, three new nodes get a tenant with that quota TotalUsers. Then:

    import    `bifrust user import --generate-secrets` adds the users, with a role
    restart   one node is stopped and started
    logins    all users log in with clean sessions, 10,000 at a time, on all nodes; then the connections are reset
    change    single users get a new rule, one after the other; the CPU time of the idle nodes is measured in between
    export    the users are exported with their hashes, and a dry run of importing that file finds them unchanged

A second tenant logs in every 100 ms during the import and the logins. Memory is resident memory, and only its peaks
include mapped files. A user's share is the growth since the node had no users. With --against, another program imports
users and restarts a node, so that the memory can be compared. A program that cannot generate secrets imports salted
SHA-256 hashes.

The exit code is 1 if a login fails, if the export differs, or if the time or memory for each user grows by more than a
quarter from one number of users to the next. Other goals are only marked as missed.

    cargo build --profile measure -p bifrust && benches/users.py
    benches/users.py --users 100000 --only restart --against OTHER/bifrust
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import itertools
import pathlib
import resource
import select
import socket
import statistics
import struct
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator

import command_line
import compare
import goals
import restartable
import testbed
from clients import PATIENCE, Failure, packet, percentile_ms, text, variable

PHASES = ("restart", "logins", "change", "export")
TENANT, OTHER, ROLE = "fleet", "other", "devices"
GROWTH_MAX, MEMORY_RATIO_MAX, OTHER_WAIT_MS = 1.25, 0.5, 200
OTHER_EVERY = 0.1
# The most logins of the second tenant that wait at a time. Open files for them are among the spare ones.
OTHER_AT_ONCE, SPARE_FILES = 100, 200
# One source address has too few ports for a large --at-once.
SOURCES = [(f"127.0.0.{number}", 0) for number in range(2, 18)]
# Lets `connect` choose the port, which is faster than `bind`. Python has a name for it from version 3.12 on.
IP_BIND_ADDRESS_NO_PORT = 24
# Closing with this option sends RST, which frees the port at once.
RESET = struct.pack("ii", 1, 0)
# MQTT 5 with a user name and a password, a clean session, no keep-alive and no properties.
CONNECT = text("MQTT") + b"\5\xc2\0\0\0"
AFTER_IMPORT, AFTER_RESTART = "import: memory of a user on a node", "restart: memory of a user on that node"
CHANGE_TIME, CHANGE_CPU = "change: time, median", "change: CPU time of all nodes above idle"
IDLE_CPU = "idle: CPU time of all nodes in a second"
# Longer than the interval in which nodes ask the registry for changes, so that each node takes each change by itself.
CHANGE_PAUSE = 0.3


def connect_packet(tenant: str, user: str, password: str) -> bytes:
    # Logins of the second tenant can overlap, and would take over each other's session, so the broker assigns the ids.
    client_id = "" if tenant == OTHER else user
    return packet(0x10, CONNECT + text(client_id) + text(f"{tenant}/{user}") + text(password))


def refusal(answer: bytes) -> str | None:
    """Why a login has failed, from the first read of its connection."""
    try:
        code = answer[variable(answer, 1)[1] + 1]
    except IndexError:
        return "closed"
    if answer[0] != 0x20:
        return f"unexpected packet {answer[0]:#x}"
    return f"CONNACK {code:#x}" if code else None


def log_in(port: int, login: bytes) -> str | None:
    """Returns the reason if the login fails."""
    try:
        with socket.create_connection(("127.0.0.1", port), PATIENCE) as link:
            link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            link.sendall(login)
            return refusal(link.recv(1024))
    except OSError as error:
        return type(error).__name__


class Wave:
    """Logins whose connections stay open until all of them have an answer."""

    def __init__(self, failures: Counter[str]) -> None:
        self.failures, self.poller = failures, select.epoll()
        self.links: dict[int, socket.socket] = {}
        self.unsent: dict[int, bytes] = {}
        self.unanswered = 0

    def open(self, number: int, port: int, login: bytes) -> None:
        link = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        descriptor = link.fileno()
        self.links[descriptor] = link
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        link.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        link.bind(SOURCES[number % len(SOURCES)])
        link.connect_ex(("127.0.0.1", port))
        # On loopback, the connection is established by now, unless the node's backlog is full.
        try:
            link.send(login)
            self.poller.register(descriptor, select.EPOLLIN | select.EPOLLONESHOT)
        except BlockingIOError:
            self.unsent[descriptor] = login
            self.poller.register(descriptor, select.EPOLLOUT | select.EPOLLONESHOT)
        self.unanswered += 1

    def serve(self, descriptor: int) -> None:
        try:
            if login := self.unsent.pop(descriptor, None):
                self.links[descriptor].send(login)
                self.poller.modify(descriptor, select.EPOLLIN | select.EPOLLONESHOT)
                return
            reason = refusal(self.links[descriptor].recv(1024))
        except OSError as error:
            reason = type(error).__name__
        self.unanswered -= 1
        if reason:
            self.failures[reason] += 1

    def wait(self) -> None:
        while self.unanswered:
            events = self.poller.poll(PATIENCE, len(self.links))
            if not events:
                raise Failure(f"{self.unanswered:,} logins got no answer for {PATIENCE} s")
            for descriptor, _ in events:
                self.serve(descriptor)
            # Answers gather meanwhile, so that the nodes need not wake this thread for each one.
            time.sleep(0.002)

    def close(self) -> None:
        self.poller.close()
        for link in self.links.values():
            link.close()


@dataclasses.dataclass
class Users:
    """The files and options for the import of a tenant's users."""

    tenant: str
    file: pathlib.Path
    options: list[str | pathlib.Path]
    # The import writes the generated secrets to this file.
    passwords: pathlib.Path

    @staticmethod
    def name(number: int) -> str:
        """Names have the same length for each number of users and, like serial numbers, come in no order."""
        return f"device-{number * 2654435761 % (1 << 32):08x}"

    @classmethod
    def write(cls, trial: testbed.Trial, tenant: str, count: int) -> Users:
        file, passwords = trial.folder / f"{tenant}.csv", trial.folder / f"{tenant}-passwords.csv"
        names = map(cls.name, range(count))
        restartable.write_table(file, ["user_id", "roles"], ((it, ROLE) for it in names))
        return cls(tenant, file, ["--generate-secrets", passwords], passwords)

    def logins(self) -> Iterator[bytes]:
        return (connect_packet(self.tenant, *it) for it in restartable.read_passwords(self.passwords))


@dataclasses.dataclass
class Figures:
    """What is compared between runs, by the names of the rows."""

    per_user: dict[str, float] = dataclasses.field(default_factory=dict)
    per_change: dict[str, float] = dataclasses.field(default_factory=dict)


class Run:
    """One program with one number of users."""

    def __init__(self, trial: testbed.Trial, count: int, figures: Figures) -> None:
        self.trial, self.count, self.figures, self.note = trial, count, figures, trial.results.note
        self.nodes = restartable.Nodes(trial, "", {}, trial.options.patience)
        rules = ["--publish", "devices/%u/up", "--subscribe", "devices/%u/down/#"]
        for tenant in TENANT, OTHER:
            self.nodes.run("tenant", "create", tenant, f"--quota=TotalUsers={count if tenant == TENANT else 1}")
            self.nodes.run("role", "set", ROLE, "--tenant", tenant, *rules)
        self.users, other = Users.write(trial, TENANT, count), Users.write(trial, OTHER, 1)
        self.store(other, 1)
        (self.other_login,) = other.logins()
        for broker in trial.brokers:
            self.wait_for_login(broker, self.other_login)
        self.empty = self.memory()

    def store(self, users: Users, count: int) -> None:
        """Imports the users, and waits until each node has the last one."""
        added = self.nodes.import_users(users.tenant, users.file, *users.options)["added"]
        if added != count:
            raise Failure(f"the import has added {added:,} of {count:,} users")
        self.nodes.wait_for_answers("the last user", f"tenants/{users.tenant}/users/{Users.name(count - 1)}")

    def wait_for_login(self, broker: compare.Broker, login: bytes) -> None:
        self.nodes.until(f"a login on {broker.name}", lambda: not log_in(broker.port, login), 0.1)

    def memory(self) -> list[int]:
        """The bytes of each node, after a pause in which its allocator can return what is unused."""
        self.nodes.pause(self.trial.options.settle)
        return [1024 * kib for kib in self.trial.accounted("status", "RssAnon")]

    def per_user(self, name: str, value: float, unit: str) -> None:
        self.figures.per_user[name] = value
        self.note(name, value, unit)

    @contextlib.contextmanager
    def costs(self, name: str, count: int) -> Iterator[None]:
        began, cpu = time.monotonic(), self.nodes.cpu_seconds()
        yield
        seconds, cpu = time.monotonic() - began, self.nodes.cpu_seconds() - cpu
        self.note(f"{name}: time", seconds, "s")
        self.note(f"{name}: CPU time of all nodes", cpu, "s")
        self.per_user(f"{name}: time of a user", 1e6 * seconds / count, "us")
        self.per_user(f"{name}: CPU time of a user on a node", 1e6 * cpu / count / len(self.nodes.all), "us")

    @contextlib.contextmanager
    def other_tenant(self, name: str) -> Iterator[None]:
        """A login begins on time also if earlier ones wait, so that a stall weighs as much as it lasts."""
        has_ended = threading.Event()

        def timed(port: int, began: float) -> tuple[str | None, float]:
            return log_in(port, self.other_login), time.monotonic() - began

        def repeat() -> list[concurrent.futures.Future[tuple[str | None, float]]]:
            logins = [pool.submit(timed, self.trial.port(0), time.monotonic())]
            while not has_ended.wait(OTHER_EVERY):
                logins.append(pool.submit(timed, self.trial.port(len(logins)), time.monotonic()))
            return logins

        with concurrent.futures.ThreadPoolExecutor(1 + OTHER_AT_ONCE) as pool:
            repeating = pool.submit(repeat)
            try:
                yield
            finally:
                has_ended.set()
            reasons, waits = zip(*(it.result() for it in repeating.result()), strict=True)
        self.trial.loop.disconnects.update(f"{reason} for the second tenant" for reason in reasons if reason)
        self.note(f"{name}: logins of the second tenant", len(waits), "logins")
        for label, percent in ("99th percentile", 99), ("longest", 100):
            wait = percentile_ms(waits, percent)
            self.trial.results.add(f"{name}: wait of the second tenant, {label}", wait, "ms", OTHER_WAIT_MS)

    def import_all(self) -> None:
        kind = "generated secrets" if "--generate-secrets" in self.users.options else "SHA-256 hashes, not secrets"
        self.trial.results.row("passwords", kind, "", "")
        self.note("without users: memory of the largest node", max(self.empty) / testbed.MIB, "MiB")
        with self.other_tenant("import"), self.costs("import", self.count):
            self.store(self.users, self.count)
        memory = self.memory()
        shares = [(now - empty) / self.count for now, empty in zip(memory, self.empty, strict=True)]
        self.per_user(AFTER_IMPORT, statistics.mean(shares), "bytes")
        self.note("import: memory of a user on the node that read the file", shares[0], "bytes")
        self.note("import: memory of the largest node", max(memory) / testbed.MIB, "MiB")
        self.note("import: memory of the largest node, at its most", self.trial.resident_mib("VmHWM"), "MiB")

    def restart(self) -> None:
        last = self.nodes.all[-1]
        self.nodes.stop([last])
        began = time.monotonic()
        self.nodes.start([last])
        seconds, cpu = time.monotonic() - began, self.nodes.start_cpus[-1]
        self.note("restart: until the node is ready", seconds, "s")
        self.note("restart: CPU time of the node until then", cpu, "s")
        self.per_user("restart: time of a user", 1e6 * seconds / self.count, "us")
        self.per_user("restart: CPU time of a user on that node", 1e6 * cpu / self.count, "us")
        # A node that is ready must know its users.
        if reason := log_in(self.trial.port(last), next(self.users.logins())):
            self.trial.loop.disconnects[f"{reason} after the restart"] += 1
        self.nodes.wait_for_copies()
        memory = self.memory()[last]
        self.per_user(AFTER_RESTART, (memory - self.empty[last]) / self.count, "bytes")
        self.note("restart: memory of that node", memory / testbed.MIB, "MiB")

    def logins(self) -> None:
        options, ports = self.trial.options, [it.port for it in self.trial.brokers]
        count, done, own_cpu = min(self.count, options.logins or self.count), 0, time.process_time()
        logins = itertools.islice(self.users.logins(), count)
        with self.other_tenant("logins"), self.costs("logins", count):
            while packets := list(itertools.islice(logins, options.at_once)):
                with contextlib.closing(Wave(self.trial.loop.disconnects)) as wave:
                    for number, login in enumerate(packets, done):
                        wave.open(number, ports[number % len(ports)], login)
                    wave.wait()
                done += len(packets)
        if done != count:
            raise Failure(f"the import has written the passwords of {done:,} users, not of {count:,}")
        self.note("logins: users that tried", done, "users")
        self.note("logins: CPU time of the clients", time.process_time() - own_cpu, "s")
        self.note("logins: memory of the largest node afterwards", max(self.memory()) / testbed.MIB, "MiB")

    def cpu_and_time(self) -> tuple[float, float]:
        return self.nodes.cpu_seconds(), time.monotonic()

    def change(self) -> None:
        """Idle nodes use more CPU time than a change does, so the two are compared separately."""
        count, waits = self.trial.options.changes, []
        busy_cpu = busy_seconds = idle_cpu = idle_seconds = 0.0
        for number in range(count):
            user = Users.name(number * self.count // count)
            cpu, began = self.cpu_and_time()
            self.nodes.ask(number, f"tenants/{TENANT}/users/{user}", {"publish": [f"alarms/{number}"]})
            waits.append(time.monotonic() - began)
            self.nodes.pause(CHANGE_PAUSE)
            cpu_then, changed = self.cpu_and_time()
            self.nodes.pause(CHANGE_PAUSE)
            cpu_now, now = self.cpu_and_time()
            busy_cpu, busy_seconds = busy_cpu + cpu_then - cpu, busy_seconds + changed - began
            idle_cpu, idle_seconds = idle_cpu + cpu_now - cpu_then, idle_seconds + now - changed
        idle = idle_cpu / idle_seconds
        self.figures.per_change = {
            CHANGE_TIME: percentile_ms(waits, 50),
            CHANGE_CPU: 1000 * (busy_cpu - idle * busy_seconds) / count,
            IDLE_CPU: 1000 * idle,
        }
        for name, value in self.figures.per_change.items():
            self.note(name, value, "ms")
        self.note("change: time, longest", percentile_ms(waits, 100), "ms")

    def export(self) -> None:
        file = self.trial.folder / "export.csv"
        with self.costs("export", self.count):
            self.nodes.run("user", "export", file, "--tenant", TENANT, "--with-hashes")
        self.note("export: size of the file", file.stat().st_size / testbed.MIB, "MiB")
        with self.costs("dry run", self.count):
            report = self.nodes.import_users(TENANT, file, "--dry-run")
        self.trial.results.add_lost("dry run: missing or changed", self.count - report["unchanged"], "users")
        self.note("dry run: memory of the largest node, at its most", self.trial.resident_mib("VmHWM"), "MiB")


def measure(count: int, phases: list[str], figures: Figures, trial: testbed.Trial) -> None:
    run = Run(trial, count, figures)
    run.import_all()
    for name, phase in zip(PHASES, (run.restart, run.logins, run.change, run.export), strict=True):
        if name in phases:
            phase()


def add_ratios(results: goals.Results, of: dict[str, float], to: dict[str, float], most: float) -> None:
    for name in (name for name in of if name in to):
        if to[name] > 0:
            results.add(name, of[name] / to[name], "times", most)
        else:
            results.row(name, "too few users for a ratio", "", "")


def parse() -> argparse.Namespace:
    def counts(given: str) -> list[int]:
        return sorted({command_line.positive(it) for it in given.split(",")})

    parser, positive, default = command_line.parser(__doc__), command_line.positive, "default: %(default)s"
    parser.add_argument("--users", default="100000,1000000", type=counts, help=f"comma-separated; {default}")
    command_line.add_only(parser, PHASES, "the phases after the import")
    parser.add_argument("--at-once", default=10_000, type=positive, help=f"logins at a time; {default}")
    parser.add_argument("--logins", type=positive, help="the most users that log in; default: all")
    parser.add_argument("--changes", default=100, type=positive, help=f"changes of single users; {default}")
    parser.add_argument("--settle", default=15.0, type=float, help=f"seconds before memory is read; {default}")
    parser.add_argument("--patience", default=1800.0, type=float, help=f"the most seconds for one step; {default}")
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust to compare memory with")
    parser.add_argument("--against-users", default=100_000, type=positive, help=f"users of that build; {default}")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    short = {"users": "100,200", "at_once": 60, "changes": 3, "settle": 0.0, "patience": 120.0, "against_users": 100}
    options = command_line.parse(parser, **short)
    if options.at_once > (room := resource.getrlimit(resource.RLIMIT_NOFILE)[1] - SPARE_FILES):
        parser.error(f"the limit of open files allows {room} logins at a time; lower --at-once, or raise `ulimit -Hn`")
    return options


def main() -> None:
    options = parse()
    results, before = testbed.prepare(options)
    growth = goals.Results(options)
    growth.rows = results.rows

    def run(program: pathlib.Path, count: int, phases: list[str], rows: goals.Results) -> Figures:
        figures = Figures()
        testbed.run_load(testbed.Load(functools.partial(measure, count, phases, figures)), options, program, 3, rows)
        return figures

    sizes = {}
    for count in options.users:
        results.prefix = f"{count:,} users: "
        sizes[count] = run(options.program, count, options.only, results)
    for smaller, larger in itertools.pairwise(sizes):
        results.prefix = growth.prefix = f"{larger:,} to {smaller:,} users: "
        add_ratios(growth, sizes[larger].per_user, sizes[smaller].per_user, GROWTH_MAX)
        add_ratios(results, sizes[larger].per_change, sizes[smaller].per_change, GROWTH_MAX)
    if options.against:
        before.prefix = f"before: {options.against_users:,} users: "
        old = run(options.against, options.against_users, [it for it in options.only if it == "restart"], before)
        memory = {name: value for name, value in old.per_user.items() if name in (AFTER_IMPORT, AFTER_RESTART)}
        for count, figures in sizes.items():
            results.prefix = f"{count:,} users to before: "
            add_ratios(results, figures.per_user, memory, MEMORY_RATIO_MAX)
    results.print()
    sys.exit(results.failed or growth.failed)


if __name__ == "__main__":
    main()
