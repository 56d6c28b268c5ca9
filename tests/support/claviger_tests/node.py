"""A real node with every protocol on loopback, for each file of tests. `make test-protocols` puts programs and clients on the paths."""

import base64
import contextlib
import json
import os
import random
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils

APP = "spiffe://dev.claviger/claviger/service/app"
TOP = Path(__file__).parents[3]
# No proxy, token or cloud credential of the person who runs the tests.
ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
os.environ["no_proxy"] = "*"
_given_ports: set[int] = set()


def free_port() -> int:
    """Below the ephemeral range, so that no outgoing connection takes the port before its server starts."""
    while True:
        port = random.randrange(20_000, 32_000)
        if port in _given_ports:
            continue

        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            _given_ports.add(port)
            return port


def run(*command: object, env: dict[str, str] | None = None, input: str = "", cwd: Path | None = None) -> str:
    done = subprocess.run(
        [str(word) for word in command],
        env=ENVIRONMENT | (env or {}), input=input, cwd=cwd, capture_output=True, text=True, timeout=180,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def needs(program: str) -> None:
    """`make setup` takes some programs from conda-forge, and only if micromamba is installed."""
    if not shutil.which(program):
        (pytest.fail if os.environ.get("CI") else pytest.skip)(f"{program} is not installed")


def needs_isolation() -> None:
    """Cloud clients may ignore their endpoint setting, so they run only where `isolate` has made a network namespace."""
    if not os.environ.get("CLAVIGER_TEST_ISOLATED"):
        (pytest.fail if os.environ.get("CI") else pytest.skip)("this test runs only under tests/protocols/isolate")


@pytest.fixture
def own_network() -> None:
    """For tests that listen on the manual's addresses."""
    needs_isolation()


@contextlib.contextmanager
def running(
    log: Path, ready: Callable[[], object], *command: object, env: dict[str, str] | None = None
) -> Iterator[subprocess.Popen]:
    """Starts a server, and waits until `ready` is true."""
    with log.open("a") as out:
        words = [str(word) for word in command]
        process = subprocess.Popen(words, env=ENVIRONMENT | (env or {}), stdout=out, stderr=out, cwd=log.parent)
    try:
        deadline = time.monotonic() + 120
        while True:
            with contextlib.suppress(OSError, AssertionError):
                if ready():
                    break
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()[-4000:]
            time.sleep(0.1)
        yield process
    finally:
        process.kill()
        process.wait()


class Node:
    def __init__(self, folder: Path):
        self.folder = folder
        self.grpc, self.kmip, self.transit = free_port(), free_port(), free_port()
        self.token_transit, self.token_grpc, self.token_aws = free_port(), free_port(), free_port()
        self.token_url, self.aws_url = f"https://127.0.0.1:{self.token_transit}", f"https://127.0.0.1:{self.token_aws}"
        self.tls = folder / "node/tls"
        self.ca, self.cert, self.key = (str(self.tls / name) for name in ("callers-ca.pem", "app.pem", "app.key"))
        self.url = f"https://127.0.0.1:{self.transit}"

    def started(self, *command: object) -> contextlib.AbstractContextManager[subprocess.Popen]:
        usual = (
            "dev", "--data", "node", "--listen", f"127.0.0.1:{self.grpc}",
            "--kmip", f"127.0.0.1:{self.kmip}", "--transit", f"127.0.0.1:{self.transit}", "--google",
            "--token-transit", f"127.0.0.1:{self.token_transit}", "--token-grpc", f"127.0.0.1:{self.token_grpc}",
            "--token-aws", f"127.0.0.1:{self.token_aws}",
        )
        return running(self.folder / "node.log", lambda: self.admin("role", "list"), "clavigerd", *(command or usual))

    def variables(self, who: str = "app") -> dict[str, str]:
        return {
            "HOME": str(self.folder), "CLAVIGER_ADDR": f"127.0.0.1:{self.grpc}", "CLAVIGER_CA": self.ca,
            "CLAVIGER_CERT": f"{self.tls}/{who}.pem", "CLAVIGER_KEY_FILE": f"{self.tls}/{who}.key",
        }

    def admin(self, *words: object) -> dict:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables("me")))

    def app(self, *words: object) -> dict:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables()))

    def audit(self, *words: object) -> str:
        return run("claviger", "audit", "search", *words, env=self.variables("me"))

    def access_key(self, identity: str = APP, *flags: object) -> dict:
        """With `id`, `secret`, `token`, `key_hash` and `aws_account`."""
        return self.admin("credential", "create", identity, *flags)

    def allow_objects(self, *rights: str) -> None:
        self.admin("role", "set", APP, *(word for right in rights for word in ("--objects", right)))

    def connect(
        self, port: int, who: str | None = "app", newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
    ) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=self.ca)
        context.maximum_version = newest
        if who:
            context.load_cert_chain(self.tls / f"{who}.pem", self.tls / f"{who}.key")
        return context.wrap_socket(socket.create_connection(("127.0.0.1", port), 20), server_hostname="127.0.0.1")


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class JwtIssuer:
    """An issuer that the node knows, with one key and the audience `claviger`. `flags` go to `claviger issuer set`."""

    def __init__(self, node: Node, name: str, *flags: object, algorithm: str = "ES256", iss: str | None = None):
        """`iss`: by default a URL with the name; empty for none."""
        self.node, self.name, self.algorithm = node, name, algorithm
        self.iss = f"https://{name}.example.org" if iss is None else iss
        self.keys_file = node.folder / f"{name}.jwks.json"
        self.replace_key()
        flags = *flags, *(("--iss", self.iss) if self.iss else ())
        node.admin("issuer", "set", name, "--audience", "claviger", "--keys", self.keys_file, *flags)

    def replace_key(self) -> None:
        """Signs with a new key from now on, and writes it to `keys_file`. The node does not know it yet."""
        if self.algorithm == "RS256":
            self.key = rsa.generate_private_key(65537, 2048)
            jwk = dict(kty="RSA", n=base64url(self.key.public_key().public_numbers().n.to_bytes(256)), e="AQAB")
        elif self.algorithm == "ES256":
            self.key = ec.generate_private_key(ec.SECP256R1())
            point = self.key.public_key().public_numbers()
            jwk = dict(kty="EC", crv="P-256", x=base64url(point.x.to_bytes(32)), y=base64url(point.y.to_bytes(32)))
        else:
            self.key = ed25519.Ed25519PrivateKey.generate()
            jwk = dict(kty="OKP", crv="Ed25519", x=base64url(self.key.public_key().public_bytes_raw()))
        self.jwk = jwk | dict(kid=os.urandom(8).hex(), use="sig")
        self.keys_file.write_text(json.dumps(dict(keys=[self.jwk])))

    def subject(self, value: str, identity: str = APP, *flags: object) -> dict:
        return self.node.admin("credential", "create", identity, "--issuer", self.name, "--subject", value, *flags)

    def sign(self, header: dict[str, object] | None = None, **claims: object) -> str:
        """A JWT that lives for ten minutes. None leaves a member out."""
        now = int(time.time())
        header = dict(alg=self.algorithm, kid=self.jwk["kid"], typ="JWT") | (header or {})
        claims = dict(iss=self.iss or None, aud="claviger", iat=now, exp=now + 600) | claims
        parts = ({name: value for name, value in part.items() if value is not None} for part in (header, claims))
        message = ".".join(base64url(json.dumps(part).encode()) for part in parts).encode()
        if self.algorithm == "RS256":
            signature = self.key.sign(message, padding.PKCS1v15(), hashes.SHA256())
        elif self.algorithm == "ES256":
            numbers = utils.decode_dss_signature(self.key.sign(message, ec.ECDSA(hashes.SHA256())))
            signature = b"".join(number.to_bytes(32) for number in numbers)
        else:
            signature = self.key.sign(message)
        return f"{message.decode()}.{base64url(signature)}"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    one = Node(tmp_path_factory.mktemp("node"))
    with one.started():
        yield one
    assert "panicked" not in (one.folder / "node.log").read_text()


@pytest.fixture
def tenant(node: Node) -> str:
    """A new tenant, in which alone the program has rights: all of them."""
    name = "t" + os.urandom(4).hex()
    keys, objects = f"tenants/{name}/keys/*=encrypt,decrypt,manage", f"{name}=create,use,export,destroy"
    node.admin("role", "set", APP, "--grant", keys, "--objects", objects)
    return name
