"""What a developer meets first: the options of the development node, timeouts, and data that an AWS SDK wrote."""

import json
import os
import signal
import socket
import ssl
from pathlib import Path
from typing import BinaryIO

import claviger
import pytest
from claviger_tests import WAIT_SECONDS, DevelopmentNode, Node, free_port, run, running, try_run
from claviger_tests.aws import AwsCaller

CONTEXT = {"table": "größe", "id": "7"}
# Frame types, a flag and error codes of RFC 9113.
HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY = 1, 3, 4, 6, 7
END_HEADERS = 4
CANCEL, ENHANCE_YOUR_CALM = 8, 11
# Few enough that the node reads all their frames at once.
STREAMS_PER_CONNECTION = 100


def connect(node: Node) -> claviger.Client:
    return claviger.Client(claviger.Config(addr=node.address, ca=node.ca, cert=node.cert, key_file=node.key))


def test_keys_are_ready_at_the_start_and_survive_the_next(tmp_path: Path) -> None:
    log, port = tmp_path / "node.log", free_port()
    start = "clavigerd", "dev", "--data", tmp_path / "dev", "--allow-remote", "--listen", f"0.0.0.0:{port}", "--key", "orders"
    as_program = lambda lines: run("sh", "-ec", f". dev/env-app; {lines}", env=dict(HOME=str(tmp_path)), cwd=tmp_path)

    with running(log, lambda: "node is up" in log.read_text(), *start):
        assert as_program("echo $CLAVIGER_ADDR") == f"127.0.0.1:{port}\n"
        as_program("echo hello | claviger encrypt --key orders > hello.enc")
    with running(log, lambda: log.read_text().count("node is up") == 2, *start, "--key", "tokens=ed25519"):
        assert as_program(f"CLAVIGER_ADDR=127.0.0.2:{port} claviger decrypt --key orders < hello.enc") == "hello\n"
        assert "BEGIN PUBLIC KEY" in as_program("claviger key public tokens")

    changed = try_run(*start, "--key", "tokens=hmac_sha256")
    assert changed.returncode == 1
    assert "--key tokens: the key already exists as ec_sign_ed25519" in changed.stderr


@pytest.mark.parametrize("option, advice", [
    ("--listen=0.0.0.0:0", "--allow-remote"),
    ("--token-aws=0.0.0.0:0", "--allow-remote"),
    ("--key=orders=aes", "aes_256_gcm"),
    ("--key=tenants/acme/keys/orders", "short key name"),
])
def test_a_bad_option_creates_nothing(tmp_path: Path, option: str, advice: str) -> None:
    refused = try_run("clavigerd", "dev", "--data", tmp_path / "dev", option)
    assert refused.returncode != 0
    assert advice in refused.stderr
    assert not (tmp_path / "dev").exists()


def encode_frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def encode_cancelled_call(stream: int) -> bytes:
    # POST, https and / from HPACK's static table.
    return encode_frame(HEADERS, END_HEADERS, stream, b"\x83\x87\x84") + encode_frame(RST_STREAM, 0, stream, CANCEL.to_bytes(4))


def ping(connection: ssl.SSLSocket, frames_before: bytes) -> None:
    connection.sendall(frames_before + encode_frame(PING, 0, 0, bytes(8)))


def read_pong_or_error_code(frames: BinaryIO) -> str | int:
    while True:
        head = frames.read(9)
        kind, payload = head[3], frames.read(int.from_bytes(head[:3]))
        if kind == PING:
            return "pong"
        if kind == GOAWAY:
            return int.from_bytes(payload[4:8])


def cancel_calls_in_a_stall(node: Node, pid: int, calls: int) -> str | int:
    context = ssl.create_default_context(cafile=node.ca)
    context.load_cert_chain(node.cert, node.key)
    context.set_alpn_protocols(["h2"])
    plain = socket.create_connection(("127.0.0.1", node.grpc), WAIT_SECONDS)

    with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection, connection.makefile("rb") as frames:
        ping(connection, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + encode_frame(SETTINGS, 0, 0, b""))
        assert read_pong_or_error_code(frames) == "pong"

        os.kill(pid, signal.SIGSTOP)
        os.waitpid(pid, os.WUNTRACED)
        ping(connection, b"".join(encode_cancelled_call(2 * n + 1) for n in range(calls)))
        os.kill(pid, signal.SIGCONT)
        return read_pong_or_error_code(frames)


def test_calls_that_time_out_in_a_stall_keep_the_connection_up_to_a_limit(tmp_path: Path) -> None:
    node = DevelopmentNode(tmp_path)
    with node.started():
        node.configure({"limits.streams_per_connection": STREAMS_PER_CONNECTION})

    with node.started() as process:
        assert cancel_calls_in_a_stall(node, process.pid, STREAMS_PER_CONNECTION) == "pong"
        assert cancel_calls_in_a_stall(node, process.pid, STREAMS_PER_CONNECTION + 1) == ENHANCE_YOUR_CALM


def test_a_library_reads_and_re_encrypts_what_an_aws_sdk_wrote(node: Node) -> None:
    aws = AwsCaller(node, "blobs")
    orders, archive = aws.create_key("orders"), aws.create_key("archive")
    blob = aws.kms.encrypt(KeyId="orders", Plaintext=b"ada", EncryptionContext=CONTEXT)["CiphertextBlob"]
    node.admin("key", "rotate", orders)

    with connect(node) as client:
        assert client.decrypt(orders, blob, CONTEXT) == b"ada"
        good, without_context, other_key, renamed, cut = client.decrypt_batch([
            claviger.Item(orders, blob, CONTEXT),
            claviger.Item(orders, blob),
            claviger.Item(archive, blob, CONTEXT),
            claviger.Item(orders, blob.replace(b"orders", b"others"), CONTEXT),
            claviger.Item(orders, blob[:12], CONTEXT),
        ])
        assert good == b"ada"
        assert [refused.reason for refused in (without_context, other_key, renamed, cut)] == ["undecryptable"] * 4

        (in_place,) = client.re_encrypt_batch([claviger.Item(orders, blob, CONTEXT)])
        moved = client.re_encrypt(orders, blob, CONTEXT, destination=archive)
        native = client.re_encrypt(orders, client.encrypt(orders, b"ada").ciphertext)

    assert in_place.version == 2
    assert native.ciphertext.startswith(b"CLAV")
    # The SDK can still read the results without naming a key.
    for result, name in (in_place, "orders"), (moved, "archive"):
        read = aws.kms.decrypt(CiphertextBlob=result.ciphertext, EncryptionContext=CONTEXT)
        assert (read["Plaintext"], read["KeyId"]) == (b"ada", aws.arn(name))


def test_rsa_ciphertexts_are_never_blobs(node: Node) -> None:
    aws = AwsCaller(node, "rsa")
    orders, rsa = aws.create_key("orders"), aws.create_key("legacy", "rsa_decrypt_oaep_2048_sha256")
    blob = aws.kms.encrypt(KeyId="orders", Plaintext=b"ada")["CiphertextBlob"]

    with connect(node) as client:
        bare = client.re_encrypt(orders, blob, destination=rsa).ciphertext
        assert len(bare) == 256
        assert client.decrypt(rsa, bare) == b"ada"
        prefix = blob[: blob.index(b"CLAV")].replace(b"orders", b"legacy")
        with pytest.raises(claviger.RefusedError):
            client.decrypt(rsa, prefix + bare)


def test_key_get_shows_an_arn_that_an_sdk_can_use(node: Node) -> None:
    aws = AwsCaller(node, "arns")
    name = aws.create_key("orders")
    arn = node.admin("key", "get", name)["aws_arn"]

    assert arn in run("claviger", "key", "get", name, env=node.variables("me"))
    assert aws.kms.encrypt(KeyId=arn, Plaintext=b"ada")["KeyId"] == arn


def test_audit_search_finds_a_request_id(node: Node) -> None:
    node.admin("key", "create", "audited")
    with connect(node) as client:
        for request_id in "order-1", "order-17", "order-170":
            client.with_options(request_id=request_id).encrypt("audited", b"ada")

    (line,) = node.audit("--request-id", "order-17", "--output", "json").splitlines()
    assert json.loads(line)["request_id"] == "order-17"
