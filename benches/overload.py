"""The loads of queues.py in which three nodes cannot store all that they are sent."""

import concurrent.futures
import random
import time

import compare
from clients import KEEP_ALIVE, PATIENCE, Client, Failure, Ledger
from testbed import Trial

OUTSTANDING_MOST = 64
PAYLOAD_BYTES = 256
# Publishers for each persistent subscriber.
FAN_IN = 10
# A publisher sends what is due this often. With smaller writes, the clients would be the bottleneck.
ROUND_SECONDS = 1
# These reasons count messages that were not acknowledged.
UNACKNOWLEDGED = ("refused", "undelivered")


class Senders:
    """Publishers on all nodes, whose subscribers are on the next node."""

    def __init__(self, trial: Trial, count: int) -> None:
        self.trial, self.ledger = trial, Ledger(PAYLOAD_BYTES, random.randbytes)
        self.groups, self.visits = count // FAN_IN, 0
        trial.loop.connect_all(self.groups, self.subscriber, 200)
        self.publishers = trial.loop.connect_all(count, self.publisher, 200)

    def subscriber(self, index: int) -> Client:
        port, filters = self.trial.port(index + 1), [f"load/{index}"]
        return Client(self.trial.loop, port, f"subscriber-{index}", filters, self.ledger.take, is_persistent=True)

    def publisher(self, index: int) -> Client:
        return Client(self.trial.loop, self.trial.port(index % self.groups), f"publisher-{index}")

    def send(self, index: int, count: int) -> None:
        publisher = self.publishers[index]
        room = OUTSTANDING_MOST - len(publisher.outstanding)
        self.ledger.publish(publisher, f"load/{index % self.groups}", min(count, room))

    def saturate(self, seconds: float) -> float:
        """One publisher of each subscriber keeps its window full. Returns the acknowledged messages per second."""
        began, before = time.monotonic(), self.ledger.acknowledged
        while time.monotonic() - began < seconds:
            for index in range(self.groups):
                if len(self.publishers[index].outstanding) <= OUTSTANDING_MOST * 3 // 4:
                    self.send(index, OUTSTANDING_MOST)
            self.trial.loop.turn()
        return (self.ledger.acknowledged - before) / (time.monotonic() - began)

    def offer(self, rate: float, seconds: float) -> float:
        """All publishers send at this rate as far as their windows allow. Returns the acknowledged rate."""
        began, before, visits = time.monotonic(), self.ledger.acknowledged, 0
        each = rate * ROUND_SECONDS / len(self.publishers)
        while (passed := time.monotonic() - began) < seconds:
            while visits < passed / ROUND_SECONDS * len(self.publishers):
                due = int((self.visits + 1) * each) - int(self.visits * each)
                self.send(self.visits % len(self.publishers), due)
                visits, self.visits = visits + 1, self.visits + 1
            self.trial.loop.turn(0.005)
        return (self.ledger.acknowledged - before) / (time.monotonic() - began)


def probe(trial: Trial, prefix: str) -> compare.Phase:
    """The latency of a light load of the same tenant."""
    load = ["persist", "--clients", "10", "--rate", "200", "--qos", "1", "--seconds", str(trial.size(3, 1))]
    load += ["--user", "a/flood", "--subscriber-port", str(trial.port(1))]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(compare.run, trial.options.program, trial.node(0), load, prefix, "5", None, PATIENCE)
        trial.loop.until(running.done)
        return running.result()["deliver"]


def overload(trial: Trial) -> None:
    trial.start(is_cloud=True)
    loop, results, senders = trial.loop, trial.results, Senders(trial, trial.size(2000, 20))
    # This client only pings.
    idle = loop.connect_all(1, lambda _: Client(loop, trial.port(0), "idle"), 1)
    normal, ledger = probe(trial, "before"), senders.ledger
    senders.saturate(trial.size(4, 0))
    capacity = senders.saturate(trial.size(6, 1))
    results.note("rate that the nodes can store", capacity, "messages per second")
    rates, memory, own_cpu, began = [], [], time.process_time(), time.monotonic()
    for part in range(1, trial.size(12, 2) + 1):
        for client in idle + senders.publishers[::FAN_IN]:
            client.ping()
        rates.append(senders.offer(2 * capacity, trial.options.overload_seconds / trial.size(12, 2)))
        memory.append(trial.resident_mib())
        measured = f"{rates[-1]:,.0f} per second, {ledger.unanswered:,} outstanding, {memory[-1]:,.0f} MiB"
        results.row(f"part {part}", measured, "", "")
    ended, half = time.monotonic(), len(memory) // 2
    results.note("cores that the clients used", (time.process_time() - own_cpu) / (ended - began), "cores")
    # If the windows are not full, the clients were too slow to overload the nodes.
    full = ledger.unanswered / (OUTSTANDING_MOST * len(senders.publishers))
    results.add_least("fill of the publishers' windows at the end", 100 * full, "%", 50)
    results.add_least("rate of the slowest part, to the peak", min(rates) / max(*rates, capacity, 1), "x", 0.8)
    results.add("most memory in the second half, to the first", max(memory[half:]) / max(memory[:half]), "x", 1.2)
    loop.wait(trial.size(15, 0))
    after = probe(trial, "after")
    for name, key in ("median", "p50_ms"), ("99th percentile", "p99_ms"):
        results.note(f"latency before, {name}", normal["latency"][key], "ms")
        results.add(f"latency 15 s after, {name}", after["latency"][key], "ms", round(2 * normal["latency"][key], 1))
    results.add_lost("lost by the light load", normal["lost"] + after["lost"])
    loop.until_none(ledger.under_way, 10)
    unanswered = [time.monotonic() - it.pinged_at for it in loop.clients.values() if it.pinged_at]
    results.add("longest wait for PINGRESP", max([loop.longest_ping, *unanswered]), "s", KEEP_ALIVE)
    results.note("longest wait for PUBACK", max(ledger.answer_times, default=0), "s")
    dropped = int(trial.metric("bifrust_messages_dropped_total", without=UNACKNOWLEDGED))
    counts = f"{ledger.acknowledged:,}; {ledger.acknowledged - ledger.missing():,}; {dropped:,}"
    results.row("acknowledged; arrived; counted as dropped", counts, "", "")
    trial.add_losses(ledger, dropped)


def no_leader(trial: Trial) -> None:
    """Two of three nodes are killed, and a client of the third one publishes to a persistent session."""
    trial.start()
    loop, ledger = trial.loop, Ledger(PAYLOAD_BYTES)
    loop.connect_all(1, lambda _: Client(loop, trial.port(0), "away", ["t"], is_persistent=True), 1, Client.leave)
    (publisher,) = loop.connect_all(1, lambda _: Client(loop, trial.port(0), "publisher"), 1)
    ledger.publish(publisher, "t")
    if not loop.until(lambda: ledger.acknowledged):
        raise Failure("the first message was not acknowledged")
    for broker in trial.brokers[1:]:
        broker.process.kill()
        broker.process.wait()
    began = time.monotonic()
    ledger.publish(publisher, "t")
    loop.until(lambda: not ledger.unanswered, 70)
    if not loop.disconnects.pop("DISCONNECT 0x89", 0):
        raise Failure(f"no DISCONNECT 0x89 after {time.monotonic() - began:.0f} s; {ledger.acknowledged} of 2 PUBACKs")
    trial.results.add("until DISCONNECT 0x89", time.monotonic() - began, "s", 12)
