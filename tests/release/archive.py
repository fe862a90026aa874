"""The archive: a first start from its folder, its installation as a service, and programs of other architectures."""

import functools
import pathlib
import re
import shutil
import signal
import socket
import struct
import urllib.request
from typing import Any

import service
from machine import Done, expect_messages, is_listening, run, started, stop, store_messages

INSTALL = "docs/getting-started/install.md"
HANDSHAKE = (
    "GET {} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
)


def blocks(text: str, kind: str) -> list[str]:
    return re.findall(rf"^```{kind}\n(.*?)^```", text, re.M | re.S)


def section(unpacked: pathlib.Path, title: str) -> str:
    """The text under the heading `### title` of the archive's install page, up to the next heading."""
    _, found, rest = (unpacked / INSTALL).read_text().partition(f"\n### {title}\n")
    assert found, f"{INSTALL} has no section {title!r}"
    return rest.split("\n##")[0]


def check_first_page(debian: service.Debian, unpacked: pathlib.Path) -> None:
    """Follows the README to the install page, and runs that page's first commands as an ordinary user and as root."""
    shutil.copytree(unpacked, debian / "archive")
    readme = (unpacked / "README.md").read_text()
    assert f"]({INSTALL})" in readme.split("\n## ")[0], f"the README does not begin with a link to {INSTALL}"
    for path in (unpacked / "README.md", unpacked / INSTALL):
        for link in re.findall(r"\]\((?!https:)([^)#]+)", path.read_text()):
            assert (path.parent / link).exists(), f"the archive lacks {link}"
    page = section(unpacked, "Try the broker")
    start, exchange = blocks(page, "sh archive")
    assert page.count("```") == 4, "the section has commands that this check does not run"
    debian.run("useradd", "--create-home", "reader")

    def client(*words: str, **more: Any) -> Done:
        return debian.run("/archive/bifrust", *words, **more)

    users = [("reader:reader", "/home/reader", "~/.local/share/bifrust"), ("0:0", "/root", "/var/lib/bifrust")]
    for user, home, data in users:
        assert f"`{data}`" in page
        data = data.replace("~", home)
        how: dict[str, Any] = {"user": user, "environment": {"HOME": home}}
        broker = debian.command(["sh", "-c", f"cd /archive && exec {start}"], **how)
        with started(broker) as process:
            received = debian.run("sh", "-ec", f"cd /archive\n{exchange}", **how).stdout
            assert received == "sensors/kitchen 21.5\n", received
            assert data in process.log() and any((debian / data).iterdir())
            check_ports(page)
            store_messages(client, "before kill -9")
        with started(broker) as process:
            expect_messages(client, "before kill -9")
            stop(process, signal.SIGINT)
        shutil.rmtree(debian / data)


def check_ports(page: str) -> None:
    mqtt, websocket, api = map(int, re.findall(r"127\.0\.0\.1:(\d+)", page))
    for port in (mqtt, websocket, api):
        assert is_listening(port) and not is_listening(port, "127.0.0.2"), port
    for path in ("/mqtt", "/"):
        with socket.create_connection(("127.0.0.1", websocket)) as connection:
            connection.sendall(HANDSHAKE.format(path).encode())
            assert connection.recv(4096).startswith(b"HTTP/1.1 101"), path
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert b"\nbifrust_ready 1" in without_proxy.open(f"http://127.0.0.1:{api}/metrics").read()


def check_service(debian: service.Debian) -> None:
    """Runs the install page's commands for the service. The archive is in /archive."""
    install, upgrade, remove = blocks(section(debian / "archive", "Install the service"), "sh archive")
    path = "/etc/systemd/system/bifrust.service"

    def as_root(script: str) -> None:
        debian.run("sh", "-ec", f"cd /archive\n{script}")

    as_root(install)
    assert debian.is_enabled() and "start bifrust" in debian.asked_of_systemd()
    unit = service.Unit(debian, path)
    with unit.serving() as process:
        debian.add_user("alice")
        store_messages(debian.client, "before the upgrade")
        service.check_operation(unit, process)
        as_root(upgrade)
    assert "restart bifrust" in debian.asked_of_systemd()
    with unit.serving():
        expect_messages(debian.client, "before the upgrade")
    as_root(remove)
    assert debian.run("find", "/usr/local", "/etc/systemd", "-name", "*bifrust*").stdout == ""
    assert (debian / "var/lib/bifrust/users.toml").exists()


def check_emulated(unpacked: pathlib.Path, architecture: str) -> None:
    program, qemu = unpacked / "bifrust", f"qemu-{architecture}"
    emulators = [[qemu]]
    if architecture == "aarch64":
        # Kernels for arm64 have pages of 4, 16 or 64 KiB. Newer versions of qemu cannot choose the size.
        assert min(alignments(program.read_bytes())) >= 65536
        if "QEMU_PAGESIZE" in run(qemu, "--help").stdout:
            emulators += [[qemu, "-p", "16384"], [qemu, "-p", "65536"]]
    for number, emulator in enumerate(emulators):
        client = functools.partial(run, *emulator, program)
        data = unpacked / f"data-{number}"
        broker = [*emulator, str(program), "start", "--dev", "--config", "/dev/null", "--data", str(data)]
        with started(broker):
            store_messages(client, "grüße")
        with started(broker) as process:
            expect_messages(client, "grüße")
            stop(process, signal.SIGTERM)


def alignments(program: bytes) -> list[int]:
    """The alignments of the loaded segments of an ELF file."""
    table, size, count = struct.unpack_from("<Q14xHH", program, 32)
    segments = (struct.unpack_from("<I44xQ", program, table + size * number) for number in range(count))
    return [alignment for kind, alignment in segments if kind == 1]
