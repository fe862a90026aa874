"""The Debian package, and the systemd unit. The chroot runs no systemd, so these checks play its part."""

import contextlib
import os
import pathlib
import re
import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from machine import (
    PATH,
    WITHIN,
    Broker,
    Chroot,
    Done,
    expect_messages,
    is_listening,
    started,
    store_messages,
    wait_until,
)

# Records what the package's scripts ask of a running systemd; the real systemctl does all else.
SYSTEMCTL = """#!/bin/sh
case " $* " in
*" restart "* | *" try-restart "* | *" start "* | *" stop "* | *" daemon-reload "*) echo "$*" >>/asked-of-systemd ;;
*) SYSTEMD_OFFLINE=1 exec /bin/systemctl "$@" ;;
esac
"""


class Debian(Chroot):
    """A fresh Debian."""

    def __init__(self, folder: pathlib.Path) -> None:
        super().__init__(folder)
        (self / "run/systemd/system").mkdir(parents=True)
        (self / "usr/local/bin/systemctl").write_text(SYSTEMCTL)
        (self / "usr/local/bin/systemctl").chmod(0o755)
        (self / "etc/apt/apt.conf.d/path").write_text(f'DPkg::Path "{PATH}";\n')

    def asked_of_systemd(self) -> str:
        """The requests since the last call."""
        record = self / "asked-of-systemd"
        asked = record.read_text() if record.exists() else ""
        record.unlink(missing_ok=True)
        return asked

    def client(self, command: str, *words: str, **more: Any) -> Done:
        return self.run("bifrust", command, "-u", "acme/alice", "-P", "s3cret", *words, **more)

    def add_user(self, name: str, *more: str) -> None:
        self.run("bifrust", "user", "add", "--tenant", "acme", "--user", name, "--all-topics", *more, input="s3cret")

    def is_enabled(self) -> bool:
        return self.run("systemctl", "is-enabled", "bifrust.service", check=False).stdout == "enabled\n"


class Unit:
    def __init__(self, debian: Debian, path: str) -> None:
        self.debian = debian
        self.lines = re.findall(r"^(\w+)=(.*)$", (debian / path).read_text(), re.M)
        self.user = f"{self['User']}:{self['Group']}"
        # Without `man`, the pages that the unit names cannot be looked up.
        verified = debian.run("systemd-analyze", "verify", "--man=no", path)
        assert verified.stdout + verified.stderr == "", verified

    def __getitem__(self, key: str) -> str:
        return self.all(key)[-1]

    def all(self, key: str) -> list[str]:
        return [value for name, value in self.lines if name == key]

    def reload(self, process: Broker) -> bool:
        """Whether all commands of a reload succeed."""
        how: dict[str, Any] = {"user": self.user, "environment": {"MAINPID": process.pid}, "check": False}
        commands = (shlex.split(line.replace("$$", "$")) for line in self.all("ExecReload"))
        return all(self.debian.run(*command, **how).returncode == 0 for command in commands)

    @contextlib.contextmanager
    def serving(self, is_previous: bool = False) -> Iterator[Broker]:
        """Runs the unit's command with its user and environment, and stops it as systemd does."""
        debian, state = self.debian, f"/var/lib/{self['StateDirectory']}"
        debian.run("install", "-d", "-o", self["User"], "-g", self["Group"], "-m", self["StateDirectoryMode"], state)
        environment = {"USER": self["User"], "HOME": state, "STATE_DIRECTORY": state, "NOTIFY_SOCKET": "/run/notify"}
        environment["WATCHDOG_USEC"] = str(int(self["WatchdogSec"]) * 1_000_000)
        command = debian.command(shlex.split(self["ExecStart"]), self.user, environment)
        trace = debian / "trace"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as self.manager:
            (debian / "run/notify").unlink(missing_ok=True)
            self.manager.bind(str(debian / "run/notify"))
            (debian / "run/notify").chmod(0o666)
            self.manager.settimeout(WITHIN)
            with started(["strace", "-f", "-D", "-o", trace, *command], umask=int(self["UMask"], 8)) as process:
                # A program that is given as the previous one may be older than these messages.
                if not is_previous:
                    self.expect("READY=1")
                yield process
                process.terminate()
                if not is_previous:
                    self.expect("STOPPING=1")
                assert process.wait(WITHIN) == 0
        ended = rf"^{process.pid} +\+\+\+ exited"
        wait_until(lambda: re.search(ended, trace.read_text(), re.M), "strace has ended")
        self.check_sandbox(trace.read_text().rsplit(" execve(", 1)[1], {"fdatasync", "fsync"})

    def expect(self, state: str) -> None:
        deadline = time.monotonic() + WITHIN
        while state not in self.manager.recv(4096).decode().splitlines():
            assert time.monotonic() < deadline, f"no {state}"

    def check_sandbox(self, trace: str, work: set[str]) -> None:
        """Fails if the traced program has done something that the unit forbids, or made none of the calls in `work`."""
        groups = self.debian.run("systemd-analyze", "syscall-filter").stdout
        members = {
            group[0]: group[1:] for group in (part.split() for part in re.sub("#.*", "", groups).split("\n\n")) if group
        }

        def calls(names: list[str]) -> set[str]:
            return {call for name in names for call in (calls(members[name]) if name[0] == "@" else [name])}

        used = set(re.findall(r"^\d+ +(\w+)\(", trace, re.M))
        assert used & work, used
        assert not used - calls(self["SystemCallFilter"].split()), used - calls(self["SystemCallFilter"].split())
        families = set(re.findall(r" socket(?:pair)?\((\w+)", trace))
        assert families <= set(self["RestrictAddressFamilies"].split()), families
        assert not re.search(r"PROT_WRITE\|PROT_EXEC| mprotect\(.*PROT_EXEC", trace), "MemoryDenyWriteExecute"


def check_operation(unit: Unit, process: Broker) -> None:
    """What an operator does with a running service."""
    debian = unit.debian
    unit.expect("WATCHDOG=1")
    debian.run("bifrust", "status")
    debian.run("bifrust", "doctor", check=False)
    assert debian.run("bifrust", "pub", "-t", "a", "-m", "anonymous", check=False).returncode != 0
    debian.add_user("bob", "--file", "/var/lib/bifrust/users.toml")
    as_bob = ["bifrust", "pub", "-u", "acme/bob", "-P", "s3cret", "-t", "a", "-m", "b", "-q", "1"]
    wait_until(lambda: debian.run(*as_bob, check=False).returncode == 0, "the service reads the users file")
    foreign = debian.run("find", "/var/lib/bifrust", "!", "-user", unit["User"]).stdout
    assert foreign == "", foreign
    assert unit.reload(process)
    unit.expect("RELOADING=1")
    unit.expect("READY=1")
    config = debian / "etc/bifrust/bifrust.toml"
    good = config.read_text()
    start = shlex.split(unit["ExecStart"])
    final = unit["RestartPreventExitStatus"].split()
    assert str(debian.run(*start, user=unit.user, check=False).returncode) in final, "a second node"
    config.write_text(good + "mistake\n")
    assert not unit.reload(process)
    assert str(debian.run(*start, user=unit.user, check=False).returncode) in final, "a wrong config"
    config.write_text(good)


def check_connector(debian: Debian, broker: Unit) -> None:
    """Runs the command of the connector's unit as its user, with a bridge from the broker to itself."""
    unit, config = Unit(debian, "/lib/systemd/system/bifrust-connect.service"), debian / "etc/bifrust/connect.toml"
    assert debian.run("systemctl", "is-enabled", "bifrust-connect.service", check=False).stdout == "disabled\n"
    start = shlex.split(unit["ExecStart"])
    assert str(debian.run(*start, user=unit.user, check=False).returncode) in unit["RestartPreventExitStatus"].split()
    login = 'url = "mqtt://127.0.0.1"\nuser = "acme/alice"\npassword_file = "alice.password"\n'
    topics = 'topics = [{ filter = "#", source_prefix = "here/", target_prefix = "there/" }]\n'
    config.write_text(f'[source]\n{login}[routes.copy]\n{topics}[routes.copy.mqtt]\n{login}client_id = "copy"\n')
    config.with_name("alice.password").write_text("s3cret\n")
    trace = debian / "connector-trace"
    with broker.serving():
        debian.client("pub", "-t", "here/a", "-m", "bridged", "-q", "1", "-r")
        with subprocess.Popen(["strace", "-f", "-D", "-o", trace, *debian.command(start, unit.user)]) as process:
            try:
                assert debian.client("sub", "-t", "there/a", "-C", "1", "-W", str(WITHIN)).stdout == "bridged\n"
            finally:
                process.terminate()
            assert process.wait(WITHIN) == 0
        for topic in ("here/a", "there/a", "$connect/copy/state"):
            debian.client("pub", "-t", topic, "-n", "-q", "1", "-r")
    wait_until(lambda: re.search(rf"^{process.pid} +\+\+\+ exited", trace.read_text(), re.M), "strace has ended")
    unit.check_sandbox(trace.read_text().rsplit(" execve(", 1)[1], {"connect"})
    config.unlink()
    config.with_name("alice.password").unlink()


def check_refused_upgrade(debian: Debian, config: pathlib.Path) -> None:
    """Begins the upgrade with a wrong config, and then corrects the config."""
    program, good = debian / "usr/bin/bifrust", config.read_text()
    before = program.stat().st_ino
    config.write_text(good + "mistake\n")
    refused = debian.run("dpkg", "--install", "/present.deb", check=False)
    assert refused.returncode != 0 and "dpkg --configure bifrust" in refused.stderr, refused
    assert program.stat().st_ino == before and "restart" not in debian.asked_of_systemd()
    config.write_text(good)


def check_package(debian: Debian, previous: pathlib.Path, present: pathlib.Path) -> None:
    path, config = "/lib/systemd/system/bifrust.service", debian / "etc/bifrust/bifrust.toml"
    shutil.copy(previous, debian / "previous.deb")
    shutil.copy(present, debian / "present.deb")

    def install(name: str) -> None:
        # Unlike dpkg, apt refuses a downgrade.
        debian.run("apt-get", "install", "-y", "--no-install-recommends", f"/{name}.deb")
        assert "restart bifrust.service" in debian.asked_of_systemd()
        assert debian.is_enabled()

    def expect_data(text: str) -> None:
        with Unit(debian, path).serving():
            expect_messages(debian.client, text)

    install("previous")
    with Unit(debian, path).serving(is_previous=True):
        debian.add_user("alice")
        store_messages(debian.client, "before the upgrade")
        installed = config.read_text()
        check_refused_upgrade(debian, config)
        debian.run("dpkg", "--configure", "bifrust")
        assert "restart bifrust.service" in debian.asked_of_systemd()
    assert config.read_text() == installed
    assert debian.run("dpkg", "--verify", "bifrust").stdout == ""
    assert debian.run("dpkg-divert", "--list", "*bifrust*").stdout == ""
    for name in ("man/man1/bifrust.1.gz", "man/man1/bifrust-start.1.gz", "doc/bifrust/docs/getting-started/install.md"):
        assert (debian / f"usr/share/{name}").stat().st_size > 0
    check_connector(debian, Unit(debian, path))
    completion = ". /usr/share/bash-completion/completions/bifrust && complete -p bifrust"
    debian.run("bash", "-c", completion)
    unit = Unit(debian, path)
    assert debian.run("id", "-u", unit["User"]).stdout != "0\n"
    with unit.serving() as process:
        expect_messages(debian.client, "before the upgrade")
        check_operation(unit, process)
        store_messages(debian.client, "before the removal")

    debian.run("apt-get", "remove", "-y", "bifrust")
    assert "stop bifrust.service" in debian.asked_of_systemd()
    assert config.exists() and not (debian / "usr/bin/bifrust").exists()
    assert "keeps its data" in debian.run("apt-get", "purge", "-y", "bifrust").stdout
    assert not config.exists()
    assert not os.path.lexists(debian / "etc/systemd/system/multi-user.target.wants/bifrust.service")
    install("present")
    expect_data("before the removal")
    with Unit(debian, path).serving():
        assert is_listening(1883) and not is_listening(1883, "127.0.0.2"), "a new installation serves only its machine"
