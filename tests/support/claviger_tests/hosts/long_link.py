"""A slow link between the bridge of all machines and a second bridge. It needs no netem, which some kernels lack."""

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from typing import Self

from claviger_tests.network import ip

# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
FRAME_BYTES_MAX = 2_048
IDLE_SECONDS = 0.2


def open_tap(name: str, bridge: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TAP | IFF_NO_PI))
    ip(f"link set {name} master {bridge} txqueuelen 10000 up")
    return device


class LongLink:
    """This process stands at the far end, with `own_address`."""

    def __init__(self, round_trip_seconds: float, own_address: str):
        ip("link add far up type bridge")
        ip(f"address add {own_address}/24 dev far")
        self._devices = open_tap("to-far", "machines"), open_tap("to-near", "far")
        self._delay_seconds = round_trip_seconds / 2
        self._is_closed = False
        self._thread = threading.Thread(target=self._forward, daemon=True)
        self.is_cut = False

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._thread.join()
        for device in self._devices:
            os.close(device)
        ip("link delete far")

    def move_to_far_end(self, machine_name: str) -> None:
        ip(f"link set {machine_name} master far")

    def _forward(self) -> None:
        near, far = self._devices
        in_flight: deque[tuple[float, int, bytes]] = deque()

        while not self._is_closed:
            wait = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else IDLE_SECONDS
            for source in select.select(self._devices, [], [], wait)[0]:
                frame = os.read(source, FRAME_BYTES_MAX)
                if not self.is_cut:
                    in_flight.append((time.monotonic() + self._delay_seconds, far if source == near else near, frame))

            while in_flight and in_flight[0][0] <= time.monotonic():
                _, sink, frame = in_flight.popleft()
                os.write(sink, frame)
