#!/usr/bin/env python3
"""Runs the programs of examples/clients against a broker that is killed and restarted.

BIFRUST_BIN names the broker. Each step waits for the output of the one before, so a slow machine only takes longer.
"""

import argparse
import contextlib
import json
import os
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
TOOLS = ROOT / "target/tools"
CONSOLE = ROOT / "tests/e2e/console"
# Only ends a run that hangs.
GUARD_SECONDS = 300
GAVE_UP = 2

Command = Sequence[str | Path]


class Failure(Exception):
    pass


def run(*command: str | Path, stdin: str = "") -> None:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=GUARD_SECONDS)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))} exited with {done.returncode}:\n{done.stdout}{done.stderr}")


def check_installed() -> None:
    lists = {
        TOOLS / "python": ROOT / "tests/e2e/clients/python/requirements.txt",
        TOOLS / "mqttjs": ROOT / "tests/e2e/clients/mqttjs/package-lock.json",
        TOOLS / "paho-java": ROOT / "tests/e2e/clients/examples/pom.xml",
        CONSOLE / "node_modules": CONSOLE / "package-lock.json",
    }
    missing = [program for program in ("cc", "java", "javac", "node", "openssl") if not shutil.which(program)]
    if not Path("/usr/include/mosquitto.h").exists():
        missing.append("libmosquitto-dev")
    for home, listed in lists.items():
        if not (home / "installed").exists() or (home / "installed").read_bytes() != listed.read_bytes():
            missing.append(f"the packages of {listed.relative_to(ROOT)}")
    if missing:
        sys.exit(f"missing: {', '.join(missing)}: run tests/install")


def build(examples: Path) -> dict[str, Command]:
    """Builds the examples in the current folder, and returns the command of each."""
    run(CONSOLE / "node_modules/.bin/prettier", "--check", "--print-width", "120", examples / "client.mjs")
    # Node.js looks for packages beside the script.
    shutil.copy(examples / "client.mjs", ".")
    Path("node_modules").symlink_to(TOOLS / "mqttjs/node_modules")
    # These runs are too short to gain from Java's optimising compiler.
    quick, classes = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"], f"{TOOLS}/paho-java/*:."
    run(
        "javac",
        *(f"-J{flag}" for flag in quick),
        "--release",
        "25",
        "-cp",
        classes,
        "-d",
        ".",
        examples / "Client.java",
    )
    run("cc", "-std=gnu23", "-Wall", "-Werror", "-o", "client", examples / "client.c", "-lmosquitto")
    return {
        "python": [TOOLS / "python/bin/python", "-B", examples / "client.py"],
        "javascript": ["node", "client.mjs"],
        "java": ["java", *quick, "-cp", classes, "Client"],
        "c": ["./client"],
    }


class Process:
    """A program whose output goes to the file NAME.log."""

    def __init__(self, stack: contextlib.ExitStack, name: str, command: Command, **variables: str) -> None:
        self.name, self.log = name, Path(f"{name}.log")
        with self.log.open("w") as log:
            self.child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=os.environ | variables
            )
        stack.callback(self.kill)

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def lines(self) -> list[str]:
        """The complete lines so far."""
        return self.log.read_text().split("\n")[:-1]

    def last(self, word: str) -> int:
        """The number of the newest reading that the program has printed after this word."""
        return max((int(line.split()[1]) for line in self.lines() if line.startswith(f"{word} ")), default=0)

    def until(self, what: str, has_happened: Callable[[Process], bool]) -> None:
        deadline = time.monotonic() + GUARD_SECONDS
        while True:
            is_over = self.child.poll() is not None or time.monotonic() > deadline
            if has_happened(self):
                return
            if is_over:
                raise Failure(f"{self.name} did not {what}")
            time.sleep(0.1)

    def until_line(self, line: str, times: int = 1) -> None:
        self.until(f'print "{line}" {times} times', lambda it: it.lines().count(line) >= times)

    def expect(self, what: str, holds: bool) -> None:
        if not holds:
            raise Failure(f"{self.name} did not {what}")

    def has_seen(self, code: str) -> bool:
        return any(line.endswith(f"after {code}") for line in self.lines())

    def expect_to_give_up(self, code: str) -> None:
        self.expect(f"give up after {code}", f"giving up after {code}" in self.lines())
        self.expect(f"exit with {GAVE_UP}", self.child.wait(GUARD_SECONDS) == GAVE_UP)


class Scenario:
    def __init__(self, stack: contextlib.ExitStack, program: Path, commands: dict[str, Command]) -> None:
        self.stack, self.program, self.commands = stack, program, commands
        self.first, self.second = self.reserve(), self.reserve()
        self.starts = 0
        certificate = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
        names = "-subj /CN=127.0.0.1 -addext subjectAltName=IP:127.0.0.1"
        run("openssl", "req", *certificate.split(), *names.split())
        Path("bifrust.toml").write_text('[auth]\nfile = "users.toml"\n')
        run(program, "user", "add", "--file", "users.toml", "--user", "device", "--all-topics", stdin="right")
        self.start_broker(self.first)
        self.manage("tenant", "create", "default")
        self.manage("client", "create", "recorder", "--user", "device", "--subscribe", "devices/+/readings")
        self.clients = [self.start_client(name, name, "right") for name in commands]

    def reserve(self) -> str:
        """An address that refuses connections until the broker listens on it, and that no other program is given."""
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def start_broker(self, tls: str) -> None:
        self.starts += 1
        ready = Path(f"ready-{self.starts}")
        flags = f"--config bifrust.toml --data data --ready-file {ready} --tls {tls} --cert cert.pem --key key.pem"
        others = "--tcp 127.0.0.1:0 --api 127.0.0.1:0 --ws off"
        command: Command = [self.program, "start", *flags.split(), *others.split()]
        self.broker = Process(self.stack, f"broker-{self.starts}", command)
        self.broker.until("start", lambda _: ready.exists())
        addresses = json.loads(ready.read_text())
        self.api = addresses["api"]
        self.login = ["--url", f"mqtt://device:right@{addresses['tcp']}", "-q", "1"]

    def start_client(self, name: str, language: str, password: str) -> Process:
        return Process(
            self.stack,
            name,
            self.commands[language],
            MQTT_BROKERS=f"{self.first},{self.second}",
            MQTT_CLIENT_ID=name,
            MQTT_USER="device",
            MQTT_PASSWORD=password,
            MQTT_CA_FILE="cert.pem",
        )

    def manage(self, *arguments: str) -> None:
        run(self.program, *arguments, "--api", self.api)

    def command(self, client: Process, text: str, *flags: str) -> None:
        run(self.program, "pub", *self.login, "-t", f"devices/{client.name}/commands", "-m", text, *flags)

    def kill_the_broker(self) -> None:
        for client in self.clients:
            client.until_line("subscribed")
            client.until_line("acknowledged 1")
        # A frozen broker dies with a reading of each client that it has not read.
        self.broker.child.send_signal(signal.SIGSTOP)
        for client in self.clients:
            client.until("send a reading", lambda it: it.last("sending") > it.last("acknowledged"))
        self.broker.kill()
        # The clients do not know this address, so the commands must wait in their sessions, across a second crash.
        self.start_broker("127.0.0.1:0")
        for client in self.clients:
            self.command(client, "queued")
        self.broker.kill()
        self.start_broker(self.second)
        connected = f"connected to {self.second}"
        for client in self.clients:
            client.until("reconnect", lambda it: any(line.startswith(connected) for line in it.lines()))
            client.expect("resume its session", f"{connected}, new session" not in client.lines())
            client.until_line("received queued")
        for client, reading in [(client, client.last("sending") + 1) for client in self.clients]:
            client.until_line(f"acknowledged {reading}")
            client.expect("keep its subscription", client.lines().count("subscribed") == 1)

    def end_the_sessions(self) -> None:
        for client in self.clients:
            self.manage("client", "kick", client.name, "--end-session")
        for client in self.clients:
            client.until_line("subscribed", times=2)
            self.command(client, "fresh")
            client.until_line("received fresh")

    def take_over_the_sessions(self) -> None:
        def has_noticed(client: Process) -> bool:
            # A client that is between two connections misses a takeover, so it is repeated.
            with contextlib.suppress(Failure, subprocess.TimeoutExpired):
                self.command(client, "mine", "--id", client.name)
                client.child.wait(timeout=2)
            return client.has_seen("0x8E")

        for client in self.clients:
            client.until("notice a takeover", has_noticed)
            client.expect_to_give_up("0x8E")

    def compare_the_readings(self) -> None:
        # The queue keeps its order, so this message is the last.
        run(self.program, "pub", *self.login, "-t", "devices/all/readings", "-m", "end")
        flags = "-c --id recorder -v -t devices/+/readings"
        recorder = Process(self.stack, "recorder", [self.program, "sub", *self.login, *flags.split()])
        recorder.until_line("devices/all/readings end")
        for client in self.clients:
            readings = range(1, client.last("acknowledged") + 1)
            lost = [one for one in readings if f"devices/{client.name}/readings {one}" not in recorder.lines()]
            client.expect(f"deliver the readings {lost}", not lost)

    def use_a_wrong_password(self) -> None:
        self.first = self.second
        for client in [self.start_client(f"{name}-wrong", name, "wrong") for name in self.commands]:
            client.until("notice the refusal", lambda it: it.has_seen("0x86"))
            client.expect_to_give_up("0x86")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--examples", type=Path, default=ROOT / "examples/clients", help="another folder of examples")
    examples = parser.parse_args().examples.resolve()
    if "BIFRUST_BIN" not in os.environ:
        sys.exit("BIFRUST_BIN must name the program bifrust")
    program = Path(os.environ["BIFRUST_BIN"]).resolve()
    check_installed()
    # The broker and its commands would take these for settings.
    for name in [name for name in os.environ if name.startswith("BIFRUST_")]:
        del os.environ[name]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), contextlib.ExitStack() as stack:
        try:
            scenario = Scenario(stack, program, build(examples))
            scenario.kill_the_broker()
            scenario.end_the_sessions()
            scenario.take_over_the_sessions()
            scenario.compare_the_readings()
            scenario.use_a_wrong_password()
        except (Failure, subprocess.TimeoutExpired) as failure:
            for log in sorted(Path().glob("*.log")):
                print(f"--- {log}", *log.read_text().splitlines()[-30:], sep="\n", file=sys.stderr)
            print(f"FAILED: {failure}", file=sys.stderr)
            return 1
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    print(f"{len(scenario.clients)} client examples pass, in {sum(it.ru_utime + it.ru_stime for it in used):.1f} CPU-s")
    return 0


if __name__ == "__main__":
    sys.exit(main())
