"""A TCP relay on loopback in front of a node's port for peers. It delays all bytes, or holds them back."""

import contextlib
import queue
import socket
import threading
import time


class SlowLink:
    """All relays of one link share its delay, and are cut together."""

    def __init__(self) -> None:
        self.round_trip_seconds = 0.0
        self._is_up = threading.Event()
        self._is_up.set()
        self._sockets: list[socket.socket] = []

    def add_relay(self, target: str) -> str:
        """Returns the relay's address."""
        listener = socket.create_server(("127.0.0.1", 0))
        self._sockets.append(listener)
        threading.Thread(target=self._accept, args=(listener, int(target.split(":")[1])), daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    @contextlib.contextmanager
    def cut(self):
        self._is_up.clear()
        try:
            yield
        finally:
            self._is_up.set()

    def close(self) -> None:
        for one in self._sockets:
            shut_down(one)
            one.close()

    def _accept(self, listener: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                caller, node = listener.accept()[0], socket.socket()
                self._sockets += caller, node
                if node.connect_ex(("127.0.0.1", port)):
                    shut_down(caller)
                    continue
                for source, sink in ((caller, node), (node, caller)):
                    chunks = queue.SimpleQueue()
                    threading.Thread(target=self._receive, args=(source, chunks), daemon=True).start()
                    threading.Thread(target=self._send, args=(sink, chunks), daemon=True).start()

    def _receive(self, source: socket.socket, chunks: queue.SimpleQueue) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                chunks.put((time.monotonic() + self.round_trip_seconds / 2, data))
        chunks.put(None)

    def _send(self, sink: socket.socket, chunks: queue.SimpleQueue) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, data in iter(chunks.get, None):
                time.sleep(max(0, due - time.monotonic()))
                self._is_up.wait()
                sink.sendall(data)
        shut_down(sink)


def shut_down(one: socket.socket) -> None:
    with contextlib.suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)
