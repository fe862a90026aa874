#!/usr/bin/env python3
"""Are the nodes even after a rolling restart and `bifrust cluster rebalance` behind HAProxy, and is no message lost?

Sets up three nodes with `bifrust init` behind deploy/haproxy/haproxy.cfg, as docs/operating/load-balancer.md says, on
loopback addresses. Devices with persistent sessions connect with TLS, send each other QoS 1 messages all the time, and
reconnect half a second after their connection has ended. The script restarts one node after the other as
docs/operating/cluster.md says, and rebalances the clients. It ends with exit code 1 if the nodes then differ by more
than 10 %, or if an acknowledged message is lost. It needs haproxy.

    cargo build --profile measure -p bifrust && benches/rebalance.py
"""

import contextlib
import json
import os
import pathlib
import random
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import command_line
import goals
import peers
from clients import PASSWORD, PATIENCE, Client, Failure, Ledger, Loop

HAPROXY_CONFIG = command_line.ROOT / "deploy/haproxy/haproxy.cfg"
# What /etc/haproxy/haproxy.cfg has before that file. Only changes of a node's state reach the log.
HAPROXY_GLOBAL = "global\n    log stdout format raw local0 notice\n    maxconn {}\n"
TLS_PORT, API_PORT = 8883, 8091
USER = "device"
MESSAGES_PER_SECOND = 50
RECONNECT_SECONDS = 0.5
# The first logins hash a password, and devices that were refused try again.
CONNECTS_AT_ONCE = 20
DIFFERENCE_PERCENT_MAX = 10


class Site:
    """The nodes and HAProxy."""

    def __init__(self, program: pathlib.Path, folder: pathlib.Path, stack: contextlib.ExitStack) -> None:
        self.program, self.folder, self.stack = str(program), folder, stack
        # `init` chooses the ports, so each run has addresses of its own.
        network = f"127.{random.randrange(128, 255)}.{random.randrange(256)}"
        self.balancer, self.hosts = f"{network}.10", [f"{network}.{number}" for number in (1, 2, 3)]
        self.authority = folder / "etc/ca.pem"
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}

    def spawn(self, log: str, command: list[str], variables: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
        environment = {**os.environ, **(variables or {})}
        with open(self.folder / f"{log}.log", "w") as file:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()

    def set_up(self) -> None:
        password = self.folder / "password"
        password.write_text(PASSWORD)
        command = [self.program, "init", "--to", str(self.folder / "etc"), "--host", ",".join(self.hosts)]
        command += ["--alias", self.balancer, "--user", USER, "--password-file", str(password)]
        if self.spawn("init", command).wait(PATIENCE):
            raise Failure(f"init: {self.log('init')}")
        for host in self.hosts:
            config = self.folder / "etc" / host / "bifrust.toml"
            https = '\n[api]\ncert = "server.pem"\nkey = "server.key"\n'
            config.write_text(config.read_text().replace("\n[api]\n", https))
            self.start(host)

    def start(self, host: str) -> None:
        config = self.folder / "etc" / host / "bifrust.toml"
        self.nodes[host] = self.spawn(host, [self.program, "start", "--config", str(config)])

    def start_haproxy(self, devices: int) -> None:
        haproxy = peers.find("haproxy") or sys.exit("haproxy is missing: run tests/install")
        config = self.folder / "haproxy.cfg"
        config.write_text(HAPROXY_GLOBAL.format(devices + 100) + HAPROXY_CONFIG.read_text())
        variables = {f"MQTT_NODE_{name}": host for name, host in zip("ABC", self.hosts, strict=True)}
        variables |= {"MQTT_LISTEN": self.balancer, "MQTT_CA": str(self.authority)}
        self.spawn("haproxy", [haproxy, "-db", "-f", str(config)], variables)

    def does_haproxy_use_all(self) -> bool:
        states = dict(re.findall(r"Server mqtt/(\w) is (UP|DOWN)", self.log("haproxy")))
        return "DOWN" not in states.values()


class Fleet:
    """Each device sends messages to the next one."""

    def __init__(self, site: Site, count: int) -> None:
        self.site, self.loop, self.ledger = site, Loop(), Ledger(64)
        self.tls = ssl.create_default_context(cafile=site.authority)
        self.tls.check_hostname = False
        self.count, self.lost_sessions, self.is_sending = count, 0, False
        self.devices: list[Client] = []
        # When each device without a connection tries again.
        self.due: dict[int, float] = {}
        # The devices that wait for the CONNACK of a reconnect.
        self.returning: set[int] = set()
        self.sender, self.next_message = 0, 0.0

    def connect(self, number: int, filters: tuple[str, ...] = ()) -> Client:
        name, take, host = f"device-{number}", self.ledger.take, self.site.balancer
        return Client(self.loop, TLS_PORT, name, filters, take, USER, is_persistent=True, host=host, tls=self.tls)

    def connect_all(self) -> None:
        self.devices = self.loop.connect_all(self.count, lambda it: self.connect(it, (f"to/{it}",)), CONNECTS_AT_ONCE)
        self.is_sending = True

    def turn(self) -> None:
        self.loop.turn(0.02)
        now = time.monotonic()
        for number, device in enumerate(self.devices):
            if number in self.returning and device.is_ready:
                self.returning.remove(number)
                self.lost_sessions += not device.is_present
            if device.is_closed and now >= self.due.setdefault(number, now + RECONNECT_SECONDS):
                del self.due[number]
                self.returning.add(number)
                # Without a SUBSCRIBE, only the session can bring the messages.
                self.devices[number] = self.connect(number)
        self.next_message = max(self.next_message, now - 1)
        while self.is_sending and self.next_message < now:
            sender, self.sender = self.devices[self.sender], (self.sender + 1) % self.count
            if sender.is_ready:
                self.ledger.publish(sender, f"to/{self.sender}")
            self.next_message += 1 / MESSAGES_PER_SECOND

    def until(self, is_done: Callable[[], object], seconds: float = PATIENCE) -> bool:
        deadline = time.monotonic() + seconds
        # A second call could get another answer, for example while leaders move.
        while not is_done():
            if time.monotonic() >= deadline:
                return False
            self.turn()
        return True

    def require(self, what: str, is_done: Callable[[], object]) -> None:
        if not self.until(is_done, 2 * PATIENCE):
            raise Failure(f"waited in vain until {what}")

    def are_all_connected(self) -> bool:
        return not self.returning and not any(device.is_closed for device in self.devices)

    def ask(self, host: str, *arguments: str) -> tuple[int, str]:
        """The exit code and the output of `bifrust cluster`. The devices go on meanwhile."""
        command = [self.site.program, "cluster", *arguments, "--api", f"{host}:{API_PORT}"]
        process = self.site.spawn("command", command)
        self.require(f"cluster {arguments[0]} ended", lambda: process.poll() is not None)
        return process.returncode, self.site.log("command")

    def run(self, host: str, *arguments: str) -> str:
        code, output = self.ask(host, *arguments)
        if code:
            raise Failure(f"cluster {' '.join(arguments)}: {output}")
        return output

    def wait_for_health(self, host: str) -> None:
        def is_healthy() -> bool:
            self.until(lambda: False, 0.5)
            code, output = self.ask(host, "status", "--check")
            return code == 0 and "any node may fail" in output

        self.require(f"the node {host} found the cluster healthy", is_healthy)

    def restart(self, host: str) -> None:
        """The steps of docs/operating/cluster.md."""
        self.run(host, "drain", "--timeout", f"{PATIENCE}s")
        node = self.site.nodes[host]
        node.terminate()
        self.require(f"the node {host} stopped", lambda: node.poll() is not None)
        self.site.start(host)
        self.wait_for_health(host)
        self.require("HAProxy used all nodes", self.site.does_haproxy_use_all)
        self.require("all devices were back", self.are_all_connected)

    def difference(self) -> float:
        """How many more connections the fullest node has than the emptiest, in percent of the fullest."""
        counts = [json.loads(self.run(host, "status", "--json"))["clients"] for host in self.site.hosts]
        print(f"connections of the nodes: {counts}", file=sys.stderr)
        return float(100 * (max(counts) - min(counts)) / max(counts))


def measure(site: Site, count: int, results: goals.Results) -> None:
    site.set_up()
    fleet = Fleet(site, count)
    site.stack.callback(fleet.loop.close)
    for host in site.hosts:
        fleet.wait_for_health(host)
    site.start_haproxy(count)
    fleet.require("HAProxy listened", lambda: is_listening(site.balancer))
    fleet.connect_all()
    for host in site.hosts:
        fleet.restart(host)
    results.note("difference of the nodes after the rolling restart", fleet.difference(), "%")
    began, disconnects = time.monotonic(), fleet.loop.disconnects.total()
    print(fleet.run(site.hosts[0], "rebalance"), end="", file=sys.stderr)
    results.note("the rebalance took", time.monotonic() - began, "s")
    fleet.require("all devices were back", fleet.are_all_connected)
    results.note("disconnected by the rebalance", fleet.loop.disconnects.total() - disconnects, "clients")
    difference = fleet.difference()
    results.add("difference of the nodes after the rebalance", difference, "%", DIFFERENCE_PERCENT_MAX)
    # This limit is not one of speed, so it also holds for a short run.
    results.failed |= difference > DIFFERENCE_PERCENT_MAX
    fleet.is_sending = False
    fleet.until(lambda: not fleet.ledger.unanswered and not fleet.ledger.missing())
    if not fleet.ledger.acknowledged:
        raise Failure("no message was acknowledged")
    results.note("acknowledged", fleet.ledger.acknowledged, "messages")
    results.add_lost("acknowledged and lost", fleet.ledger.missing())
    results.add_lost("sessions that were lost", fleet.lost_sessions, "sessions")


def is_listening(host: str) -> bool:
    with socket.socket() as link:
        return link.connect_ex((host, TLS_PORT)) == 0


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--devices", default=300, type=int, help="default: %(default)s")
    options = command_line.parse(parser, devices=60)
    if options.devices < 30:
        parser.error("--devices must be at least 30, or a single client makes a difference of more than 10 %")
    results = goals.Results(options)
    with tempfile.TemporaryDirectory(dir=options.folder) as folder, contextlib.ExitStack() as stack:
        site = Site(options.program, pathlib.Path(folder).absolute(), stack)
        try:
            measure(site, options.devices, results)
        except Failure as failure:
            for log in sorted(site.folder.glob("*.log")):
                print(f"The end of {log.name}:", *log.read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
            results.add_failure(str(failure))
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
