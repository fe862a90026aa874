#!/usr/bin/env python3
"""A device that sends readings, receives commands, and reconnects. docs/getting-started/clients.md explains it."""

import itertools
import os
import random
import sys
import time
from dataclasses import dataclass

from paho.mqtt import client as mqtt
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

CLIENT_ID = os.environ["MQTT_CLIENT_ID"]
# Another attempt cannot help: bad client id, bad password, not authorized, banned, session taken over.
FATAL = {0x85, 0x86, 0x87, 0x8A, 0x8E}


@dataclass
class Device:
    """What outlives a connection."""

    reading: int = 1  # the oldest reading that the broker has not acknowledged
    subscribed: bool = False


class Connection:
    def __init__(self, device: Device, address: str) -> None:
        self.device, self.address = device, address
        self.ended: ReasonCode | None = None
        self.send_at = float("inf")
        self.client = mqtt.Client(CallbackAPIVersion.VERSION2, CLIENT_ID, protocol=mqtt.MQTTv5)
        self.client.username_pw_set(os.environ["MQTT_USER"], os.environ["MQTT_PASSWORD"])
        self.client.tls_set(os.environ["MQTT_CA_FILE"])
        self.client.on_connect = self.on_connect
        self.client.on_subscribe = self.on_subscribe
        self.client.on_publish = self.on_publish
        self.client.on_message = self.on_message
        self.client.on_disconnect = self.on_disconnect

    def run(self) -> int:
        """Serves the connection until it ends, and returns the reason code."""
        host, port = self.address.rsplit(":", 1)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 24 * 3600
        try:
            self.client.connect(host, int(port), keepalive=30, clean_start=False, properties=properties)
            while self.ended is None and self.client.loop(timeout=0.1) == mqtt.MQTT_ERR_SUCCESS:
                if time.monotonic() >= self.send_at:
                    self.send_at = float("inf")
                    print(f"sending {self.device.reading}", flush=True)
                    self.client.publish(f"devices/{CLIENT_ID}/readings", self.device.reading, qos=1)
            self.client.disconnect()
        except OSError as error:
            print(f"{self.address}: {error}", flush=True)
        return 0x80 if self.ended is None else int(self.ended.value)

    def on_connect(self, _c: object, _u: object, flags: mqtt.ConnectFlags, reason: ReasonCode, _p: object) -> None:
        if reason.is_failure:
            self.ended = reason
            return
        print(f"connected to {self.address}, {'resumed' if flags.session_present else 'new'} session", flush=True)
        if not flags.session_present:
            self.device.subscribed = False
        if not self.device.subscribed:
            self.client.subscribe(f"devices/{CLIENT_ID}/commands", qos=1)
        self.send_at = 0

    def on_subscribe(self, _c: object, _u: object, _id: int, reasons: list[ReasonCode], _p: object) -> None:
        if reasons[0].is_failure:
            self.ended = reasons[0]
            return
        self.device.subscribed = True
        print("subscribed", flush=True)

    def on_publish(self, _c: object, _u: object, _id: int, reason: ReasonCode, _p: object) -> None:
        if reason.is_failure:
            self.ended = reason
            return
        print(f"acknowledged {self.device.reading}", flush=True)
        self.device.reading += 1
        self.send_at = time.monotonic() + 1

    def on_message(self, _c: object, _u: object, message: mqtt.MQTTMessage) -> None:
        # Paho acknowledges the message when this function returns.
        print(f"received {message.payload.decode(errors='replace')}", flush=True)

    def on_disconnect(self, _c: object, _u: object, _f: object, reason: ReasonCode, _p: object) -> None:
        # After a refused CONNECT, Paho also calls this function, with a code that says less.
        if self.ended is None:
            self.ended = reason


def main() -> None:
    addresses = os.environ["MQTT_BROKERS"].split(",")
    random.shuffle(addresses)
    device, longest_wait = Device(), 1
    for address in itertools.cycle(addresses):
        began = time.monotonic()
        code = Connection(device, address).run()
        if code in FATAL:
            print(f"giving up after 0x{code:02X}", flush=True)
            sys.exit(2)
        if time.monotonic() - began > 60:
            longest_wait = 1
        wait = random.uniform(0, longest_wait)
        print(f"next attempt in {wait:.1f} s after 0x{code:02X}", flush=True)
        time.sleep(wait)
        longest_wait = min(2 * longest_wait, 30)


if __name__ == "__main__":
    main()
