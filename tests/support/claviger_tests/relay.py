"""A TCP relay on loopback between the module and a node. It counts connections, breaks them, and holds answers back."""

import contextlib
import select
import socket
import struct
import threading

WAIT_SECONDS = 20
# A longer chunk holds an answer. A shorter one is an HTTP/2 ping, or the like.
ANSWER_BYTES_MIN = 64


class Relay:
    def __init__(self, node_port: int):
        self.node_port, self.listener = node_port, socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.connections = self._request_bytes = self.closed_by_node = 0
        self.is_refusing = False
        self._peers: dict[socket.socket, socket.socket] = {}
        self._callers: set[socket.socket] = set()
        self._held: list[tuple[socket.socket, bytes]] | None = None
        self._changed = threading.Condition()
        self._wake, self._woken = socket.socketpair()
        self._thread = threading.Thread(target=self._serve)

    def __enter__(self) -> "Relay":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._wake.close()
        self._thread.join()
        for one in (self.listener, self._woken, *self._peers):
            one.close()

    def count_request_bytes(self) -> int:
        """Includes the bytes that the module has just sent."""
        with self._changed:
            assert self._changed.wait_for(lambda: not select.select(self._callers, [], [], 0)[0], WAIT_SECONDS)
            return self._request_bytes

    def hold(self) -> None:
        with self._changed:
            self._held = []

    def await_held_answer(self) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: sum(len(chunk) for _, chunk in self._held) >= ANSWER_BYTES_MIN, WAIT_SECONDS)

    def await_close_by_node(self, seconds: float) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: self.closed_by_node, seconds), "the node kept the connection"

    def release(self) -> None:
        with self._changed:
            for caller, chunk in self._held:
                with contextlib.suppress(OSError):
                    caller.sendall(chunk)
            self._held = None

    def close(self) -> None:
        """Sends FIN. The module's first write then succeeds, and its second raises SIGPIPE."""
        self._break(fin=True, reset=False)

    def reset(self) -> None:
        """Sends RST. The module's first read or write then fails, and the next write raises SIGPIPE."""
        self._break(fin=False, reset=True)

    def close_and_reset(self) -> None:
        """Sends FIN and RST. The module's first write then raises SIGPIPE."""
        self._break(fin=True, reset=True)

    def _break(self, fin: bool, reset: bool) -> None:
        with self._changed:
            self._held = None
            for caller in list(self._callers):
                with contextlib.suppress(OSError):
                    # The kernel closes a socket only after `select` lets go of it, and either shutdown wakes `select`.
                    caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
                    caller.shutdown(socket.SHUT_RDWR if fin else socket.SHUT_RD)
            assert self._changed.wait_for(lambda broken=set(self._callers): not broken & self._callers, WAIT_SECONDS)

    def _serve(self) -> None:
        while self._woken not in (ready := select.select([self._woken, self.listener, *self._peers], [], [])[0]):
            with self._changed:
                for source in ready:
                    if source is self.listener:
                        self._accept()
                    elif source in self._peers:
                        self._forward(source)
                self._changed.notify_all()

    def _accept(self) -> None:
        caller = self.listener.accept()[0]
        self.connections += 1
        node = socket.socket()
        if self.is_refusing or node.connect_ex(("127.0.0.1", self.node_port)):
            node.close()
            return caller.close()
        for one in (caller, node):
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._peers |= {caller: node, node: caller}
        self._callers.add(caller)

    def _forward(self, source: socket.socket) -> None:
        target, is_request = self._peers[source], source in self._callers
        with contextlib.suppress(OSError):
            if chunk := source.recv(65536):
                self._request_bytes += len(chunk) * is_request
                return target.sendall(chunk) if is_request or self._held is None else self._held.append((target, chunk))
        self.closed_by_node += not is_request
        for one in (source, target):
            del self._peers[one]
            self._callers.discard(one)
            one.close()
