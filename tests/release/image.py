"""The OCI archive: unpacked by umoci, and run in a chroot as its configuration says."""

import contextlib
import json
import pathlib
import re
import shutil
import signal
import socketserver
import ssl
import struct
import threading
from collections.abc import Iterator
from typing import Any

from machine import Chroot, Done, expect_messages, is_listening, run, started, stop, store_messages

FIRST_USER = {"BIFRUST_FIRST_USER": "acme/alice", "BIFRUST_FIRST_PASSWORD": "s3cret"}
# As Kubernetes writes it.
RESOLVER = "nameserver 127.0.0.1\nsearch default.svc.cluster.test svc.cluster.test\noptions ndots:5\n"
NAME = b"\6broker\3svc\7cluster\4test\0"


def check(tarball: pathlib.Path, work: pathlib.Path) -> None:
    layout = work / "layout"
    layout.mkdir(parents=True)
    run("tar", "-xf", tarball, "-C", layout)
    (for_docker,) = json.loads((layout / "manifest.json").read_text())
    name, tag = for_docker["RepoTags"][0].split(":")
    run("umoci", "unpack", "--image", f"{layout}:{tag}", work / "bundle")
    process = json.loads((work / "bundle/config.json").read_text())["process"]
    config = json.loads((layout / for_docker["Config"]).read_text())["config"]
    user = f"{process['user']['uid']}:{process['user']['gid']}"
    assert (name, user, list(config["Volumes"])) == ("bifrust", "10001:10001", ["/var/lib/bifrust"])
    folder = work / "bundle/rootfs"
    programs = run("find", ".", "-type", "f", "-perm", "/111", cwd=folder).stdout.split()
    assert sorted(programs) == ["./usr/bin/bifrust", "./usr/bin/bifrust-connect"], programs
    assert run("find", ".", "-uid", "10001", cwd=folder).stdout == "./var/lib/bifrust\n"
    authorities = ssl.create_default_context(cafile=folder / "etc/ssl/certs/ca-certificates.crt")
    assert authorities.cert_store_stats()["x509_ca"] > 100

    root = Chroot(folder)
    # Only a program that was given with --program has libraries.
    for library in re.findall(r"(/\S+) \(0x", run("ldd", root / "usr/bin/bifrust", check=False).stdout):
        (root / library).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, root / library)
        # The loader needs its cache to find a library outside of its default folders.
        shutil.copy("/etc/ld.so.cache", root / "etc")
    (root / "etc/resolv.conf").write_text(RESOLVER)

    def client(command: str, *words: str, **more: Any) -> Done:
        words = (command, "-h", "broker", "-u", "acme/alice", "-P", "s3cret", *words)
        return root.run(*config["Entrypoint"], *words, user=user, **more)

    def is_healthy() -> bool:
        kind, *command = config["Healthcheck"]["Test"]
        return kind == "CMD" and root.run(*command, user=user, check=False).returncode == 0

    assert root.run(*config["Entrypoint"], "--version", user=user).stdout == f"bifrust {tag}\n"
    assert root.run("/usr/bin/bifrust-connect", "--version", user=user).stdout == f"bifrust-connect {tag}\n"
    assert not is_healthy()
    with name_server():
        with started(root.command(process["args"], user, FIRST_USER)) as broker:
            assert is_healthy()
            for port in config["ExposedPorts"]:
                assert is_listening(int(port.removesuffix("/tcp")), "127.0.0.2"), port
            store_messages(client, "in the volume")
            stop(broker, signal.SIGTERM)
        with started(root.command(process["args"], user)):
            expect_messages(client, "in the volume")


def answer(query: bytes, is_tcp: bool) -> bytes:
    """Knows NAME. Over UDP it says that the answer is truncated, as for a service with many pods."""
    end = query.index(b"\0", 12) + 1
    is_known = query[12:end] == NAME
    has_address = is_known and query[end : end + 2] == b"\0\1"
    flags = 0x8180 | (0 if is_known else 3) | (0x200 if has_address and not is_tcp else 0)
    record = b"\xc0\x0c" + struct.pack(">HHIH4B", 1, 1, 0, 4, 127, 0, 0, 2) if has_address and is_tcp else b""
    return query[:2] + struct.pack(">5H", flags, 1, bool(record), 0, 0) + query[12 : end + 4] + record


class OverUdp(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(answer(self.rfile.read(), False))


class OverTcp(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        while length := self.rfile.read(2):
            reply = answer(self.rfile.read(int.from_bytes(length, "big")), True)
            self.wfile.write(struct.pack(">H", len(reply)) + reply)


@contextlib.contextmanager
def name_server() -> Iterator[None]:
    address = ("127.0.0.1", 53)
    with socketserver.UDPServer(address, OverUdp) as udp, socketserver.ThreadingTCPServer(address, OverTcp) as tcp:
        for server in (udp, tcp):
            threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        for server in (udp, tcp):
            server.shutdown()
