"""PyMongo and a MongoDB server, with the programs of docs/protocols/mongodb.md."""

from claviger_tests.manual_node import PRODUCTS, Cluster, cluster
from claviger_tests.node import running

PAGE = "protocols/mongodb"
ROUND_TRIP = 'print(encryption.decrypt(encryption.encrypt("secret", Algorithm.AEAD_AES_256_CBC_HMAC_SHA_512_Random, key_id)))\n'
READ_ACCESS_KEY = '_, access_key_id, secret_access_key = open("app.token").read().strip().split("_")\n'


def test_both_providers_encrypt_and_decrypt_a_field(cluster: Cluster) -> None:
    # The provider aws refuses `localhost`, which has no dot.
    cluster.shell(cluster.read_blocks("protocols", "Set up a cluster", "sh")[0].strip() + " --ip 127.0.0.1")
    aws = cluster.read_block(PAGE, "With the provider aws", "python").replace("localhost", "127.0.0.1")
    cluster.config += cluster.read_block("protocols/aws", "Turn it on", "toml")
    cluster.restart()
    for heading in "Turn it on", "With an access key":
        cluster.shell(cluster.read_blocks("protocols/aws", heading, "sh")[0])
    cluster.issue_certificate("shop")
    cluster.shell(cluster.read_block(PAGE, "MongoDB", "sh"))
    kmip = cluster.read_block(PAGE, "MongoDB", "python")

    (cluster.folder / "mongodb").mkdir()
    log, command = cluster.folder / "mongod.log", (PRODUCTS / "mongodb/bin/mongod", "--dbpath=mongodb", "--nounixsocket")
    with running(log, lambda: "Waiting for connections" in log.read_text(), *command):
        assert cluster.python(kmip + ROUND_TRIP + READ_ACCESS_KEY + aws + ROUND_TRIP) == "secret\nsecret\n"
    assert "tenants/shop/objects/" in cluster.audit("--operation", "DecryptRaw")
    assert "tenants/acme/keys/orders" in cluster.audit("--operation", "Decrypt")
