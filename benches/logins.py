#!/usr/bin/env python3
"""Measures the CPU time and delays when all clients reconnect at once, each with a password.

A node checks a password with a slow hash once, and keeps a fast keyed hash of it. So the first
reconnection of all clients needs one slow hash per user and must not delay other clients, and later ones
must need little CPU time. The script prints pass or fail for each limit, and ends with exit code 1 if one failed.

    cargo build --profile measure -p bifrust && benches/logins.py
"""

import argparse
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import threading
import time

import command_line
import compare
import scale

PASSWORD = "one for all of them"
CPU_SECONDS_WARM = 5
LONGEST_PING_MS = 500
BIFRUST = '[auth]\nfile = "{users}"\n[limits]\nconnect_timeout_seconds = 300\n'


def write_users(program: pathlib.Path, folder: pathlib.Path, count: int) -> pathlib.Path:
    """One user for each tenant. They share a password, and so may their hashes."""
    file = folder / "users.toml"
    command = [str(program), "user", "add", "--file", str(file), "--tenant", "bench0", "--user", "bench"]
    subprocess.run(command, input=PASSWORD, text=True, check=True, stdout=subprocess.DEVNULL)
    head, _, first = file.read_text().partition("[[user]]")
    users = ("[[user]]" + first.replace('"bench0"', f'"bench{number}"') for number in range(count))
    file.write_text(head + "\n".join(users))
    return file


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


class Pinger(threading.Thread):
    """A client that is already connected, and its longest wait for a PINGRESP."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.socket = socket.create_connection(("127.0.0.1", port))
        body = b"\0\x04MQTT\x04\xc2\0\0" + text("pinger") + text("bench0/bench") + text(PASSWORD)
        self.socket.sendall(bytes([0x10, len(body)]) + body)
        assert self.socket.recv(4) == b"\x20\x02\0\0", "the broker lets no user in"
        self.longest, self.ends = 0.0, False

    def run(self) -> None:
        while not self.ends:
            begun = time.monotonic()
            self.socket.sendall(b"\xc0\0")
            assert self.socket.recv(2) == b"\xd0\0"
            self.longest = max(self.longest, time.monotonic() - begun)
            time.sleep(0.01)


def storm(options: argparse.Namespace, broker: compare.Broker) -> tuple[float, float]:
    """CPU seconds of the broker for all connections, and the longest wait of another client in ms."""
    pinger = Pinger(broker.port)
    pinger.start()
    what = ["connect", "--clients", str(options.clients), "--tenants", str(options.users)]
    what += ["--user", "bench", "--hold", "0"]
    begun = compare.cpu_seconds(broker.process.pid)
    compare.run(options.program, broker, what, "bench", "5")
    used = compare.cpu_seconds(broker.process.pid) - begun
    pinger.ends = True
    pinger.join()
    return used, pinger.longest * 1000


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--clients", default=10_000, type=int)
    parser.add_argument("--users", default=200, type=int)
    options = command_line.parse(parser, clients=50, users=2)
    os.environ["BIFRUST_PASSWORD"] = PASSWORD
    results = scale.Results(options)
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        compare.BIFRUST = BIFRUST.format(users=write_users(options.program, folder, options.users))
        broker = compare.start_bifrust(options.program, folder, "bifrust", is_dev=False)
        try:
            cold, longest = storm(options, broker)
            print(f"{options.users} hashes and {options.clients} connections: {cold:.1f} CPU-s", file=sys.stderr)
            results.add("longest wait of a connected client, first storm", longest, "ms", LONGEST_PING_MS)
            warm, _ = storm(options, broker)
            results.add(f"{options.clients:,} logins, later storms", warm, "CPU-s", CPU_SECONDS_WARM)
        finally:
            broker.stop()
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
