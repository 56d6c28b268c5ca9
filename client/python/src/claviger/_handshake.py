"""Checks a node in a TLS handshake of our own, before grpcio connects to it.

grpcio cannot check the URI in a certificate, and does not say why a node refuses ours. The `ssl` module can do both.
grpcio never gets the authority: it trusts only the certificates that have passed this check.
"""

import contextlib
import re
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from ._config import ADDRESSES_MAX
from ._credentials import Certificates, alternative_names, to_pem
from ._errors import ConfigError, DeniedError, Error, UnavailableError

CONNECT_SECONDS = 2.0
# Limits for finding the other nodes behind a load balancer, some of which may be down.
SURVEY_SECONDS = 0.5
SURVEY_FAILURES_MAX = 3
RESPONSE_BYTES_MAX = 64 << 20
PINNED_CERTIFICATES_MAX = 16
# RFC 9113 §3.4, with an empty SETTINGS frame.
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"


class HandshakeDropped(UnavailableError):
    """The peer accepted the connection, then closed it or did not respond, as a load balancer does for a dead node."""


@dataclass(frozen=True)
class Target:
    """A node that has passed the check, and the arguments of a gRPC channel to it."""

    ip: str
    port: int
    certificates: Certificates
    server_name: str
    pinned: tuple[x509.Certificate, ...]  # newest first; a load balancer leads to several nodes

    def explain_ed25519(self, grpc_message: str) -> ConfigError | None:
        """The cause, if grpcio failed to connect because of an Ed25519 key. That depends on its build and release."""
        own = self.certificates.own
        if isinstance(self.pinned[0].public_key(), Ed25519PublicKey):
            whose = "the node's"
        elif own and isinstance(own.public_key(), Ed25519PublicKey) and "SIGNATURE_ALGORITHM" in grpc_message:
            whose = "your"
        else:
            return None
        return ConfigError(
            f"this build of grpcio cannot use {whose} Ed25519 key: an operator must certify a P-256 key with "
            "`claviger cert issue --csr`, as this package's README shows; the authority can stay"
        )

    def channel_arguments(self) -> tuple[str, grpc.ChannelCredentials, list[tuple[str, str | int]]]:
        files = self.certificates
        options: list[tuple[str, str | int]] = [
            ("grpc.ssl_target_name_override", self.server_name),
            ("grpc.max_receive_message_length", RESPONSE_BYTES_MAX),
            # A new channel must get a new connection, not the broken one or the backoff of an earlier channel.
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
            # Despite its name, this is the timeout for connecting. A load balancer may have chosen a silent node.
            ("grpc.min_reconnect_backoff_ms", int(CONNECT_SECONDS * 1000)),
            # With only one address, such as a load balancer's, pings end a dead connection before the deadline does.
            ("grpc.keepalive_time_ms", 2000),
            ("grpc.keepalive_timeout_ms", 2000),
            ("grpc.http2.ping_timeout_ms", 2000),
            ("grpc.http2.max_pings_without_data", 0),
        ]

        credentials = grpc.ssl_channel_credentials(to_pem(self.pinned), files.key, files.chain)
        host = f"[{self.ip}]" if ":" in self.ip else self.ip
        return f"dns:///{host}:{self.port}", credentials, options


def resolve(address: str) -> list[str]:
    """The IP addresses of `host:port`, in the resolver's order."""
    try:
        found = socket.getaddrinfo(*_split_address(address), type=socket.SOCK_STREAM)
    except (OSError, ValueError) as cause:
        raise _explain(cause, None) from None
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))[:ADDRESSES_MAX]


def check_node(
    address: str, ip: str, certificates: Certificates, domain: str | None, previous: Target | None
) -> Target:
    """Raises an `Error` unless a node listens at this IP address of `address` and accepts the caller's certificate."""
    name, first = _shake_hands(address, ip, certificates, domain, CONNECT_SECONDS)
    seen = [first]
    failures = 0

    # The last channel may have failed because a load balancer led it to another node. Check those too.
    while previous and len(seen) < PINNED_CERTIFICATES_MAX and failures < SURVEY_FAILURES_MAX:
        try:
            if (other := _shake_hands(address, ip, certificates, domain, SURVEY_SECONDS)[1]) in seen:
                break
            seen.append(other)
        except Error:
            failures += 1

    if previous and previous.certificates is certificates:  # else their authority may have been removed
        seen += [known for known in previous.pinned if known not in seen]
    return Target(ip, _split_address(address)[1], certificates, name, tuple(seen[:PINNED_CERTIFICATES_MAX]))


def _split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _shake_hands(
    address: str, ip: str, certificates: Certificates, domain: str | None, seconds: float
) -> tuple[str, x509.Certificate]:
    """The server name for grpcio, and the node's certificate."""
    host, port = _split_address(address)
    tcp = None
    try:
        with socket.create_connection((ip, port), seconds) as tcp:
            # `wrap_socket` fails if gevent has patched `ssl` after the context was made.
            incoming = ssl.MemoryBIO()
            outgoing = ssl.MemoryBIO()
            tls = certificates.context.wrap_bio(incoming, outgoing, server_hostname=host)
            _complete(tls.do_handshake, tcp, incoming, outgoing)

            theirs = x509.load_der_x509_certificate(tls.getpeercert(binary_form=True) or b"")
            name = _choose_server_name(host, theirs, domain, has_token=certificates.own is None)

            # In TLS 1.3 a node judges our certificate after the handshake has ended for us. Its first bytes tell.
            tls.write(_HTTP2_PREFACE)
            if not _complete(tls.read, tcp, incoming, outgoing):
                raise ConnectionError("it closed the connection")
    except (OSError, ValueError) as cause:
        if tcp and isinstance(cause, ConnectionError | TimeoutError):
            raise HandshakeDropped(f"cannot connect: {cause}", "unreachable") from None
        raise _explain(cause, certificates.own) from None
    return name, theirs


def _complete(step: Callable[[], object], tcp: socket.socket, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> bool:
    """Moves bytes between the socket and the TLS buffers until `step` ends. Returns whether the step read any data."""
    while True:
        try:
            with contextlib.suppress(ssl.SSLWantReadError):
                return bool(step())
        finally:
            with contextlib.suppress(OSError):  # the node's alert can still be read
                tcp.sendall(outgoing.read())
        if not incoming.write(tcp.recv(1 << 16)):
            raise ConnectionError("it closed the connection")


def _choose_server_name(host: str, theirs: x509.Certificate, domain: str | None, has_token: bool) -> str:
    """The name that grpcio must find in the certificate. A node is known by its URI, so any of its names will do."""
    uris = alternative_names(theirs, x509.UniformResourceIdentifier)
    hosts = [name.lower() for name in alternative_names(theirs, x509.DNSName, x509.IPAddress)]
    host = host.lower().removesuffix(".")

    if not uris and has_token and domain is None:  # an ordinary server's certificate, from `[tls.tokens]`
        if host not in hosts and "*." + host.partition(".")[2] not in hosts:
            problem = f"its certificate is for {', '.join(hosts) or 'no host'}, not for the host in CLAVIGER_ADDR"
            raise UnavailableError(problem, "unreachable")
        return host

    node = re.fullmatch("spiffe://([^/]+)/claviger/node/(0|[1-9][0-9]*)", uris[0]) if len(uris) == 1 else None
    if not node:
        raise UnavailableError("its certificate is not a node's", "unreachable")
    if domain not in (None, node[1]):
        raise UnavailableError("its certificate belongs to another trust domain", "unreachable")

    if not hosts:
        raise ConfigError(
            "grpcio needs a DNS name or an IP address in the node's certificate: "
            "an operator must issue it with `claviger cert issue --dns` or `--ip`"
        )
    return host if host in hosts else hosts[0].replace("*", "node")


def _explain(cause: Exception, own: x509.Certificate | None) -> Error:
    if isinstance(cause, ssl.SSLCertVerificationError):
        problem = f"its certificate is not from the configured CA, or is not valid now: {cause.verify_message}"
        return UnavailableError(problem, "unreachable")

    alert = str(getattr(cause, "reason", "")).partition("_ALERT_")[2].lower().replace("_", " ")
    if alert == "certificate required" and not own:
        problem = "this port requires a certificate; tokens work only at the port in `[tokens] grpc`"
        return UnavailableError(problem, "unreachable")
    if own and re.search("certificate|unknown ca|access denied|decrypt error", alert):
        return DeniedError(
            f"the node does not accept your certificate: {alert}; its issuer is {own.issuer.rfc4514_string()}, "
            f"and it is valid from {own.not_valid_before_utc} to {own.not_valid_after_utc}",
            "denied",
        )

    return UnavailableError(f"cannot connect: {cause}", "unreachable")
