"""A TCP relay on loopback. It counts, delays, holds and loses the bytes between callers and a node, and breaks their connections."""

import contextlib
import select
import socket
import struct
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Self

from claviger_tests.network import port_of
from claviger_tests.wait import WAIT_SECONDS

CHUNK_BYTES_MAX = 65_536


@dataclass(eq=False)
class _Stream:
    """One direction of a connection."""

    source: socket.socket
    sink: socket.socket
    is_answer: bool
    # Each with the time at which it was read. An empty chunk is the end.
    chunks: deque[tuple[float, bytes]] = field(default_factory=deque)
    has_ended: bool = False
    is_lost: bool = False


def _poll(sources: Sequence[socket.socket], sinks: Sequence[socket.socket], seconds: float | None) -> set[socket.socket]:
    """Waits until a source is readable or a sink is writable, and returns the readable sources. `select` fails above 1,024 descriptors."""
    wanted = defaultdict(int, {source: select.POLLIN for source in sources})
    for sink in sinks:
        wanted[sink] |= select.POLLOUT

    poll = select.poll()
    for one, mask in wanted.items():
        poll.register(one, mask)

    # After an error or a hang-up, a read does not block either.
    readable = {number for number, events in poll.poll(None if seconds is None else 1000 * seconds) if events & ~select.POLLOUT}
    return {source for source in sources if source.fileno() in readable}


class Relay:
    """Callers connect to `address` inside the `with` block. When one side closes a connection, the relay closes the other side."""

    def __init__(self, target: str | Callable[[], str | None], port: int = 0):
        """`target` is an address, or a function that gives one for each connection. If it gives None, the caller is refused."""
        self._find_target = target if callable(target) else lambda: target
        self._listener = socket.create_server(("127.0.0.1", port))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

        # A test may change these two at any time. The delay applies in each direction.
        self.delay_seconds = 0.0
        self.is_refusing = False
        # All that callers have opened, and those of them that the target has closed.
        self.connections = 0
        self.closed_by_target = 0

        self._request_bytes = 0
        self._holds_answers = self._is_cut = False
        self._streams: list[_Stream] = []
        # Callers' sockets that the thread must close.
        self._broken: set[socket.socket] = set()
        # Guards all of the above. The thread releases it only while it waits for the sockets.
        self._changed = threading.Condition()
        self._wake, self._woken = socket.socketpair()
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._wake.close()
        self._thread.join()
        for one in self._listener, self._woken, *(stream.source for stream in self._streams):
            one.close()

    def count_request_bytes(self) -> int:
        """Includes the bytes that a caller has just sent."""
        with self._changed:
            self._wait_for(lambda: not _poll([one.source for one in self._requests() if not one.has_ended], [], 0))
            return self._request_bytes

    def lose_answers(self) -> None:
        """On the connections that are open now, requests still arrive, and nothing comes back."""
        with self._changed:
            for stream in self._answers():
                stream.is_lost = True

    def hold_answers(self) -> None:
        """Until `release_answers` or `break_connections`."""
        with self._changed:
            self._holds_answers = True

    def wait_for_held_answers(self, bytes_min: int) -> None:
        self._wait_for(lambda: sum(len(chunk) for stream in self._answers() for _, chunk in stream.chunks) >= bytes_min)

    def release_answers(self) -> None:
        with self._changing():
            self._holds_answers = False
        self._wait_for(lambda: not any(stream.chunks for stream in self._answers()))

    def set_cut(self, is_cut: bool) -> None:
        """A cut relay is like a dead link: connections stay open, and their bytes arrive after the cut."""
        with self._changing():
            self._is_cut = is_cut

    def break_connections(self, fin: bool = True, reset: bool = False) -> None:
        """Sends FIN, RST or both to each caller, and drops the bytes on their way."""
        with self._changing():
            self._holds_answers = False
            for caller in (stream.source for stream in self._requests()):
                self._broken.add(caller)
                caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
                with contextlib.suppress(OSError):
                    caller.shutdown(socket.SHUT_RDWR if fin else socket.SHUT_RD)

        # The kernel closes a socket only after `poll` lets go of it.
        self._wait_for(lambda: not self._broken)

    def _requests(self) -> list[_Stream]:
        return [stream for stream in self._streams if not stream.is_answer]

    def _answers(self) -> list[_Stream]:
        return [stream for stream in self._streams if stream.is_answer]

    @contextlib.contextmanager
    def _changing(self) -> Iterator[None]:
        with self._changed:
            yield
            self._wake.send(b".")

    def _wait_for(self, condition: Callable[[], bool]) -> None:
        with self._changed:
            assert self._changed.wait_for(condition, WAIT_SECONDS)

    def _serve(self) -> None:
        while True:
            with self._changed:
                sources = [stream.source for stream in self._streams if not stream.has_ended]
                waits = {stream.sink: wait for stream in self._streams if (wait := self._seconds_until_due(stream)) is not None}
            due = [sink for sink, wait in waits.items() if wait <= 0]
            timeout = min((wait for wait in waits.values() if wait > 0), default=None)

            readable = _poll([self._woken, self._listener, *sources], due, timeout)
            if self._woken in readable and not self._woken.recv(CHUNK_BYTES_MAX):
                return

            with self._changed:
                if self._listener in readable:
                    self._accept()
                for caller in list(self._broken):
                    self._close(caller)
                for stream in list(self._streams):
                    if stream in self._streams:
                        self._forward(stream, is_readable=stream.source in readable)
                self._changed.notify_all()

    def _seconds_until_due(self, stream: _Stream) -> float | None:
        """None if the stream has no chunk that may pass."""
        if not stream.chunks or self._is_cut or (stream.is_answer and self._holds_answers):
            return None
        read_at, _ = stream.chunks[0]
        return read_at + self.delay_seconds - time.monotonic()

    def _accept(self) -> None:
        caller, _ = self._listener.accept()
        self.connections += 1

        address = None if self.is_refusing else self._find_target()
        target = socket.socket()
        if not address or target.connect_ex((address.split(":")[0], port_of(address))):
            target.close()
            caller.close()
            return

        for one in caller, target:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            one.setblocking(False)
        self._streams += _Stream(caller, target, is_answer=False), _Stream(target, caller, is_answer=True)

    def _forward(self, stream: _Stream, is_readable: bool) -> None:
        if is_readable:
            self._read(stream)

        while (wait := self._seconds_until_due(stream)) is not None and wait <= 0:
            read_at, chunk = stream.chunks[0]
            if not chunk:
                return self._close(stream.source)

            try:
                sent = stream.sink.send(chunk)
            except BlockingIOError:
                return
            except OSError:
                # The other direction still delivers what the sink has sent, and then closes the connection.
                sent = len(chunk)

            stream.chunks.popleft()
            if sent < len(chunk):
                stream.chunks.appendleft((read_at, chunk[sent:]))

    def _read(self, stream: _Stream) -> None:
        chunk = b""
        with contextlib.suppress(OSError):
            chunk = stream.source.recv(CHUNK_BYTES_MAX)

        stream.has_ended = not chunk
        if not stream.is_answer:
            self._request_bytes += len(chunk)
        elif stream.has_ended:
            self.closed_by_target += 1

        if stream.has_ended or not stream.is_lost:
            stream.chunks.append((time.monotonic(), chunk))

    def _close(self, end: socket.socket) -> None:
        """Closes the connection that has this socket at either end."""
        for stream in [stream for stream in self._streams if end in (stream.source, stream.sink)]:
            self._streams.remove(stream)
            self._broken.discard(stream.source)
            stream.source.close()


@contextlib.contextmanager
def cut(*relays: Relay) -> Iterator[None]:
    """Cuts the link that these relays carry, until the block ends."""
    for relay in relays:
        relay.set_cut(True)
    try:
        yield
    finally:
        for relay in relays:
            relay.set_cut(False)
