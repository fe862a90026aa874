#!/usr/bin/env python3
"""Can a fleet move in with its password hashes?

Starts three nodes and imports a file of users as EMQX stores them, with SHA-256 and a salt. Meanwhile the users of
another tenant log in for the first time, one after another. Then each imported user connects with its old password, and
the file is imported again as spreadsheets save it, which must find all users unchanged. The exit code is 1 if the
import takes more than a minute, or if a login is refused.

    cargo build --profile measure -p bifrust && benches/import_users.py
"""

import argparse
import concurrent.futures
import hashlib
import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import time

import clients
import command_line
import compare
import goals
import nodes

HEADER = "user_id,password_hash,salt,is_superuser"
NEIGHBOURS = 3000
LOGINS_AT_ONCE = 64
PATIENCE = 600


def table(count: int) -> str:
    """The password of `device-N` is `old-N`."""
    lines = [HEADER]
    for number in range(count):
        salt = hashlib.sha256(str(number).encode()).hexdigest()[:32]
        lines.append(f"device-{number},{hashlib.sha256(f'old-{number}{salt}'.encode()).hexdigest()},{salt},false")
    return "\n".join(lines) + "\n"


def as_spreadsheets_save(text: str) -> dict[str, str]:
    return {
        "semicolons": text.replace(",", ";"),
        "a byte-order mark": "\ufeff" + text,
        "a title row": "Users of the fleet,,,\n" + text,
        "empty rows": text.replace("\n", "\r\n,,,\r\n"),
        "other letter case": text.replace(HEADER, HEADER.upper()),
    }


def import_users(options: argparse.Namespace, node: compare.Broker, tenant: str, text: str) -> dict[str, int]:
    """Returns the report of the import."""
    command = [str(options.program), "user", "import", "-", "--api", str(node.api), "--tenant", tenant, "-o", "json"]
    command += ["--algorithm", "sha256", "--salt-position", "suffix"]
    done = subprocess.run(command, input=text.encode(), capture_output=True, timeout=PATIENCE)
    if done.returncode:
        sys.exit(done.stderr.decode())
    return dict(json.loads(done.stdout))


def is_accepted(brokers: list[compare.Broker], tenant: str, number: int) -> bool:
    """Connects one user with its old password, and disconnects it."""
    login = b"".join(clients.text(it) for it in (f"c{number}", f"{tenant}/device-{number}", f"old-{number}"))
    with socket.create_connection(("127.0.0.1", brokers[number % len(brokers)].port), timeout=PATIENCE) as link:
        link.sendall(clients.packet(0x10, clients.text("MQTT") + b"\4\xc2\0\0" + login))
        if link.recv(4, socket.MSG_WAITALL) != b"\x20\2\0\0":
            return False
        link.sendall(b"\xe0\0")
        link.recv(1)  # The broker closes first, so that this port is free again at once.
        return True


def wait_for_users(brokers: list[compare.Broker], tenant: str, count: int) -> None:
    """Waits until each node accepts one of the last users."""
    deadline = time.monotonic() + PATIENCE
    while not all(is_accepted(brokers, tenant, count - back) for back in range(1, len(brokers) + 1)):
        if time.monotonic() > deadline:
            sys.exit(f"the last users of {tenant} are refused")
        time.sleep(0.05)


def cpu_seconds(brokers: list[compare.Broker]) -> float:
    return sum(compare.cpu_seconds(it.process.pid) for it in brokers)


def create_tenant(options: argparse.Namespace, node: compare.Broker, tenant: str) -> None:
    """As after a move from EMQX, the users have no rules of their own, and get their rights from a default role."""
    role = ["role", "set", "devices", "--tenant", tenant, "--default", "true", "--publish", "devices/%u/#"]
    for words in ["tenant", "create", tenant], role:
        command = [str(options.program), *words, "--api", str(node.api)]
        subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)


def measure(options: argparse.Namespace, brokers: list[compare.Broker], results: goals.Results) -> None:
    neighbours, text = min(NEIGHBOURS, options.users), table(options.users)
    for tenant in "neighbour", "fleet":
        create_tenant(options, brokers[0], tenant)
    import_users(options, brokers[0], "neighbour", table(neighbours))
    wait_for_users(brokers, "neighbour", neighbours)

    def timed_import() -> float:
        began = time.monotonic()
        import_users(options, brokers[0], "fleet", text)
        wait_for_users(brokers, "fleet", options.users)
        return time.monotonic() - began

    with concurrent.futures.ThreadPoolExecutor(LOGINS_AT_ONCE) as pool:
        cpu_before = cpu_seconds(brokers)
        importing, refused = pool.submit(timed_import), 0
        waits: list[float] = []
        while not waits or not importing.done():
            began = time.monotonic()
            refused += not is_accepted(brokers, "neighbour", len(waits) % neighbours)
            waits.append(time.monotonic() - began)
            time.sleep(0.02)
        results.add(f"import of {options.users:,} users, until all nodes have them", importing.result(), "s", 60)
        results.note("CPU time of all nodes meanwhile", cpu_seconds(brokers) - cpu_before, "s")
        results.note("load average of the machine", os.getloadavg()[0], "threads")
        results.note("logins of another tenant meanwhile", len(waits), "logins")
        results.note("their median", clients.percentile_ms(waits, 50), "ms")
        results.add("the slowest of them", 1000 * max(waits), "ms", 1000)
        results.add_lost("refused in the other tenant", refused, "logins")
        began, cpu_before = time.monotonic(), cpu_seconds(brokers)
        accepted = sum(pool.map(lambda number: is_accepted(brokers, "fleet", number), range(options.users)))
        results.note("all users connect with their old passwords", time.monotonic() - began, "s")
        results.note("CPU time of all nodes for these logins", cpu_seconds(brokers) - cpu_before, "s")
        results.add_lost("old passwords refused", options.users - accepted, "logins")
    for name, variant in as_spreadsheets_save(text).items():
        report = import_users(options, brokers[1], "fleet", variant)
        results.add_lost(f"read differently with {name}", options.users - report["unchanged"], "users")


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--users", default=100_000, type=int, help="default: 100000")
    options = command_line.parse(parser, users=300)
    results = goals.Results(options)
    with (
        tempfile.TemporaryDirectory() as folder,
        nodes.started(options.program, pathlib.Path(folder), 3, is_dev=False) as brokers,
    ):
        wait_for_cluster(options, brokers[0])
        measure(options, brokers, results)
    results.print()
    sys.exit(results.failed)


def wait_for_cluster(options: argparse.Namespace, node: compare.Broker) -> None:
    """Waits until the registry has three copies, and the cluster version allows imported hashes."""
    command = [str(options.program), "cluster", "status", "--json", "--api", str(node.api)]
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        status = json.loads(subprocess.run(command, capture_output=True, timeout=PATIENCE).stdout or "{}")
        if status.get("may_fail") and (status.get("version") or 0) >= 5:
            return
        time.sleep(0.2)
    sys.exit("the cluster has not formed")


if __name__ == "__main__":
    main()
