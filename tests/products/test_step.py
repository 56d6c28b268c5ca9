"""The KMS library of step-ca, with the lines of docs/protocols/step-ca.md."""

import base64
import json

import pytest
from aws_pages import connect_product, describe_key
from claviger_tests import run
from claviger_tests.manual_node import ManualNode
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_public_key
from installed import PRODUCTS

pytestmark = pytest.mark.usefixtures("isolated")

PAGE = "protocols/step-ca"


def test_the_library_creates_its_keys_and_signs_certificates(manual: ManualNode):
    kms, config = connect_product(manual, PAGE), manual.read_block(PAGE, "Configure the CA", "json")
    specs = []
    for uri, der in json.loads(run(PRODUCTS / "signers/step", input=config, env=manual.product_variables())).items():
        key_id, certificate = uri.removeprefix("awskms:key-id="), x509.load_der_x509_certificate(base64.b64decode(der))
        certificate.verify_directly_issued_by(certificate)
        assert certificate.public_key() == load_der_public_key(kms.get_public_key(KeyId=key_id)["PublicKey"])
        name = certificate.subject.rfc4514_string().removeprefix("CN=")
        key = describe_key(kms, f"alias/{name}-{key_id[:8]}")
        assert (key["KeyId"], key["Description"], key["Tags"]) == (key_id, name, dict(name=name))
        specs.append(key["KeySpec"])
    assert sorted(specs) == ["ECC_NIST_EDWARDS25519", "ECC_NIST_P256", "ECC_NIST_P384", "ECC_NIST_P521", "RSA_3072", "RSA_3072"]
