"""The ports for tokens as listeners: their certificate, strangers, limits on connections, and a sealed node."""

import contextlib
import http.client
import os
import signal
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
import requests
from claviger_tests import DevelopmentNode, run, wait_until
from claviger_tests.encoding import NOT_SERVING
from token_port import call, check_health, open_channel

STRANGERS_MAX = 4
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


class LimitedNode(DevelopmentNode):
    """Has low limits, and shows a certificate of another authority at the ports for tokens."""

    process: subprocess.Popen

    def issue_public_certificate(self, days: int) -> None:
        run(*"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout public.key -out public.pem".split(),
            "-subj", f"/CN=public-{days}", "-days", days, "-addext", "basicConstraints=CA:FALSE",
            "-addext", "subjectAltName=IP:127.0.0.1", cwd=self.tls)
        self.trust(self.tls / "public.pem")

    def connect_as_stranger(self, port: int) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=self.ca)
        context.set_alpn_protocols(["h2", "http/1.1"])
        stream = context.wrap_socket(socket.create_connection(("127.0.0.1", port), 20), server_hostname="127.0.0.1")
        if port == self.token_grpc:
            stream.sendall(HTTP2_PREFACE)
        return stream

    def connect_http(self) -> http.client.HTTPSConnection:
        connection = http.client.HTTPSConnection("127.0.0.1", self.token_transit, timeout=20)
        connection.sock, connection.auto_open = self.connect_as_stranger(self.token_transit), False
        return connection


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LimitedNode]:
    one = LimitedNode(tmp_path_factory.mktemp("node"))
    with one.started():
        one.admin("key", "create", "k")
    # The node's own authorities stay as they are; clients get a copy with the public certificates.
    one.ca = str((one.tls / "trusted.pem").resolve())
    Path(one.ca).write_text((one.tls / "callers-ca.pem").read_text())
    one.issue_public_certificate(30)
    one.configure({
        "tokens.transit": f"127.0.0.1:{one.token_transit}", "tokens.grpc": one.token_address, "tokens.aws": f"127.0.0.1:{one.token_aws}",
        "limits.handshakes": STRANGERS_MAX, "limits.connections": 4, "limits.requests_in_flight": 2,
        "tls.tokens.cert": "tls/public.pem", "tls.tokens.key": "tls/public.key", "kmip.tls12": True,
    })
    with one.started() as one.process:
        yield one


def encrypt(connection: http.client.HTTPSConnection, token: str) -> int:
    connection.request("POST", "/v1/default/encrypt/k", '{"plaintext": ""}', {"X-Vault-Token": token})
    with connection.getresponse() as answer:
        answer.read()
        return answer.status


def read_until_closed(stream: ssl.SSLSocket) -> None:
    """Raises an error if it stays silent and open for 20 s."""
    # Read below TLS. At the end of the stream, OpenSSL would send an alert, and Python can report that failed write on another connection.
    with stream, contextlib.suppress(ConnectionResetError), socket.socket(fileno=os.dup(stream.fileno())) as raw:
        raw.settimeout(20)
        while raw.recv(4096):
            pass


def test_the_ports_show_their_own_certificate_and_read_it_again(node: LimitedNode):
    def shown_name(port: int) -> str:
        with node.connect_as_stranger(port) as stream:
            return stream.getpeercert()["subject"][0][0][1]
    ports, days_left = (node.token_transit, node.token_grpc, node.token_aws), 'tls_certificate_expiry_seconds{certificate="tls.tokens"}'
    for port in ports:
        assert shown_name(port) == "public-30"
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            node.connect(port, None, ssl.TLSVersion.TLSv1_2)
    assert round(node.read_metrics()[days_left] / 86400) == 30
    assert "# tls.tokens: the certificate expires at" in run("clavigerd", "check", "--config", node.config)
    node.issue_public_certificate(60)
    os.kill(node.process.pid, signal.SIGHUP)
    wait_until("the node has read the new certificate", lambda: round(node.read_metrics()[days_left] / 86400) == 60, seconds=30)
    assert {shown_name(port) for port in ports} == {"public-60"}


def test_strangers_evict_each_other_and_take_nothing_from_callers(node: LimitedNode):
    token, http_caller = node.access_key()["token"], node.connect_http()
    log_before = node.log.read_text()
    with open_channel(node) as grpc_caller, contextlib.closing(http_caller):
        assert encrypt(http_caller, token) == 200 and call(grpc_caller, token)
        for name, port in dict(transit=node.token_transit, grpc=node.token_grpc, aws=node.token_aws).items():
            failed = lambda: node.read_metrics()[f'handshakes_failed_total{{listener="tokens_{name}"}}']
            before, strangers = failed(), []
            # An evicted stranger counts as a failed handshake.
            while failed() < before + STRANGERS_MAX:
                assert len(strangers) < 10 * STRANGERS_MAX
                strangers.append(node.connect_as_stranger(port))
                if name != "grpc":
                    # A request whose body never comes.
                    strangers[-1].sendall(b"POST /v1/auth/jwt/login HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n")
            read_until_closed(strangers[0])
            assert node.read_metrics()[f'connections_open{{listener="tokens_{name}"}}'] == (name != "aws")
            wait_until("no request is in flight", lambda: node.read_metrics()[f'requests_in_flight{{listener="tokens_{name}"}}'] == 0, seconds=30)
            assert encrypt(http_caller, token) == 200 and call(grpc_caller, token)
            if name == "transit":
                with contextlib.closing(node.connect_http()) as newcomer:
                    assert encrypt(newcomer, token) == 200
            for stranger in strangers:
                stranger.close()
    assert "WARN" not in node.log.read_text().removeprefix(log_before)


def test_a_token_is_checked_before_the_body_is_read(node: LimitedNode):
    with node.connect_as_stranger(node.token_transit) as stream:
        stream.sendall(b"POST /v1/default/encrypt/k HTTP/1.1\r\nHost: a\r\nX-Vault-Token: a\r\nContent-Length: 4000000\r\n\r\n")
        assert stream.recv(4096).startswith(b"HTTP/1.1 403")
        read_until_closed(stream)


def test_a_credential_gets_half_of_the_connections_and_loses_them_when_it_is_deleted(node: LimitedNode):
    open_connections = lambda: node.read_metrics()['connections_open{listener="tokens_transit"}']
    one, other = node.access_key(), node.access_key()
    wait_until("no connection is open", lambda: open_connections() == 0, seconds=30)
    connections = []
    for made, status in ((one, 200), (one, 200), (one, 429), (other, 200)):
        connections.append(node.connect_http())
        assert encrypt(connections[-1], made["token"]) == status
    node.admin("credential", "delete", one["id"])
    assert encrypt(connections[0], one["token"]) == 403 and connections[0].sock is None

    # It ends even if its next requests are those of another caller, as behind a proxy.
    def is_closed() -> bool:
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            assert encrypt(connections[1], other["token"]) == 200
            return connections[1].sock is None
        return True
    wait_until("the node closes the connection", is_closed, seconds=30, retry_on=())
    wait_until("one connection is left", lambda: open_connections() == 1, seconds=30)
    connections[3].close()


def test_a_sealed_node_never_says_unauthenticated(node: LimitedNode):
    made = node.access_key()
    node.admin("operator", "seal", "--all")
    send = lambda method, path, **more: requests.request(method, f"{node.token_url}/v1/{path}", verify=node.ca, **more)
    assert send("GET", "sys/health").status_code == 503 and send("GET", "sys/seal-status").json()["sealed"]
    assert send("GET", "sys/health?activecode=201&sealedcode=299&uninitcode=298").status_code == 299
    assert send("POST", "auth/approle/login", json=dict(role_id=made["id"], secret_id=made["secret"])).status_code == 503
    for token in (made["token"], "garbage", ""):
        answer = send("POST", "default/encrypt/k", headers={"X-Vault-Token": token})
        assert answer.status_code == 503 and "sealed" in answer.text
        with open_channel(node) as channel, pytest.raises(grpc.RpcError, match="(?s)UNAVAILABLE.*sealed"):
            assert check_health(channel) == NOT_SERVING
            call(channel, token)
