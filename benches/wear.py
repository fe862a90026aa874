#!/usr/bin/env python3
"""The bytes that a single node writes to its disk in a day, for five retained values of QoS 0 a second.

    default          the default settings
    leader-memory    with Durability = "leader-memory"

Each load sends for a minute. The bytes are the pages that Linux counts for the node (write_bytes in /proc/PID/io),
without the file system's own journal and later compactions. A folder in memory (tmpfs) gives 0; use --folder then.
The script ends with exit code 1 if a topic has no retained message afterwards.

    cargo build --profile measure -p bifrust && benches/wear.py
    benches/wear.py --against OTHER/bifrust
"""

import time
from functools import partial

import command_line
import floods
import testbed
from clients import Client
from testbed import Load, Trial

# Each sensor sends one value a second.
SENSORS = 5
DAY_SECONDS = 86_400
# An idle node passes its unsynced writes to the operating system every 2 s.
SETTLE_SECONDS = 2.3


def sensors(config: str, most_gb: float, trial: Trial) -> None:
    trial.start(config)
    loop, seconds = trial.loop, trial.size(60, 1)
    publisher = loop.connect_all(1, lambda _: Client(loop, trial.port(0), "sensors"), 1)[0]
    loop.wait(0.3)
    syncs, written = trial.metric("bifrust_sync_seconds_count"), trial.accounted("io", "write_bytes")[0]
    values, began = [b"%05.1f" % (number / 10) for number in range(SENSORS * seconds)], time.monotonic()
    for number, value in enumerate(values):
        # The zero is the length of the properties of MQTT 5.
        publisher.send(floods.publish(f"home/room-{number % SENSORS}/temperature", retain=True, payload=b"\0" + value))
        loop.wait(began + (number + 1) / SENSORS - time.monotonic())
    loop.wait(SETTLE_SECONDS)
    written = trial.accounted("io", "write_bytes")[0] - written
    trial.results.add("written in a day", written * DAY_SECONDS / seconds / 1e9, "GB", most_gb)
    trial.results.note(f"syncs for {len(values)} values", trial.metric("bifrust_sync_seconds_count") - syncs, "syncs")
    trial.results.add_lost("not retained", max(SENSORS - int(trial.metric("bifrust_retain_topics")), 0), "topics")


LOADS = {
    "default": Load(partial(sensors, "", 0.48), (1,)),
    "leader-memory": Load(partial(sensors, '[settings]\nDurability = "leader-memory"\n', 0.24), (1,)),
}


def main() -> None:
    testbed.run_all(LOADS, command_line.parse(testbed.parser(__doc__)))


if __name__ == "__main__":
    main()
