"""How to run the brokers that BifRust is compared with. Their limits are so high that they drop nothing."""

import pathlib
import shutil
import sys
import time

MOSQUITTO = """
listener {port} 127.0.0.1
allow_anonymous true
persistence true
persistence_location {data}/
max_inflight_messages 0
max_queued_messages 0
max_queued_bytes 0
set_tcp_nodelay true
"""

RUMQTTD = """
id = 0
[router]
id = 0
max_connections = 20000
max_outgoing_packet_count = 200
max_segment_size = 104857600
max_segment_count = 10
[{section}.1]
name = "bench"
listen = "127.0.0.1:{port}"
next_connection_delay_ms = 0
[{section}.1.connections]
connection_timeout_ms = 60000
max_payload_size = 1048576
max_inflight_count = 1000
dynamic_filters = true
"""

NATS = """
server_name: bench{number}
listen: "127.0.0.1:-1"
jetstream {{ store_dir: "{data}" }}
mqtt {{ listen: "127.0.0.1:{port}", max_ack_pending: 1000 }}
"""

NATS_CLUSTER = """
cluster {{ name: bench, listen: "127.0.0.1:{route}", routes: [{routes}] }}
"""

# name: the program, how to get it, its config
PEERS = {
    "mosquitto": ("mosquitto", "apt-get install mosquitto", MOSQUITTO),
    "rumqttd": ("rumqttd", "cargo install --no-default-features rumqttd@0.20.0", RUMQTTD),
    "NATS": ("nats-server", "apt-get install nats-server", NATS),
}


def find(file: str) -> str | None:
    return shutil.which(file) or shutil.which(file, path="/usr/sbin")


def program(name: str) -> str:
    file, install, _ = PEERS[name]
    return find(file) or sys.exit(f"{name} is missing: {install}; or leave it out with --peers")


def version(name: str, wanted: str) -> str:
    """The MQTT version to use. NATS has no MQTT 5."""
    return "3.1.1" if name == "NATS" else wanted


def supports(name: str, arguments: list[str]) -> bool:
    """NATS has neither QoS 2 nor shared subscriptions."""
    return name != "NATS" or not (arguments[0] == "shared" or arguments[-2:] == ["--qos", "2"])


def command(name: str, folder: pathlib.Path, port: int, mqtt_version: str) -> list[str]:
    """Writes the peer's config into `folder`, and returns its command line."""
    data, config = folder / "data", folder / "peer.toml"
    data.mkdir()
    data.chmod(0o777)  # mosquitto gives up the rights of root.
    section = "v5" if mqtt_version == "5" else "v4"
    config.write_text(PEERS[name][2].format(port=port, data=data, section=section, number=0))
    return [program(name), "-c", str(config)]


def nats_cluster_command(folder: pathlib.Path, number: int, port: int, route: int, routes: list[int]) -> list[str]:
    """Writes the config of one server of a cluster into `folder`, and returns its command line."""
    config, urls = folder / f"nats-{number}.conf", ", ".join(f'"nats://127.0.0.1:{it}"' for it in routes)
    own = NATS.format(number=number, port=port, data=folder / f"nats-{number}")
    config.write_text(own + NATS_CLUSTER.format(route=route, routes=urls))
    return [program("NATS"), "-c", str(config)]


def wait_for_nats_leader(folder: pathlib.Path) -> None:
    """Waits until a server whose log is in `folder` leads JetStream. Before that, MQTT clients are refused."""
    deadline = time.monotonic() + 30
    while not any("new JetStream cluster metadata leader" in log.read_text() for log in folder.glob("nats-*.log")):
        if time.monotonic() > deadline:
            sys.exit("the NATS servers have no leader after 30 s")
        time.sleep(0.1)
