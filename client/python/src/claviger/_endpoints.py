"""The addresses that the client can dial, and its connections to them."""

import os
import random
import threading
from concurrent.futures import Future
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

from ._config import Config, parse_addresses
from ._credentials import Credentials
from ._errors import Error, UnavailableError
from ._fork import check_fork_support
from ._handshake import HandshakeDropped, Target, check_node, resolve
from ._methods import Method
from ._transport import Loop, Transport, running_future, start_thread

# A search for another node behind one endpoint connects this many times in a row, and then once per interval. If a
# load balancer chooses at random and one of three nodes is sealed, one search in 6,500 fails.
RECONNECTS_MAX = 8
RECONNECT_INTERVAL_SECONDS = 0.5
FAILED_CONNECTS_PER_CHECK = 4

# The result is None if the name has turned out to have more addresses. Dial again then.
Dial = Future[Target | Error | None]


@dataclass(eq=False)
class Connection:
    target: Target
    channel: Any
    loop: Loop
    stubs: dict[Method, Any] = field(default_factory=dict)
    answered_at: float = 0.0
    calls: int = 0  # in flight; the last one closes a retired connection
    is_retired: bool = False


@dataclass(eq=False)
class Endpoint:
    """One IP address of a configured `host:port`. It belongs to a node, or to a load balancer in front of several."""

    address: str
    is_far: bool
    ip: str | None = None
    connections: dict[Loop, Connection] = field(default_factory=dict)  # a channel works in only one event loop
    dial: Dial | None = None
    target: Target | None = None  # of the last dial that succeeded
    # A check takes turns of a round-robin balancer. With one before every channel, all could reach the same node.
    needs_check: bool = True
    is_cut_off: bool = False  # its last answer came without a leader
    failed_connects: int = 0
    budget_full_at: float = 0.0

    def may_be_other_node(self, other: Endpoint) -> bool:
        """One IPv4 and one IPv6 address of a name, as `localhost` has them, usually belong to a single node."""
        if self.address != other.address:
            return True
        return bool(self.ip and other.ip and self.ip != other.ip and (":" in self.ip) == (":" in other.ip))

    def spend_reconnect(self) -> bool:
        """A token bucket, which limits the handshakes while no node can answer."""
        now = monotonic()
        if self.budget_full_at - now > (RECONNECTS_MAX - 1) * RECONNECT_INTERVAL_SECONDS:
            return False
        self.budget_full_at = max(self.budget_full_at, now) + RECONNECT_INTERVAL_SECONDS
        return True


class ConnectionPool:
    """Opens and closes connections. Threads and event loops may share it."""

    def __init__(self, config: Config, credentials: Credentials, transport: Transport) -> None:
        self._domain = config.domain
        self._credentials = credentials
        self._transport = transport
        near, far = parse_addresses(config.addr)
        # This list only grows. An endpoint whose IP address has left the DNS gets the next new one.
        self.endpoints = [Endpoint(address, False) for address in random.SystemRandom().sample(near, len(near))]
        self.endpoints += [Endpoint(address, True) for address in random.SystemRandom().sample(far, len(far))]
        self._has_one_address = len(self.endpoints) == 1
        self._pid = os.getpid()
        self._inherited: list[Connection] = []
        self.lock = threading.Lock()  # never held while waiting

    def dial(self, endpoint: Endpoint) -> Dial:
        """Checks an endpoint in the background. Concurrent calls share one handshake."""
        check_fork_support(any(connection.calls for connection in self._inherited))
        with self.lock:
            if endpoint.dial and not endpoint.dial.done():
                return endpoint.dial
            dial = endpoint.dial = running_future()
        start_thread(lambda: self._find_target(endpoint), dial)  # outside the lock: gevent switches greenlets here
        return dial

    async def connect(self, endpoint: Endpoint, target: Target) -> Connection:
        for old in list(endpoint.connections.values()):
            if old.loop and old.loop.is_closed():
                await self.disconnect(endpoint, old)
        loop = self._transport.current_loop()
        with self.lock:
            if loop not in endpoint.connections:
                endpoint.connections[loop] = Connection(target, self._transport.open(target), loop)
            return endpoint.connections[loop]

    def begin_call(self, connection: Connection) -> bool:
        """Returns False if another call has retired the connection."""
        with self.lock:
            if not connection.is_retired:
                connection.calls += 1
            return not connection.is_retired

    async def end_call(self, connection: Connection) -> None:
        with self.lock:
            connection.calls -= 1
            is_last = connection.is_retired and connection.calls == 0
        if is_last:
            await self._transport.close(connection.channel)

    async def disconnect(self, endpoint: Endpoint, connection: Connection, needs_check: bool = True) -> None:
        """The next call connects again. Calls in flight finish on the old connection."""
        with self.lock:
            if connection.is_retired:
                return
            del endpoint.connections[connection.loop]
            connection.is_retired = True
            endpoint.needs_check = needs_check
            is_idle = connection.calls == 0
        if is_idle:
            await self._transport.close(connection.channel)

    async def leave_node(self, endpoint: Endpoint, connection: Connection) -> None:
        """Disconnects if the budget allows it, because a new connection may lead to another node."""
        if not connection.is_retired and endpoint.spend_reconnect():
            await self.disconnect(endpoint, connection, needs_check=False)

    async def drop_unconnected(self, endpoint: Endpoint, connection: Connection) -> None:
        """grpcio could not connect. A load balancer may have chosen a dead node, so try its next turns first."""
        if not connection.is_retired:
            endpoint.failed_connects += 1
            await self.disconnect(endpoint, connection, endpoint.failed_connects % FAILED_CONNECTS_PER_CHECK == 0)

    async def close(self) -> None:
        self.reset_after_fork()
        for endpoint in self.endpoints:
            for connection in list(endpoint.connections.values()):
                await self.disconnect(endpoint, connection)

    def reset_after_fork(self) -> None:
        """A child process must neither use nor close the connections of its parent."""
        if self._pid != os.getpid():
            self.lock = threading.Lock()
            for endpoint in self.endpoints:
                self._inherited += endpoint.connections.values()
                endpoint.connections = {}
                endpoint.dial = None
            self._pid = os.getpid()

    def _find_target(self, endpoint: Endpoint) -> Target | Error | None:
        self._credentials.reread()
        try:
            ips = resolve(endpoint.address)
            if self._assign_ips(endpoint, ips):
                return None
            endpoint.target = self._check(endpoint, endpoint.ip or ips[0])
            return endpoint.target
        except Error as error:
            return error

    def _assign_ips(self, endpoint: Endpoint, ips: list[str]) -> bool:
        """Gives each IP address of the endpoint's name an endpoint. Returns whether that took new endpoints."""
        with self.lock:
            siblings = [other for other in self.endpoints if other.address == endpoint.address]
            unused = [ip for ip in ips if all(ip != sibling.ip for sibling in siblings)]
            for sibling in sorted(siblings, key=lambda sibling: sibling is not endpoint):
                if sibling.ip not in ips:
                    sibling.ip = unused.pop(0) if unused else None
            self.endpoints += [Endpoint(endpoint.address, endpoint.is_far, ip) for ip in unused]
            return bool(unused)

    def _check(self, endpoint: Endpoint, ip: str) -> Target:
        known = endpoint.target
        certificates = self._credentials.certificates
        if known and not endpoint.needs_check and known.ip == ip and known.certificates is certificates:
            return known

        retries = RECONNECTS_MAX if self._has_one_address else 0  # else another address is the better guess
        while True:
            try:
                return check_node(endpoint.address, ip, certificates, self._domain, known)
            except HandshakeDropped as error:
                if not (retries and endpoint.spend_reconnect()):
                    raise UnavailableError(error.message, error.reason) from None
                retries -= 1
