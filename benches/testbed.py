"""What several benchmarks share: their options, new nodes for each load, and the figures of these nodes."""

import argparse
import contextlib
import dataclasses
import gc
import pathlib
import resource
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator

import command_line
import compare
import goals
import nodes
from clients import PATIENCE, Failure, Ledger, Loop

MIB = 1 << 20
# What a cloud disk adds to every sync.
SYNC_MS = 2
NODES = {1: "one node", 3: "three nodes", 6: "six nodes"}


@dataclasses.dataclass
class Trial:
    """One load with one program."""

    options: argparse.Namespace
    program: pathlib.Path
    node_count: int
    folder: pathlib.Path
    results: goals.Results
    loop: Loop
    stack: contextlib.ExitStack
    brokers: list[compare.Broker] = dataclasses.field(default_factory=list)

    def size(self, full: int, short: int) -> int:
        return short if self.options.short else full

    def start(self, config: str = "", is_cloud: bool = False, is_dev: bool = True, **environment: str) -> None:
        """Starts the nodes, and waits until a cluster has three copies of its data."""
        environment |= cloud_disk(self.folder) if is_cloud else {}
        started = nodes.started(self.program, self.folder, self.node_count, is_dev, config, environment=environment)
        self.brokers = self.stack.enter_context(started)

    def run(self, *arguments: str) -> str:
        """Runs a command of the command line against the first node."""
        command = [str(self.program), *arguments, "--api", str(self.brokers[0].api)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
        if not done.stdout:
            raise Failure(f"{' '.join(arguments)}: {done.stderr}")
        return done.stdout

    def declare(self, group: str, tenant: str) -> None:
        """Follows the option --declared."""
        if self.options.declared:
            self.run("group", "declare", group, "--tenant", tenant)

    def node(self, index: int) -> compare.Broker:
        return self.brokers[index % len(self.brokers)]

    def port(self, index: int) -> int:
        return self.node(index).port

    def cpu_seconds(self) -> float:
        return sum(compare.cpu_seconds(broker.process.pid) for broker in self.brokers)

    def accounted(self, file: str, field: str) -> list[int]:
        """A number that the operating system keeps for each node in a file of /proc."""
        texts = (pathlib.Path(f"/proc/{broker.process.pid}/{file}").read_text() for broker in self.brokers)
        return [int(text.split(f"\n{field}:")[1].split()[0]) for text in texts]

    def resident_mib(self, field: str = "VmRSS") -> float:
        """The memory of the largest node."""
        return max(self.accounted("status", field)) / 1024

    def metric(self, name: str, without: tuple[str, ...] = ()) -> float:
        """The sum over all nodes, and over all labels except those with a value in `without`."""
        total = 0.0
        for broker in self.brokers:
            with urllib.request.urlopen(f"http://{broker.api}/metrics", timeout=PATIENCE) as answer:
                lines = answer.read().decode().splitlines()
            lines = [line for line in lines if line.startswith((f"{name} ", f"{name}{{"))]
            total += sum(float(line.split()[-1]) for line in lines if not any(f'"{it}"' in line for it in without))
        return total

    @contextlib.contextmanager
    def costs(self, prefix: str, ledger: Ledger) -> Iterator[None]:
        """Reports what all nodes together spend on each message that arrives meanwhile."""

        def totals() -> tuple[float, float, float]:
            syncs, written = self.metric("bifrust_sync_seconds_count"), sum(self.accounted("io", "write_bytes"))
            return 1e6 * self.cpu_seconds(), 1000 * syncs, written

        before, arrived = totals(), ledger.arrived
        yield
        rows = (
            ("CPU time of a message", "us"),
            ("syncs for 1,000 messages", "syncs"),
            ("written for a message", "bytes"),
        )
        for (name, unit), now, then in zip(rows, totals(), before, strict=True):
            self.results.note(prefix + name, (now - then) / max(ledger.arrived - arrived, 1), unit)

    def add_losses(self, ledger: Ledger, dropped: int = 0) -> None:
        lost = "lost without being counted as dropped" if dropped else "acknowledged and lost"
        self.results.add_lost(lost, ledger.missing() - dropped)
        self.results.add_lost("refused or not answered", len(ledger.sent_at) - ledger.acknowledged)
        self.results.add_lost("duplicates", ledger.duplicates)


@dataclasses.dataclass(frozen=True)
class Load:
    run: Callable[[Trial], None]
    node_counts: tuple[int, ...] = (1, 3)


def cloud_disk(folder: pathlib.Path) -> dict[str, str]:
    """The environment of a process whose syncs are delayed by the library of the fault tests."""
    library, state = folder / "sick.so", folder / "sick.state"
    source = command_line.ROOT / "tests/fault/preload/sick.c"
    subprocess.run(["cc", "-std=gnu23", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
    state.write_bytes(struct.pack("=3Q", SYNC_MS, 0, 0))
    return {"LD_PRELOAD": str(library), "SICK_DISK": str(state)}


def run_load(
    load: Load, options: argparse.Namespace, program: pathlib.Path, node_count: int, results: goals.Results
) -> None:
    """A load that fails does not keep the next one from running."""
    began = time.monotonic()
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.folder)))
        loop = stack.enter_context(contextlib.closing(Loop()))
        try:
            load.run(Trial(options, program, node_count, folder, results, loop, stack))
        except (Failure, OSError, SystemExit, subprocess.SubprocessError) as error:
            results.add_failure(" ".join(str(error).split())[-400:])
            for log in sorted(folder.glob("*.log")):
                print(f"the end of {log.name}:\n{log.read_text()[-1000:]}", file=sys.stderr)
        reasons = "".join(f"; {count:,} by {reason}" for reason, count in loop.disconnects.items())
        results.add_lost("refused or disconnected", loop.disconnects.total(), f"clients{reasons}")
    gc.collect()
    print(f"{results.prefix}took {time.monotonic() - began:.0f} s", file=sys.stderr)


def parser(description: str | None, node_counts: tuple[int, ...] = (1, 3)) -> argparse.ArgumentParser:
    parser = command_line.parser(description)
    parser.add_argument("--against", type=command_line.program, help="another build of bifrust, run after each load")
    parser.add_argument("--folder", type=pathlib.Path, help="a folder on a real disk for the nodes' data")
    parser.add_argument("--nodes", type=int, choices=node_counts, help="run only on this many nodes")
    return parser


def prepare(options: argparse.Namespace, judges_speed: bool = False) -> tuple[goals.Results, goals.Results]:
    """Prepares this process for many clients. Returns the results of --program and --against, which share a table."""
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    # The nodes keep their default settings.
    compare.BIFRUST = ""
    # A collection among many clients would show in the latencies.
    gc.disable()
    results, before = goals.Results(options, judges_speed), goals.Results(options, judges_speed=False)
    before.rows = results.rows
    return results, before


def run_all(loads: dict[str, Load], options: argparse.Namespace, judges_speed: bool = False) -> None:
    """Prints the figures and exits.

    Losses, duplicates and disconnects of --program make the exit code 1. With `judges_speed`, so do missed limits.
    """
    results, before = prepare(options, judges_speed)
    for name, load in loads.items():
        for count in [it for it in load.node_counts if options.nodes in (None, it)]:
            results.prefix = f"{name}, {NODES[count]}: "
            before.prefix = f"before: {results.prefix}"
            run_load(load, options, options.program, count, results)
            if options.against:
                run_load(load, options, options.against, count, before)
    results.print()
    sys.exit(results.failed)
