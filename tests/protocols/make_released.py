"""Makes the archive that the first argument names: objects, and a ciphertext of each protocol. See ../released/README.md."""

import json
import sys
import tempfile
from pathlib import Path

import requests
from claviger_tests import APP, DevelopmentNode, run
from claviger_tests.clients import connect_google
from claviger_tests.ttlv import exchange, message
from kmip.core.enums import Operation as Op
from kmip_requests import ACTIVATE, GET, attribute, create, locate, named, on, register

with tempfile.TemporaryDirectory() as temporary:
    folder = Path(temporary)
    node = DevelopmentNode(folder)
    with node.started() as process, node.connect(node.kmip) as kmip:
        node.admin("role", "grant", APP, "*=manage", "--objects", "default=create,use,export,destroy")
        brought = register(bytes(range(32)), named("brought"), attribute("x-disk", 7))
        made = exchange(kmip, message(brought, ACTIVATE, create(named("made")), create(), (Op.DESTROY, {})))
        reads = [one for name in ("brought", "made") for one in (locate(named(name)), GET, (Op.GET_ATTRIBUTES, {}))]
        request = message(*reads, on(made.all("unique_identifier")[-1], Op.GET_ATTRIBUTES))
        (folder / "kmip.request").write_bytes(request)
        (folder / "kmip.response").write_text(repr(exchange(kmip, request)[3:]))

        node.app("key", "create", "kept")
        bound, url = dict(context="YQ==", associated_data="Yg=="), f"{node.url}/v1/default/encrypt/kept"
        answer = requests.post(url, json=dict(bound, plaintext="dGV4dA=="), cert=(node.cert, node.key), verify=node.ca)
        (folder / "transit.json").write_text(json.dumps(dict(bound, ciphertext=answer.json()["data"]["ciphertext"])))
        name = "projects/default/locations/global/keyRings/default/cryptoKeys/kept"
        encrypted = connect_google(node.open_channel()).encrypt(dict(name=name, plaintext=b"text", additional_authenticated_data=b"row"))
        (folder / "google.bin").write_bytes(encrypted.ciphertext)
        process.terminate()
        process.wait()
    run("tar", "-czf", Path(sys.argv[1]).absolute(), "--exclude", "node.log", ".", cwd=folder)
