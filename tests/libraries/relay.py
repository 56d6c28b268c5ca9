"""A TCP relay in front of a node, which can lose answers and cut connections."""

import contextlib
import socket
import threading


class Relay:
    def __init__(self, target: str) -> None:
        self._target = "127.0.0.1", int(target.split(":")[1])
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: list[socket.socket] = []
        self._muted: set[socket.socket] = set()
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def lose_answers(self) -> None:
        """On the connections that are open now, requests still arrive, and nothing comes back."""
        self._muted.update(self._sockets)

    def cut_connections(self) -> None:
        for one in list(self._sockets):
            shut_down(one)

    def close(self) -> None:
        shut_down(self._listener)
        self.cut_connections()
        for one in (self._listener, *self._sockets):
            one.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                caller, _ = self._listener.accept()
                node = socket.create_connection(self._target)
                self._sockets += caller, node
                threading.Thread(target=self._copy, args=(caller, node, False), daemon=True).start()
                threading.Thread(target=self._copy, args=(node, caller, True), daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket, is_answer: bool) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65_536):
                if not (is_answer and source in self._muted):
                    sink.sendall(data)
        shut_down(sink)


def shut_down(one: socket.socket) -> None:
    with contextlib.suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)
