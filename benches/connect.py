#!/usr/bin/env python3
"""How fast does bifrust-connect catch up after an outage, and with how much memory?

1,000,000 messages of 64 bytes wait at a broker, with their origins. Then the connector passes them on to another
broker, to PostgreSQL and to Kafka, one after the other, and brings the records in Kafka to a broker. What counts is the
CPU time and peak memory of the connector alone. Mosquitto's bridge does the first of these for comparison; it is broker
and bridge in one process, and holds its queue in memory. The script ends with exit code 1 if a goal is missed.
tests/install installs the servers.

    cargo build --profile measure -p bifrust -p bifrust-connect && benches/connect.py
"""

import argparse
import contextlib
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator

import command_line
import compare
import goals
import peers

SERVERS = command_line.ROOT / "crates/node/connect/tests/servers"
JARS = command_line.ROOT / "target/tools/kafka"
# The least number of messages per CPU-second.
GOALS = {"mqtt": 100_000, "postgres": 50_000, "kafka": 100_000, "Kafka to MQTT": 100_000}
TARGETS = ["mqtt", "postgres", "kafka"]
MEMORY_MIB = 64
WAIT_SECONDS = 900


@contextlib.contextmanager
def running(folder: pathlib.Path, name: str, *command: object) -> Iterator[subprocess.Popen[bytes]]:
    with open(folder / f"{name}.log", "w") as log:
        process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def until(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"after {WAIT_SECONDS} s, still not: {what}")
        time.sleep(0.2)


def metric(address: object, pattern: str) -> float:
    """The sum of the series that match; 0 while the port is closed."""
    try:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        text = opener.open(f"http://{address}/metrics").read().decode()
    except OSError:
        return 0
    return sum(float(value) for value in re.findall(rf"^{pattern}\S* (\S+)$", text, re.M))


def peak_mib(pid: int) -> float:
    return int(pathlib.Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def fill(options: argparse.Namespace, port: int) -> None:
    lines = "".join(f"{number:064}\n" for number in range(options.messages))
    command = [options.program, "pub", "-p", str(port), "-i", "device", "-t", "sensors/hall/1", "-q", "1", "-l"]
    subprocess.run(command, input=lines.encode(), check=True)


@contextlib.contextmanager
def target(kind: str, folder: pathlib.Path, cloud: compare.Broker) -> Iterator[str]:
    """Runs a target, and yields its keys in the connector's config."""
    if kind == "mqtt":
        yield f'url = "mqtt://127.0.0.1:{cloud.port}"\nclient_id = "edge"'
        return
    home, port = folder / kind, compare.free_port()
    home.mkdir()
    if kind == "postgres":
        command: list[object] = [SERVERS / "postgres.sh", home, port]
        keys = f'url = "postgresql://postgres@127.0.0.1:{port}"\ntable = "messages"\ncreate_table = true'
    else:
        if not (JARS / "installed").exists():
            sys.exit("Kafka is missing: run tests/install")
        command = [SERVERS / "kafka.sh", "run", JARS, home, port, compare.free_port()]
        keys = f'servers = ["127.0.0.1:{port}"]\ntopic = "messages"'
    with running(folder, kind, *command):
        yield keys


def loads(kind: str, keys: str, edge: compare.Broker, cloud: compare.Broker) -> dict[str, str]:
    """The connector's configs for a target, by the name of their load."""

    def config(source: compare.Broker, topic: str, more: str = "") -> str:
        return (
            f'[source]\nurl = "mqtt://127.0.0.1:{source.port}"\n'
            f"[routes.{kind}]\ntopics = [{topic}]\n[routes.{kind}.{kind}]\n{keys}\n{more}"
        )

    configs = {kind: config(edge, '"sensors/#"')}
    if kind == "kafka":
        inward = '{ filter = "sensors/#", direction = "in" }'
        configs["Kafka to MQTT"] = config(cloud, inward, 'group = "bench"\nstart_from = "earliest"\n')
    return configs


def catch_up(options: argparse.Namespace, folder: pathlib.Path, load: str, text: str) -> tuple[float, float]:
    """Messages per CPU-second of the connector, and its peak memory in MiB."""
    address, config = f"127.0.0.1:{compare.free_port()}", folder / "connect.toml"
    config.write_text(f'{text}[metrics]\naddress = "{address}"\n')
    began = time.monotonic()
    with running(
        folder, "connect", options.program.with_name("bifrust-connect"), "start", "--config", config
    ) as process:
        delivered = r'bifrust_connect_messages_total\S*"delivered"'
        until(f"{load}: all messages are delivered", lambda: metric(address, delivered) >= options.messages)
        print(f"{load}: {time.monotonic() - began:.0f} s, with the start of the target", file=sys.stderr)
        return options.messages / compare.cpu_seconds(process.pid), peak_mib(process.pid)


def mosquitto_catches_up(
    options: argparse.Namespace, folder: pathlib.Path, cloud: compare.Broker
) -> tuple[float, float]:
    """The same for Mosquitto, from the end of the outage on."""
    port, config, received = compare.free_port(), folder / "mosquitto.conf", "bifrust_messages_received_total"
    config.write_text(
        f"listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nmax_inflight_messages 1000\n"
        f"set_tcp_nodelay true\nconnection cloud\naddress 127.0.0.1:{cloud.port}\nnotifications false\n"
        "keepalive_interval 3600\ntopic sensors/# out 1\n"
    )
    before = metric(cloud.api, received)
    with running(folder, "mosquitto", peers.program("mosquitto"), "-c", config) as process:
        compare.wait_for(port, process)
        until("the bridge is connected", lambda: metric(cloud.api, "bifrust_connections") >= 1)
        time.sleep(1)
        cloud.process.send_signal(signal.SIGSTOP)
        try:
            fill(options, port)
            spent = compare.cpu_seconds(process.pid)
        finally:
            cloud.process.send_signal(signal.SIGCONT)
        until("the bridge has sent all", lambda: metric(cloud.api, received) >= before + options.messages)
        return options.messages / (compare.cpu_seconds(process.pid) - spent), peak_mib(process.pid)


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--folder", type=pathlib.Path, help="where data folders are made")
    parser.add_argument("--messages", default=1_000_000, type=int)
    parser.add_argument("--only", nargs="+", default=[*TARGETS, "mosquitto"], choices=[*TARGETS, "mosquitto"])
    options = command_line.parse(parser, messages=3000)
    kinds, results = [kind for kind in TARGETS if kind in options.only], goals.Results(options)
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary, contextlib.ExitStack() as stack:
        folder = pathlib.Path(temporary)
        folder.chmod(0o711)  # PostgreSQL gives up the rights of root.
        edge, cloud = (compare.start_bifrust(options.program, folder, name) for name in ("edge", "cloud"))
        stack.callback(edge.stop)
        stack.callback(cloud.stop)

        def manage(words: str) -> None:
            subprocess.run([options.program, *words.split(), "--api", str(edge.api)], check=True, stdout=sys.stderr)

        manage("tenant create dev --setting MessageOrigin=true")
        for kind in kinds:
            limits = f"--max-messages {options.messages} --max-bytes {1 << 30}"
            manage(f"client create connect-{kind} --subscribe sensors/# --origin {limits}")
        fill(options, edge.port)
        for kind in kinds:
            with target(kind, folder, cloud) as keys:
                for load, config in loads(kind, keys, edge, cloud).items():
                    rate, mib = catch_up(options, folder, load, config)
                    print(f"{load}: {rate:,.0f} messages per CPU-second, {mib:.1f} MiB", flush=True)
                    results.add(f"{load}: CPU time of a message", 1e6 / rate, "us", 1e6 / GOALS[load])
                    results.add(f"{load}: memory at its most", mib, "MiB", MEMORY_MIB)
        if "mosquitto" in options.only:
            rate, mib = mosquitto_catches_up(options, folder, cloud)
            print(f"Mosquitto's bridge: {rate:,.0f} messages per CPU-second, {mib:.1f} MiB")
    results.print()
    sys.exit(results.failed)


if __name__ == "__main__":
    main()
