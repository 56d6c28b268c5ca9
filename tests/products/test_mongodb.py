"""PyMongo and a MongoDB server, with the programs of docs/protocols/mongodb.md."""

from claviger_tests import running
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

PAGE = "protocols/mongodb"
ROUND_TRIP = 'print(encryption.decrypt(encryption.encrypt("secret", Algorithm.AEAD_AES_256_CBC_HMAC_SHA_512_Random, key_id)))\n'
READ_ACCESS_KEY = '_, access_key_id, secret_access_key = open("app.token").read().strip().split("_")\n'


def test_both_providers_encrypt_and_decrypt_a_field(manual: ManualNode) -> None:
    # The provider aws refuses `localhost`, which has no dot.
    manual.shell(manual.read_blocks("protocols", "Set up a cluster", "sh")[0].strip() + " --ip 127.0.0.1")
    aws = manual.read_block(PAGE, "With the provider aws", "python").replace("localhost", "127.0.0.1")
    manual.config += manual.read_block("protocols/aws", "Turn it on", "toml")
    manual.restart()
    for heading in "Turn it on", "With an access key":
        manual.shell(manual.read_blocks("protocols/aws", heading, "sh")[0])
    manual.issue_certificate("shop")
    manual.shell(manual.read_block(PAGE, "MongoDB", "sh"))
    kmip = manual.read_block(PAGE, "MongoDB", "python")

    (manual.folder / "mongodb").mkdir()
    log, command = manual.folder / "mongod.log", (PRODUCTS / "mongodb/bin/mongod", "--dbpath=mongodb", "--nounixsocket")
    with running(log, lambda: "Waiting for connections" in log.read_text(), *command):
        assert manual.python(kmip + ROUND_TRIP + READ_ACCESS_KEY + aws + ROUND_TRIP) == "secret\nsecret\n"
    assert "tenants/shop/objects/" in manual.audit("--operation", "DecryptRaw")
    assert "tenants/acme/keys/orders" in manual.audit("--operation", "Decrypt")
