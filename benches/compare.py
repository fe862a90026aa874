#!/usr/bin/env python3
"""Compare BifRust with mosquitto, rumqttd and NATS, scenario by scenario.

The brokers take turns in each scenario, each time in a new process, and the scenarios are
repeated. What counts is messages received (or stored, or connections made) per CPU-second of the
broker's own process, as the operating system accounts for it: wall times on a shared machine say
little. A peer gets a smaller load where the full one would take too long, and the output says so.
A peer that loses messages gets no figure.

    cargo build --profile measure -p bifrust && benches/compare.py
    benches/compare.py --program target/release/bifrust --repeats 5 --separate-cores
    benches/compare.py --peers mosquitto,NATS --markdown docs/reference/benchmarks.md
    benches/compare.py --only p2p-qos1,churn --peers mosquitto
    benches/compare.py --against ../before/target/measure/bifrust --repeats 5 --together
    benches/compare.py --against ../before/target/measure/bifrust --peers mosquitto,NATS
"""

import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import random
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

import command_line
import peers

# The figures of one phase of `bifrust bench --json`, and the phases of one run by name.
Phase = dict[str, Any]
Report = dict[str, Phase]
# name, arguments, the phase that counts, the least ratio to mosquitto
Scenario = tuple[str, list[str] | None, str, float]
# scenario, broker
Cell = tuple[str, str]
Results = dict[Cell, list[Phase]]
# Why a cell has no figure.
Reasons = dict[Cell, str]

P2P = ["p2p", "--clients", "100", "--size", "64", "--window", "1000"]
FAN_IN = ["fan-in", "--clients", "200", "--size", "64", "--window", "1000"]
FAN_OUT = ["fan-out", "--clients", "500", "--size", "64", "--window", "16"]
SHARED = ["shared", "--clients", "20", "--members", "5", "--size", "64", "--window", "1000"]
# These loads are steady at once. Stored messages need longer, so that flushes and compactions count too.
TIMED = ["--seconds", "2", "--warm-up", "0.5"]
STORED = ["--seconds", "6", "--warm-up", "1"]

SCENARIOS: list[Scenario] = [
    ("p2p-qos0", [*P2P, *TIMED, "--qos", "0"], "deliver", 1.5),
    ("p2p-qos1", [*P2P, *TIMED, "--qos", "1"], "deliver", 2.0),
    ("p2p-qos2", [*P2P, *TIMED, "--qos", "2"], "deliver", 1.5),
    ("fan-in-qos0", [*FAN_IN, *TIMED, "--qos", "0"], "deliver", 1.5),
    ("fan-in-qos1", [*FAN_IN, *TIMED, "--qos", "1"], "deliver", 1.5),
    ("fan-out-qos0", [*FAN_OUT, *TIMED, "--qos", "0"], "deliver", 2.0),
    ("fan-out-qos1", [*FAN_OUT, *TIMED, "--qos", "1"], "deliver", 2.0),
    ("shared-qos1", [*SHARED, *TIMED, "--qos", "1"], "deliver", 1.5),
    (
        "unbatched",
        ["p2p", "--clients", "1000", "--size", "256", "--rate", "5000", "--qos", "1", *TIMED],
        "deliver",
        0.7,
    ),
    (
        "persistent-online",
        ["persist", "--clients", "100", "--size", "64", "--window", "1000", "--qos", "1", *STORED],
        "deliver",
        0.4,
    ),
    ("offline-store", None, "store", 0.4),
    ("offline-drain", None, "drain", 0.6),
    ("retain-store", None, "store", 0.4),
    ("retain-deliver", None, "deliver", 0.8),
    (
        "subscribe",
        ["subscribe", "--clients", "100", "--filters", "2000", "--messages", "1", "--hold", "0"],
        "subscribe",
        0.4,
    ),
    ("churn", ["churn", "--clients", "50", "--seconds", "2"], "churn", 0.5),
]
# Two phases of one run: the second row of each pair uses the report of the first one.
SHARED_RUNS = {
    "offline-store": ["offline", "--clients", "400", "--messages", "500", "--size", "256", "--qos", "1"],
    "retain-store": ["retain", "--messages", "100000", "--qos", "1"],
}
SECOND_PHASES = {"offline-drain": "offline-store", "retain-deliver": "retain-store"}
# Smaller loads, where a peer would need far more time than the other brokers.
SMALLER = {
    ("fan-out-qos1", "NATS"): "--clients 100",
    ("unbatched", "NATS"): "--clients 200 --rate 1000",
    ("offline-store", "NATS"): "--clients 40",
    ("retain-store", "NATS"): "--messages 5000",
    ("subscribe", "NATS"): "--clients 20",
}
UNBATCHED_P99_RATIO = 3.0
# The largest values of a load with --short.
SHORT = {"--clients": 20, "--seconds": 1, "--warm-up": 0, "--messages": 20_000, "--filters": 500}
# Below the ports that Linux gives to outgoing connections and to listeners on port 0.
UNTRIED_PORTS = random.sample(range(10_000, 32_000), 22_000)
# Minimum ratio to the throughput of an earlier build.
AGAINST_LEAST = 0.9

# So high that nothing is dropped; durability stays the default.
BIFRUST = """
[settings]
SessionInboxSize = 10000000
SessionInboxBytes = 17179869184
ReceivingMaximum = 65535
MaxInflight = 65535
"""


class Broker:
    """A running broker: its process, its MQTT port and, for BifRust, the address of its API and its TLS port."""

    def __init__(
        self, name: str, process: subprocess.Popen[bytes], port: int, api: str | None = None, tls_port: int = 0
    ) -> None:
        self.name, self.process, self.port, self.api, self.tls_port = name, process, port, api, tls_port

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process, from its clock as in clock_getcpuclockid(3). The ticks in /proc last 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)


def free_port() -> int:
    """A port that the system will not give to another socket before a broker listens on it."""
    while True:
        port = UNTRIED_PORTS.pop()
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port


def wait_for(port: int, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 20
    while time.monotonic() < deadline:
        if process.poll() is not None:
            sys.exit(f"the broker ended with {process.returncode}")
        try:
            socket.create_connection(("127.0.0.1", port), 1).close()
            return
        except OSError:
            time.sleep(0.05)
    sys.exit("the broker does not listen after 20 s")


def start_peer(name: str, folder: pathlib.Path, mqtt_version: str) -> Broker:
    port = free_port()
    log = open(folder / "peer.log", "w")
    process = subprocess.Popen(peers.command(name, folder, port, mqtt_version), stdout=log, stderr=log)
    wait_for(port, process)
    return Broker(name, process, port)


def start_bifrust(program: pathlib.Path, folder: pathlib.Path, name: str, is_dev: bool = True) -> Broker:
    return wait_until_ready(launch_bifrust(program, folder, name, is_dev), folder, name)


def launch_bifrust(
    program: pathlib.Path,
    folder: pathlib.Path,
    name: str,
    is_dev: bool = True,
    more: str = "",
    environment: dict[str, str] | None = None,
) -> subprocess.Popen[bytes]:
    config, ready = folder / f"{name}.toml", folder / f"{name}.ready"
    config.write_text(BIFRUST + more)
    log = open(folder / f"{name}.log", "w")
    return subprocess.Popen(
        [str(program), "start", "--config", str(config), "--data", str(folder / name)]
        + (["--dev"] if is_dev else [])
        + ["--tcp", "127.0.0.1:0", "--ws", "127.0.0.1:0", "--api", "127.0.0.1:0"]
        + ["--ready-file", str(ready)],
        env={**os.environ, **(environment or {})},
        stdout=log,
        stderr=log,
    )


def wait_until_ready(process: subprocess.Popen[bytes], folder: pathlib.Path, name: str) -> Broker:
    ready = folder / f"{name}.ready"
    deadline = time.monotonic() + 30
    while not ready.exists():
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit((folder / f"{name}.log").read_text())
        time.sleep(0.05)
    addresses = json.loads(ready.read_text())
    port, tls_port = (int((addresses.get(kind) or ":0").rsplit(":", 1)[1]) for kind in ("tcp", "tls"))
    return Broker(name, process, port, addresses["api"], tls_port)


def shortened(arguments: list[str]) -> list[str]:
    """The arguments of `bifrust bench` for a short run, with values of at most those in SHORT."""
    if "--seconds" in arguments and "--rate" not in arguments and arguments[0] != "churn":
        # A number of messages takes the same CPU time on a busy machine, and a number of seconds does not.
        at, receivers = arguments.index("--seconds"), SHORT["--clients"] if arguments[0] == "fan-out" else 1
        arguments = [*arguments[:at], "--messages", str(SHORT["--messages"] // receivers), *arguments[at + 2 :]]
    pairs = zip(["", *arguments], arguments, strict=False)
    return [str(SHORT[flag]) if flag in SHORT and float(value) > SHORT[flag] else value for flag, value in pairs]


def run(
    program: pathlib.Path,
    broker: Broker,
    arguments: list[str],
    prefix: str,
    version: str,
    pids: str | None = None,
    timeout: float = 600,
) -> Report:
    command = [str(program), "bench", *arguments, "--port", str(broker.port), "--json", "--quiet"]
    command += ["--pid", pids or str(broker.process.pid), "--prefix", prefix, "--mqtt-version", version]
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout)
    if not done.stdout:
        sys.exit(f"{broker.name}: {' '.join(command)}\n{done.stderr}")
    report = json.loads(done.stdout)
    return {phase["name"]: phase for phase in report["phases"]}


def run_peer(
    program: pathlib.Path, servers: list[Broker], arguments: list[str], prefix: str, version: str, timeout: float
) -> Report | str:
    """The phases of a run against a peer, or the reason why the peer gets no figure."""
    pids = ",".join(str(server.process.pid) for server in servers)
    try:
        report = run(program, servers[0], arguments, prefix, version, pids, timeout)
    except subprocess.TimeoutExpired:
        return f"not done in {timeout} s"
    except SystemExit as error:
        print(error, file=sys.stderr)
        # The error of `bifrust bench` ends with its cause.
        return str(error).strip().splitlines()[-1].rpartition(": ")[2]
    # A broker that drops messages has less to do, so its figures cannot be compared.
    lost = sum(phase["lost"] for phase in report.values())
    return f"lost {lost:,} messages" if lost else report


@contextlib.contextmanager
def on_core(index: int, options: argparse.Namespace) -> Iterator[None]:
    """With --separate-cores, processes that start in this block get one core."""
    allowed = os.sched_getaffinity(0)
    if options.separate_cores:
        os.sched_setaffinity(0, [sorted(allowed)[index]])
    try:
        yield
    finally:
        os.sched_setaffinity(0, allowed)


def run_once(name: str, arguments: list[str], options: argparse.Namespace) -> Report | str:
    """The phases of one run against a new process of this broker, or the reason why a peer gets no figure."""
    if reason := peers.unsupported(name, arguments[0]):
        return reason
    arguments = shortened(arguments) if options.short else arguments
    version = peers.version(name, options.mqtt_version)
    with tempfile.TemporaryDirectory(dir=options.folder) as temporary:
        folder = pathlib.Path(temporary)
        folder.chmod(0o777)
        with on_core(0, options):
            if name in peers.PEERS:
                broker = start_peer(name, folder, version)
            else:
                broker = start_bifrust(options.against if name == "before" else options.program, folder, name)
        try:
            with on_core(1, options):
                if name in peers.PEERS:
                    return run_peer(options.program, [broker], arguments, "bench", version, options.timeout)
                return run(options.program, broker, arguments, "bench", version, timeout=options.timeout)
        finally:
            broker.stop()


def measure(names: list[str], chosen: list[Scenario], options: argparse.Namespace) -> tuple[Results, Reasons]:
    """The figures of each repeat, by scenario and broker. A peer that has failed a scenario does not repeat it."""
    results: Results = {}
    failed: Reasons = {}
    for repeat in range(options.repeats):
        reports: dict[Cell, Report | str] = {}
        for scenario, arguments, phase, _ in chosen:
            source = SECOND_PHASES.get(scenario, scenario)
            arguments = arguments or SHARED_RUNS[source]
            if options.together and (source, "bifrust") not in reports:
                with concurrent.futures.ThreadPoolExecutor() as pool:
                    runs = {(source, name): pool.submit(run_once, name, arguments, options) for name in names[:2]}
                reports |= {key: run.result() for key, run in runs.items()}
            for name in names[::-1] if repeat % 2 else names:
                if (scenario, name) in failed:
                    continue
                if (source, name) not in reports:
                    sized = peers.resized(arguments, SMALLER.get((source, name), ""))
                    reports[source, name] = run_once(name, sized, options)
                report = reports[source, name]
                if isinstance(report, str):
                    print(f"{scenario:18} {name:10} {report}", file=sys.stderr)
                    failed[scenario, name] = report
                    results.pop((scenario, name), None)
                    continue
                figures = report[phase]
                results.setdefault((scenario, name), []).append(figures)
                print(f"{scenario:18} {name:10} {figures.get('per_cpu_second') or 0:>10.0f}/CPU-s", file=sys.stderr)
    return results, failed


def median(figures: list[Phase], key: str) -> float:
    return statistics.median(float(figure.get(key) or 0) for figure in figures)


def ratio_to_best(rates: dict[str, float]) -> str:
    best = max((name for name in rates if name in peers.PEERS), key=lambda name: rates[name], default="")
    return f"{rates['bifrust'] / rates[best]:.2f}x {best}" if rates.get(best) else ""


def rates_of(results: Results, cell: Cell) -> list[float]:
    return [float(phase.get("per_cpu_second") or 0) for phase in results[cell]]


def markdown(head: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, ["---"] * len(head), *rows])


def spread_table(loads: list[str], results: Results, own: str) -> str:
    """Compares the runs of `own` with those of "before". The spread is the wider of their two ranges."""
    rows = []
    for load in loads:
        both = [rates_of(results, (load, name)) for name in (own, "before")]
        new, old = (statistics.median(rates) for rates in both)
        cells = [f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})" for rates in both]
        is_clear = len(both[0]) > 1 and abs(new - old) > max(max(rates) - min(rates) for rates in both)
        verdict = "better" if new > old else "worse"
        rows.append([load, *cells, f"{new / old:.2f}x" if old else "", verdict if is_clear else ""])
    return markdown(["Median (lowest to highest run)", "BifRust", "before", "Factor", "Beyond the spread"], rows)


def print_smaller(results: Results, smaller: dict[Cell, str], second_phases: dict[str, str]) -> None:
    """Says which figures come from a smaller load."""
    sizes = {(load, name): smaller.get((second_phases.get(load, load), name)) for load, name in results}
    if lines := [f"- {load}, {name}: `{size}`" for (load, name), size in sizes.items() if size]:
        print("\nSmaller loads:\n", *lines, sep="\n")


def table(
    names: list[str], chosen: list[Scenario], results: Results, failed: Reasons, options: argparse.Namespace
) -> tuple[str, list[str]]:
    cores = "a core each" if options.separate_cores else "shared cores"
    cores = "both on one core" if options.together else cores
    has_peers = names[-1] in peers.PEERS
    head = [f"Per CPU-second, {cores}", "BifRust", *names[1:]]
    head += (["Ratio"] if options.against else []) + (["Ratio to the best peer"] if has_peers else [])
    rows, failures = [], []
    base = "before" if options.against else "mosquitto"
    for scenario, _, _, least in chosen:
        least = options.least if options.against else least
        runs = {name: results[scenario, name] for name in names if (scenario, name) in results}
        rates = {name: median(figures, "per_cpu_second") for name, figures in runs.items()}
        missing = {name: failed.get((scenario, name), "") for name in names}
        ratio = rates["bifrust"] / rates[base] if rates.get(base) else float("inf")
        if options.together:
            pairs = zip(runs["bifrust"], runs[base], strict=True)
            ratio = statistics.median(new["per_cpu_second"] / old["per_cpu_second"] for new, old in pairs)
        ratios = ([f"{ratio:.2f}x"] if options.against else []) + ([ratio_to_best(rates)] if has_peers else [])
        rows.append([scenario, *(f"{rates[name]:,.0f}" if name in rates else missing[name] for name in names), *ratios])
        if ratio < least and not options.short:
            failures.append(f"{scenario}: {ratio:.2f}x {base}, at least {least}x is required")
        if wrong := sum(figure["lost"] + figure["duplicates"] for figure in runs["bifrust"]):
            failures.append(f"{scenario}: BifRust lost or doubled {wrong} messages")
        if scenario == "unbatched":
            p99 = {name: median([run["latency"] for run in figures], "p99_ms") for name, figures in runs.items()}
            times = p99["bifrust"] / p99[base] if p99.get(base) else 0
            cells = (f"{p99[name]:.2f} ms" if name in p99 else missing[name] for name in names)
            rows.append(["unbatched, 99th percentile", *cells, f"{times:.2f}x {base}" if times else ""])
            rows[-1] += [""] * (len(head) - len(rows[-1]))
            if times > UNBATCHED_P99_RATIO and not options.short:
                failures.append(f"unbatched: 99th percentile {times:.2f}x {base}")
    return markdown(head, rows), failures


def replace_table(path: pathlib.Path, text: str) -> None:
    """Replaces the table that begins with the same line. The rest of the file is unchanged."""
    page = path.read_text()
    start = page.find(text.partition("\n")[0])
    if start < 0:
        sys.exit(f"{path} has no table with the first line of the one above; paste it there by hand once")
    end = page.index("\n\n", start)
    path.write_text(page[:start] + text.rstrip("\n") + page[end:])


def main() -> None:
    parser = command_line.parser(__doc__)
    parser.add_argument("--against", type=command_line.program, help="an earlier build of bifrust to compare with")
    parser.add_argument("--peers", help=f"comma-separated; default: {','.join(peers.PEERS)}, or none with --against")
    parser.add_argument("--separate-cores", action="store_true", help="one core for the broker, another for the load")
    parser.add_argument(
        "--together",
        action="store_true",
        help="with --against: both builds share one core at the same time, and their loads another,\n"
        "so that changes of the machine's speed affect both alike; the ratio is the median of the pairs",
    )
    parser.add_argument("--timeout", default=90, type=int, help="maximum seconds of one run")
    parser.add_argument("--least", default=AGAINST_LEAST, type=float, help="minimum ratio with --against")
    parser.add_argument("--repeats", default=3, type=int)
    parser.add_argument("--only", help="comma-separated names of scenarios")
    parser.add_argument("--mqtt-version", default="5", choices=["3.1.1", "5"])
    parser.add_argument("--folder", help="a folder on a real disk for the brokers' data")
    parser.add_argument("--markdown", type=pathlib.Path, help="put the table in the place of the one in that file")
    options = command_line.parse(parser, repeats=1)
    folder = options.folder or tempfile.gettempdir()
    kind = subprocess.run(["stat", "-f", "-c", "%T", folder], capture_output=True, text=True).stdout.strip()
    if kind in ("tmpfs", "ramfs") and not options.short:
        sys.exit(f"{folder} is in memory, where a sync costs nothing: name a folder on a disk with --folder")
    if options.together and not options.against:
        sys.exit("--together needs --against")
    options.separate_cores |= options.together
    if options.separate_cores and len(os.sched_getaffinity(0)) < 2:
        sys.exit("--separate-cores and --together need two cores")
    known = [row[0] for row in SCENARIOS]
    only = options.only.split(",") if options.only else known
    others = options.peers.split(",") if options.peers else [] if options.against else list(peers.PEERS)
    for names, valid in ((only, known), (others, list(peers.PEERS))):
        if unknown := set(names) - set(valid):
            sys.exit(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(valid)}")
    for name in others:
        peers.program(name)
    names = ["bifrust", *(["before"] if options.against else []), *others]
    chosen = [row for row in SCENARIOS if row[0] in only]
    results, failed = measure(names, chosen, options)
    text, failures = table(names, chosen, results, failed, options)
    print(text)
    print_smaller(results, SMALLER, SECOND_PHASES)
    if options.against:
        print("\n" + spread_table([row[0] for row in chosen], results, "bifrust"))
    if options.markdown:
        replace_table(options.markdown, text)
    if failures:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    main()
