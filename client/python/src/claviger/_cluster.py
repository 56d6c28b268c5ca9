"""The path of every call: choose a node, send, check the outcome, then go on or stop."""

import os
import random
from dataclasses import dataclass
from time import monotonic
from typing import Any

import grpc

from ._config import Config
from ._credentials import Credentials
from ._endpoints import RECONNECTS_MAX, Connection, ConnectionPool, Dial, Endpoint
from ._errors import (
    ConfigError,
    DeniedError,
    Error,
    UnavailableError,
    from_rpc_error,
    is_cut_off_and_behind,
    with_message,
)
from ._handshake import Target
from ._methods import Method, find_method
from ._revision_floor import RevisionFloor
from ._transport import Loop, Transport, is_serving, running_future, start_thread

# All times are in seconds.
FIRST_DIAL_DELAY = 0.3  # until a second node is dialled beside a silent one
NEXT_DIAL_DELAY = 0.1  # until each further one is
FIRST_ATTEMPT = 1.0  # until a silent node is left, if there are others
SILENCE_BEFORE_CANCEL = 0.05  # a call that is cancelled sooner says nothing about its node
# The pause between two rounds through the nodes.
BACKOFF_MIN = 0.02
BACKOFF_MAX = 0.25
NO_QUORUM_PATIENCE = 2.5  # the first node to report a missing quorum has waited for an election already
NEAR_PROBE_INTERVAL = 10.0

# A node with one of these reasons has done nothing, and will not recover within a deadline.
_LASTING_REASONS = ("sealed", "not_founded", "leaving")
# After these reasons the client connects again, because the same address may lead to other nodes.
_RECONNECT_REASONS = (*_LASTING_REASONS, "behind", "no_quorum", "stopping", "book_full", "unproven")
# A cut-off node sends UNAVAILABLE instead.
_REFUSALS_OF_CURRENT_NODES = (
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.PERMISSION_DENIED,
)
# A node answers this without a quorum, so its revision may be ahead of the others.
_CLUSTER_STATUS = "/claviger.v1.Cluster/GetClusterStatus"
# How much a reason says about the cluster. Other reasons of unavailable nodes count 3, and other errors 2.
_PRIORITY = {"unreachable": 0, "deadline": 1, "overloaded": 4, "no_quorum": 5, "not_founded": 6, "sealed": 7}


@dataclass(frozen=True)
class CallOptions:
    """What `with_options` has set."""

    timeout: float | None = None
    request_id: str | None = None
    began: float | None = None  # of a method whose requests share the timeout


@dataclass
class _Failure:
    """An attempt failed, and another node may answer."""

    error: Error
    may_pass: bool  # this node may answer soon too
    was_sent: bool = True


class Cluster:
    """Sends calls to the nodes, and keeps the newest revision in their answers. Threads may share it."""

    def __init__(self, config: Config, transport: Transport) -> None:
        self._config = config
        self._transport = transport
        self._credentials = Credentials(config)
        self._pool = ConnectionPool(config, self._credentials, transport)
        self._preferred = self._pool.endpoints[0]
        self._next_probe = 0.0
        self._is_closed = False
        self._floor = RevisionFloor()

    @property
    def revision(self) -> int:
        return self._floor.newest_seen

    @property
    def deadline(self) -> float:
        return self._config.deadline

    def observe(self, revision: int) -> None:
        if revision > self._floor.newest_seen:
            with self._pool.lock:
                self._floor.observe(revision)

    def require(self, revision: int) -> None:
        with self._pool.lock:
            self._floor.required = max(self._floor.required, revision)
        self.observe(revision)

    async def close(self) -> None:
        self._is_closed = True
        await self._pool.close()

    async def call(self, request: Any, response_type: Any, options: CallOptions) -> Any:
        """Sends `request` until a node answers, no node can answer, or the deadline has passed."""
        first = self._preferred
        loop = self._transport.current_loop()
        began = monotonic()
        try:
            return await self._ask_nodes(request, response_type, options)
        except BaseException as error:
            # asyncio and gevent cancel a call with an exception that is not an `Exception`.
            if not isinstance(error, Exception) and monotonic() - began > SILENCE_BEFORE_CANCEL:
                await self._leave_silent_node(first, loop, began)
            raise

    async def _leave_silent_node(self, endpoint: Endpoint, loop: Loop, since: float) -> None:
        """A caller whose own timeout is shorter than an attempt must leave a silent node too."""
        endpoints = self._pool.endpoints
        connection = endpoint.connections.get(loop)

        if connection and connection.answered_at > since:
            return
        if self._preferred is endpoint:
            self._preferred = endpoints[(endpoints.index(endpoint) + 1) % len(endpoints)]
        if connection and connection.answered_at:  # a new channel may still be connecting
            await self._pool.leave_node(endpoint, connection)

    async def _ask_nodes(self, request: Any, response_type: Any, options: CallOptions) -> Any:
        """Nodes are dialled side by side, but only one has the request at a time.

        A node that was silent gets it again only after a new handshake, so a paused node costs one attempt.
        """
        self._pool.reset_after_fork()
        method = find_method(request.DESCRIPTOR)
        now = monotonic()
        deadline = self._config.deadline
        if options.timeout is not None:
            deadline = options.timeout - (now - (options.began or now))
        if now >= self._credentials.reread_at:
            self._credentials.reread()

        if method.has_request_id and not request.request_id:
            request.request_id = os.urandom(16)
        read = request.read if method.has_read else request.request.read if method.has_inner_read else None
        own_min_revision = 0 if read is None else read.min_revision
        limit = deadline / 3 if method.is_slow(request) else min(FIRST_ATTEMPT, deadline / 3)

        first = self._preferred
        end = now + deadline
        # Nearly all calls end at the first node, and need no order.
        waiting = [first]
        queued = [first]
        left: list[Endpoint] = []  # their nodes refused, and a new connection may reach another node
        searches = 0
        dials: dict[Dial, Endpoint] = {}
        errors: dict[Endpoint, Error] = {}
        next_dial = now
        patience_ends = end
        backoff = BACKOFF_MIN
        may_pass = False

        while (now := monotonic()) < end:
            if self._is_closed:
                raise ConfigError("the client is closed")
            if not waiting and len(queued) < len(self._pool.endpoints):
                waiting = [node for node in self._order(first) if node not in queued]
                queued += waiting
            if dials and (dial := next((dial for dial in dials if dial.done()), None)):
                node = dials.pop(dial)
                target = dial.result()
                if target is None:
                    dials[self._pool.dial(node)] = node
                    continue
                if isinstance(target, Error):
                    errors[node] = target
                    next_dial = now
                    continue
                connection = await self._pool.connect(node, target)
            elif waiting and now >= next_dial:
                node = waiting.pop(0)
                kept = node.connections.get(self._transport.current_loop())
                if kept and kept.target.certificates is not self._credentials.certificates:
                    await self._pool.disconnect(node, kept)
                if kept is None or kept.is_retired:
                    next_dial = now + (NEXT_DIAL_DELAY if dials else FIRST_DIAL_DELAY)
                    dials[self._pool.dial(node)] = node
                    continue
                connection = kept
            elif not waiting and left and searches < RECONNECTS_MAX:
                waiting = left
                left = []
                searches += 1
                continue
            elif not waiting and may_pass and now < patience_ends:
                waiting = [node for node in self._order(first) if node not in dials.values()]
                next_dial = now + random.uniform(backoff / 2, backoff)
                may_pass = False
                backoff = min(2 * backoff, BACKOFF_MAX)
                continue
            elif waiting or dials:
                await self._transport.wait(dials, (min(next_dial, end) if waiting else end) - now)
                continue
            else:
                break

            has_others = any(node.may_be_other_node(other) for other in self._pool.endpoints)
            seconds = min(limit, end - now) if method.is_repeatable and has_others else end - now
            if read is not None and read.min_revision != (floor := max(own_min_revision, self._floor.min_revision())):
                read.min_revision = floor
            outcome = await self._send(node, connection, method, request, response_type, seconds, options)
            if not isinstance(outcome, _Failure):
                if method.path != _CLUSTER_STATUS:
                    self.observe(getattr(outcome, "revision", 0))
                if node is not first:
                    self._preferred = node
                if read is not None and not node.is_cut_off:
                    self._floor.restore()
                if (node.is_far or node.is_cut_off) and now >= self._next_probe:
                    self._prefer_node_that_serves(may_be_far=node.is_cut_off)
                return outcome

            reason = outcome.error.reason
            if not method.is_repeatable and outcome.may_pass and outcome.was_sent:
                raise outcome.error
            if node not in errors or reason != "deadline" or _priority(errors[node]) == 0:
                errors[node] = outcome.error
            may_pass = may_pass or outcome.may_pass
            next_dial = now

            if reason == "deadline":
                limit = max(2 * limit, deadline / 3)  # the call may be slow at every node
            elif reason == "no_quorum":
                patience_ends = min(patience_ends, monotonic() + NO_QUORUM_PATIENCE)
            elif reason in _LASTING_REASONS and connection.is_retired:
                left.append(node)

        if self._preferred is first:  # the next call begins with a node that this one had no time for
            asked = [*errors, *dials.values()]
            self._preferred = next((node for node in self._order(first) if node not in asked), first)
        for node in dials.values():
            errors.setdefault(node, UnavailableError("the node did not answer in time", "deadline"))
        raise _summarize(errors)

    async def _send(
        self,
        node: Endpoint,
        connection: Connection,
        method: Method,
        request: Any,
        response_type: Any,
        limit: float,
        options: CallOptions,
    ) -> Any:
        """Asks one node once. Returns its response or a `_Failure`, and raises errors that are final."""
        metadata = self._credentials.metadata
        sent = monotonic()
        headers = (*(metadata or ()), ("x-request-id", options.request_id)) if options.request_id else metadata
        if not self._pool.begin_call(connection):
            return _Failure(UnavailableError("the connection broke", "unreachable"), True, was_sent=False)
        try:
            if (stub := connection.stubs.get(method)) is None:
                stub = connection.stubs[method] = connection.channel.unary_unary(
                    method.path, type(request).SerializeToString, response_type.FromString
                )
            response, node.is_cut_off = await self._transport.send(stub, request, limit, headers)
            connection.answered_at = monotonic()
            return response
        except grpc.RpcError as failure:
            error, is_of_this_node = from_rpc_error(failure)
            lacks_revision = is_cut_off_and_behind(failure)
            if lacks_revision:
                self._floor.record_refusal()
            elif failure.code() in _REFUSALS_OF_CURRENT_NODES and (method.has_read or method.has_inner_read):
                self._floor.restore()
            is_silent = error.reason == "deadline" and connection.answered_at < sent
            was_sent = not error.message.startswith("the connection failed: failed to connect to all addresses")
            if not (was_sent or connection.answered_at or "CERTIFICATE_VERIFY_FAILED" in error.message):
                await self._pool.drop_unconnected(node, connection)
            elif is_silent or error.reason in ("unreachable", "unauthenticated"):
                await self._pool.disconnect(node, connection)
            elif error.reason in _RECONNECT_REASONS and not lacks_revision:
                await self._pool.leave_node(node, connection)
        finally:
            await self._pool.end_call(connection)

        if isinstance(error, DeniedError):
            if unusable := self._credentials.reread():
                error = with_message(error, f"{error.message}; newer credentials cannot be used: {unusable.message}")
                error.reason = "denied"
            if metadata != self._credentials.metadata or (
                connection.target.certificates is not self._credentials.certificates
            ):
                return _Failure(error, True)
        if not is_of_this_node:
            raise error
        if not (was_sent or connection.answered_at):
            error = connection.target.explain_ed25519(error.message) or error
        return _Failure(error, isinstance(error, UnavailableError) and error.reason not in _LASTING_REASONS, was_sent)

    def _order(self, first: Endpoint) -> list[Endpoint]:
        """The given node, the others of its region, then the other region."""
        return sorted(self._pool.endpoints, key=lambda node: (node is not first, node.is_far != first.is_far))

    def _prefer_node_that_serves(self, may_be_far: bool) -> None:
        """Looks in the background for a current node, so that a silent one delays no call."""
        self._next_probe = monotonic() + NEAR_PROBE_INTERVAL
        nodes = sorted((node for node in self._pool.endpoints if may_be_far or not node.is_far), key=lambda n: n.is_far)
        for node in nodes:
            node.needs_check = True  # it may have a new certificate
        dials = {node: self._pool.dial(node) for node in nodes}

        def probe() -> None:
            for node, dial in dials.items():
                if isinstance(target := dial.result(), Target) and not self._is_closed and is_serving(target):
                    self._preferred = node
                    return

        start_thread(probe, running_future())


def _priority(error: Error) -> int:
    return _PRIORITY.get(error.reason, 3) if isinstance(error, UnavailableError) else 2


def _summarize(errors: dict[Endpoint, Error]) -> Error:
    """The error that says most about the cluster, with the outcome at each node."""
    if not errors:
        return UnavailableError("the deadline passed before a node was asked", "deadline")
    best = max(errors.values(), key=_priority)
    addresses: dict[str, list[str]] = {}
    for node, error in errors.items():
        label = f"{node.address} ({node.ip})" if node.ip and node.ip not in node.address else node.address
        addresses.setdefault(error.message, []).append(label)
    outcomes = "; ".join(f"{', '.join(nodes)}: {message}" for message, nodes in addresses.items())
    return with_message(best, outcomes)
