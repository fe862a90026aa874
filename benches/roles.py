#!/usr/bin/env python3
"""How long does one change of a topic role take to reach all its clients?

Starts three nodes, stores 100,000 users with one role, and connects clients that each have a subscription. Then the
role loses its rules. The script prints how long the request takes, and how long it takes until no node has a
subscription left. The clients log in as 30 of the users, because each user's first login
costs a password hash.

    cargo build --profile measure -p bifrust && benches/roles.py
"""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import resource
import socket
import struct
import subprocess
import sys
import tempfile
import time

import command_line
import compare
import nodes
from clients import PATIENCE

PASSWORD = "a password"
LOGINS = 30
# One source address has too few ports for all clients.
CLIENTS_PER_ADDRESS = 10_000
CONNECTS_AT_ONCE = 64
# Open files that the script needs besides its clients.
SPARE_FILES = 100


def text(value: str) -> bytes:
    return struct.pack("!H", len(value)) + value.encode()


def ask(client: socket.socket, kind: int, body: bytes, answer_bytes: int) -> int:
    """Sends a packet of MQTT 3.1.1 with less than 128 bytes, and returns the code at the end of its answer."""
    client.sendall(bytes([kind, len(body)]) + body)
    answer = b""
    while len(answer) < answer_bytes:
        answer += client.recv(answer_bytes - len(answer)) or sys.exit("a node has closed a connection")
    return answer[-1]


def subscriber(port: int, number: int) -> socket.socket:
    source = (f"127.0.0.{2 + number // CLIENTS_PER_ADDRESS}", 0)
    client = socket.create_connection(("127.0.0.1", port), PATIENCE, source)
    login = text(f"device-{number}") + text(f"fleet/user-{number % LOGINS}") + text(PASSWORD)
    if ask(client, 0x10, text("MQTT") + b"\x04\xc2\x00\x00" + login, 4):
        sys.exit(f"client {number} was refused")
    if ask(client, 0x82, b"\x00\x01" + text(f"down/device-{number}") + b"\x00", 5):
        sys.exit(f"the subscription of client {number} was refused")
    return client


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--users", default=100_000, type=int)
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    room = most - SPARE_FILES
    parser.add_argument("--clients", default=min(100_000, room), type=int, help="default here: %(default)s")
    options = command_line.parse(parser, users=300, clients=60)
    if options.clients > room:
        parser.error(f"the limit of open files allows {room} clients; lower --clients, or raise `ulimit -Hn`")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with (
        tempfile.TemporaryDirectory() as folder,
        nodes.started(options.program, pathlib.Path(folder), 3, False) as brokers,
        contextlib.ExitStack() as clients,
    ):

        def run(command: str, given: str = "", node: int = 0) -> str:
            words = [options.program, *command.split(), "--api", str(brokers[node].api)]
            done = subprocess.run(words, input=given, capture_output=True, text=True, timeout=10 * PATIENCE)
            return done.stdout if done.returncode == 0 else sys.exit(f"{command}: {done.stderr}")

        run("tenant create fleet")
        run("role set devices --tenant fleet --subscribe down/%c --bind-client-id false")
        run("user add --user fleet/user-0 --role devices", PASSWORD)
        user = json.loads(run("get -o json"))["tenants"]["fleet"]["users"]["user-0"]
        users = {f"user-{number}": user for number in range(max(options.users, LOGINS))}
        run("apply -f -", json.dumps({"tenants": {"fleet": {"users": users}}}))
        # By default, a forbidden subscription stays dormant for a day.
        run("tenant set fleet --setting DormantSubscriptionSeconds=0")
        for node in range(3):
            run("diff -f -", "{}", node)  # It waits until the node has all changes.
        with concurrent.futures.ThreadPoolExecutor(CONNECTS_AT_ONCE) as pool:
            for client in pool.map(lambda it: subscriber(brokers[it % 3].port, it), range(options.clients)):
                clients.enter_context(client)
        began, cpu_before = time.monotonic(), sum(compare.cpu_seconds(it.process.pid) for it in brokers)
        run("role set devices --tenant fleet --unset subscribe")
        print(f"the change of a role with {len(users):,} users: {time.monotonic() - began:.2f} s")
        while json.loads(run("subscription list --tenant fleet --limit 1 -o json")):
            time.sleep(0.1 if time.monotonic() < began + PATIENCE else sys.exit("subscriptions are left"))
        print(f"until the subscriptions of {options.clients:,} clients have ended: {time.monotonic() - began:.2f} s")
        cpu = sum(compare.cpu_seconds(it.process.pid) for it in brokers) - cpu_before
        print(f"CPU time of all nodes meanwhile: {cpu:.2f} s; load average {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
