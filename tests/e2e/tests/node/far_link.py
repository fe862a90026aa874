"""Links this network namespace and another one with a round trip of 100 ms, until standard input ends.

    far_link.py NEAR_ADDRESS FAR_NAMESPACE FAR_ADDRESS

It delays IP packets between two tun devices. A TCP proxy would hide the round trip from the broker's socket."""

import collections
import fcntl
import os
import select
import struct
import subprocess
import sys
import time

DELAY_SECONDS = 0.05
MTU = 9000
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True)


def open_tun(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_NO_PI))
    return device


def relay(near: int, far: int) -> None:
    delayed: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout = max(0.0, delayed[0][0] - time.monotonic()) if delayed else None
        for device in select.select([0, near, far], [], [], timeout)[0]:
            if device == 0:
                return
            delayed.append((time.monotonic() + DELAY_SECONDS, far if device == near else near, os.read(device, MTU)))
        while delayed and delayed[0][0] <= time.monotonic():
            _, device, packet = delayed.popleft()
            os.write(device, packet)


def main() -> None:
    near_address, namespace, far_address = sys.argv[1:]
    near, far = open_tun("near"), open_tun("far")
    ip("link", "set", "far", "netns", namespace)
    for place, name, address in (((), "near", near_address), (("-n", namespace), "far", far_address)):
        ip(*place, "addr", "add", f"{address}/24", "dev", name)
        ip(*place, "link", "set", name, "mtu", str(MTU), "txqueuelen", "10000", "up")
    print("ready", flush=True)
    relay(near, far)


if __name__ == "__main__":
    main()
