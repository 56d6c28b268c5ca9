"""JWTs and signature schemes in the Python and Go libraries, against `clavigerd dev`. Other code verifies the signatures."""

import json
from collections.abc import Iterator
from pathlib import Path

import claviger
import jwt
import pytest
from claviger.testing import DevNode, start_dev_node
from claviger.v1 import crypto_pb2
from claviger_tests import run
from claviger_tests.drivers import GO_ENVIRONMENT, HERE
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding


@pytest.fixture(scope="module")
def node() -> Iterator[DevNode]:
    with start_dev_node() as started:
        yield started


def create_key(node: DevNode, name: str, algorithm: str) -> str:
    with claviger.Client(node.admin) as admin:
        return admin.with_options(timeout=60).create_key(name, algorithm).name


@pytest.mark.parametrize(("algorithm", "alg"), [("rsa_sign_2048", "PS256"), ("ec_sign_p521_sha512", "ES512"), ("ec_sign_secp256k1_sha256", "ES256K")])
def test_python_signs_a_jwt_under_the_longest_name(node: DevNode, algorithm: str, alg: str) -> None:
    name = alg.ljust(128, "x")
    create_key(node, name, algorithm)
    with claviger.Client(node.app) as client:
        token = client.sign_jwt(name, {"sub": "ada"})
        [jwk] = json.loads(client.public_key_set(name))["keys"]
        for public_key in (jwt.PyJWK(jwk, alg), client.public_key(name).pem):
            assert jwt.decode(token, public_key, [alg]) == {"sub": "ada"}
        client.verify(name, b"text", client.sign(name, b"text").signature)


def test_python_chooses_a_scheme(node: DevNode) -> None:
    name = create_key(node, "installers", "rsa_sign_2048")
    scheme = {"padding": "SIGNATURE_PADDING_PKCS1", "hash": "SIGNATURE_HASH_SHA384"}
    with claviger.Client(node.app) as client:
        public_key = serialization.load_pem_public_key(client.public_key(name).pem.encode())
        signed = client.call(crypto_pb2.SignWithOptionsRequest(request={"name": name, "data": b"text"}, scheme=scheme), crypto_pb2.SignResponse)
    public_key.verify(signed.signature, b"text", padding.PKCS1v15(), hashes.SHA384())


def test_go(tmp_path: Path) -> None:
    run("go", "test", "-c", "-o", tmp_path / "tests", "testdata/signing_test.go", env=GO_ENVIRONMENT, cwd=HERE / "go")
    assert "--- PASS: TestAnRSASigner" in run(tmp_path / "tests", "-test.v")
