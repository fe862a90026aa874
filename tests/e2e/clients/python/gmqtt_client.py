"""gmqtt, on an event loop of its own thread."""

import asyncio
import logging
import ssl
import threading
from collections.abc import Awaitable, Callable
from typing import Any

import gmqtt
from gmqtt.mqtt.constants import MQTTv50, MQTTv311
from gmqtt.mqtt.handler import MQTTConnectError
from gmqtt.storage import PersistentStorage

from refusal import PATIENCE, Refused

logging.getLogger("gmqtt").setLevel(logging.CRITICAL)  # it warns of every end
LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


def on_loop[Result](step: Callable[..., Awaitable[Result]]) -> Callable[..., Result]:
    """The step as a blocking call, with a deadline."""

    def call(self: object, *arguments: object, **named: object) -> Result:
        within = asyncio.wait_for(step(self, *arguments, **named), PATIENCE + 5)
        return asyncio.run_coroutine_threadsafe(within, LOOP).result()

    return call


class GmqttClient:
    def __init__(self, options: dict[str, Any]) -> None:
        self._options = options

    @on_loop
    async def open(self) -> bool:
        options = self._options
        self._messages, self._acks = asyncio.Queue[dict[str, Any]](), asyncio.Queue[list[int]]()
        self._ended = asyncio.Event()
        self._storage = PersistentStorage()
        will = options["will"]
        self._mqtt = client = gmqtt.Client(
            options["id"],
            clean_session=not options["kept"],
            will_message=will and gmqtt.Message(will["topic"], will["payload"], will["qos"], will["retain"]),
            session_expiry_interval=600 if options["kept"] else 0,
            persistent_storage=self._storage,
        )
        client.set_config({"reconnect_retries": -2})  # 0 is still one
        if options["user"]:
            client.set_auth_credentials(options["user"], options["password"])
        present: list[bool] = []
        client.on_connect = lambda c, flags, code, p: present.append(bool(flags & 1))
        client.on_subscribe = lambda c, mid, granted, p: self._acks.put_nowait(granted)
        client.on_unsubscribe = lambda c, mid, granted: self._acks.put_nowait(granted)
        client.on_disconnect = lambda c, packet, error=None: self._ended.set()
        client.on_message = self._on_message
        tls: ssl.SSLContext | bool = False
        if options["carrier"] == "tls":
            tls = ssl.create_default_context(cafile=options["ca"])
        version = MQTTv50 if options["version"] == "5.0" else MQTTv311
        try:
            await client.connect(options["host"], options["port"], tls, 30, version)
        except MQTTConnectError as error:
            raise Refused(error._code) from error
        return present[0]

    async def _on_message(
        self, client: gmqtt.Client, topic: str, payload: bytes, qos: int, properties: dict[str, Any]
    ) -> int:
        self._messages.put_nowait(
            {
                "topic": topic,
                "payload": bytes(payload),
                "qos": qos,
                "retain": bool(properties["retain"]),
                "dup": bool(properties["dup"]),
                "properties": properties.get("user_property", []),
            }
        )
        return 0

    @on_loop
    async def subscribe(self, filter: str, qos: int) -> int:
        self._mqtt.subscribe(filter, qos)
        [granted] = await self._acks.get()
        return granted

    @on_loop
    async def unsubscribe(self, filter: str) -> None:
        self._mqtt.unsubscribe(filter)
        await self._acks.get()

    @on_loop
    async def publish(
        self, topic: str, payload: bytes, qos: int, retain: bool, properties: list[tuple[str, str]]
    ) -> None:
        more = {"user_property": properties} if properties else {}
        self._mqtt.publish(topic, payload, qos, retain, **more)
        await self._storage.wait_empty()

    @on_loop
    async def receive(self, within: float) -> dict[str, Any] | None:
        try:
            return await asyncio.wait_for(self._messages.get(), within)
        except TimeoutError:
            return None

    @on_loop
    async def disconnect(self) -> None:
        try:
            await self._mqtt.disconnect()
        except ssl.SSLError:
            pass  # it minds a PUBREL that was on its way as it closed

    @on_loop
    async def cut(self) -> None:
        self._mqtt._connection._transport.abort()
        await self._ended.wait()

    @on_loop
    async def await_end(self) -> None:
        await self._ended.wait()
