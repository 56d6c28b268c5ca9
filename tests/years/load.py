"""A program that encrypts through the Transit API with an access key. Every item gets its own audit record."""

import base64
import contextlib
import http.client
import json
import os
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from claviger_tests.hosts.machines import ADDRESSES

PORT = 8443
# Nodes record the context in Base64, up to 256 bytes.
RECORDED_BYTES = 256


class Load:
    def __init__(self, token: str):
        self.token = token
        self.encryptions = 0
        # This process has the real date. The commands on the workstation check the nodes' certificates.
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname = False
        self._tls.verify_mode = ssl.CERT_NONE

    def encrypt(self, node: int, batches: int = 1, items: int = 1) -> None:
        connection = http.client.HTTPSConnection(ADDRESSES[f"claviger-{node}"], PORT, context=self._tls, timeout=30)
        with contextlib.closing(connection):
            for _ in range(batches):
                contexts = (base64.b64encode(os.urandom(RECORDED_BYTES * 3 // 4)).decode() for _ in range(items))
                body = dict(batch_input=[dict(plaintext="eA==", associated_data=context) for context in contexts])
                connection.request("POST", "/v1/default/encrypt/invoices", json.dumps(body), {"X-Vault-Token": self.token})

                response = connection.getresponse()
                text = response.read()
                assert response.status == 200, f"node {node}: {text[:300]!r}"
                self.encryptions += items

    @contextlib.contextmanager
    def running(self, nodes: list[int]) -> Iterator[None]:
        """Calls each node twice per second, without retries. Fails if one call fails."""
        stop = threading.Event()

        def call_nodes() -> None:
            while not stop.wait(0.5):
                for node in nodes:
                    self.encrypt(node)

        with ThreadPoolExecutor() as pool:
            calls = pool.submit(call_nodes)
            try:
                yield
            finally:
                stop.set()
            calls.result()
