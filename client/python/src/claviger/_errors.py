"""Why a call failed, sorted by who must act next."""

import re
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2

from .v1.common_pb2 import ItemError

_CODES = {code.value[0]: code for code in grpc.StatusCode}
_REFUSALS = {"INVALID_ARGUMENT", "NOT_FOUND", "ALREADY_EXISTS", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE"}


class Error(Exception):
    """The base of this package's errors. The class says who must act, and `reason` names the cause for programs.

    `metadata` holds the node's further entries, such as `approval_request`. See docs/errors.md.
    """

    _advice = ""

    def __init__(self, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.reason = reason
        self.metadata: dict[str, str] = {}

    @property
    def detail(self) -> str:
        """The exact cause where a reason has several, such as `key_not_found`. It may be empty."""
        return self.metadata.get("detail", "")

    def __str__(self) -> str:
        return f"{self.message} ({self.reason + ': ' if self.reason else ''}{self._advice})"


class RefusedError(Error):
    """The caller must change the call. The same call would be refused again."""

    _advice = "the caller must correct the call"


class DeniedError(Error):
    """An administrator must act: the certificate or token is not accepted, or lacks a right."""

    _advice = "an administrator must give this caller access"


class UnavailableError(Error):
    """No node can answer now. After `deadline`, `unreachable` and `unknown`, a change may have been made."""

    _advice = "repeat the call later"

    def __init__(self, message: str, reason: str = "") -> None:
        super().__init__(message, reason)
        if reason == "sealed":
            self._advice = "repeat the call when custodians have opened the cluster"


class BrokenError(Error):
    """An operator must act: a node failed in a way that no call should cause."""

    _advice = "an operator must check the node"


class ConfigError(Error):
    """The caller's own configuration is wrong."""

    _advice = "the caller must correct its configuration"

    def __init__(self, message: str, reason: str = "config") -> None:
        super().__init__(message, reason)


def _from_status(code: grpc.StatusCode, reason: str, message: str) -> Error:
    message = re.sub("^(refused|denied|not authenticated|unavailable|broken): ", "", message)

    if code.name in ("PERMISSION_DENIED", "UNAUTHENTICATED"):
        return DeniedError(message, reason or "denied")
    if code.name == "RESOURCE_EXHAUSTED" and reason in ("", "overloaded"):
        return UnavailableError(message, "overloaded")
    if code.name == "RESOURCE_EXHAUSTED" or code.name in _REFUSALS:
        return RefusedError(message, reason)

    if code.name == "UNIMPLEMENTED":
        return RefusedError(
            "the node does not know this call: upgrade it; a port for tokens has only some calls", "unimplemented"
        )
    if code.name == "DEADLINE_EXCEEDED":
        return UnavailableError("the node did not answer in time", "deadline")
    if code.name == "UNAVAILABLE" and reason:
        return UnavailableError(message, reason)

    # Nodes always give a reason. grpcio makes these statuses itself when a connection or a stream breaks.
    if not reason and (code.name in ("UNAVAILABLE", "CANCELLED", "UNKNOWN") or "RST_STREAM" in message):
        return UnavailableError(f"the connection failed: {message}", "unreachable")
    return BrokenError(message, reason or "broken")


def with_message(error: Error, message: str) -> Error:
    """The same error with another message."""
    reworded = type(error)(message, error.reason)
    reworded.metadata = error.metadata
    return reworded


def from_item_error(item: ItemError) -> Error:
    """The error of one item of a batch, as a call with only this item would raise it."""
    return _from_status(_CODES.get(item.code, grpc.StatusCode.INTERNAL), item.reason, item.message)


def _error_info(failure: grpc.RpcError) -> error_details_pb2.ErrorInfo:
    info = error_details_pb2.ErrorInfo()
    trailers: Any = failure.trailing_metadata() or ()  # pairs, whatever the type stubs of grpcio say
    for name, value in trailers:
        if name == "grpc-status-details-bin":
            try:
                for detail in status_pb2.Status.FromString(value).details:
                    detail.Unpack(info)
            except DecodeError:
                break
    return info


def is_cut_off_and_behind(failure: grpc.RpcError) -> bool:
    """Whether the node uses keys without a leader, and lacks the requested revision."""
    return "cut_off" in _error_info(failure).metadata


def from_rpc_error(failure: grpc.RpcError) -> tuple[Error, bool]:
    """The error of one attempt, and whether another node may answer differently."""
    info = _error_info(failure)
    error = _from_status(failure.code(), info.reason, failure.details() or "")
    error.metadata = dict(info.metadata)
    # `revision` marks a node that never had the revision that this client has seen.
    return error, isinstance(error, UnavailableError) or error.reason == "unimplemented" or "revision" in info.metadata
