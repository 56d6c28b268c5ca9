"""Keeps everything that a server has encrypted or signed, and checks that it still decrypts or verifies."""

import contextlib
import threading
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import claviger
from claviger_tests import DATA, KEYS, b64
from claviger_tests.hsm import HsmMember
from claviger_tests.openbao import Transit, connect_to_node
from claviger_tests.transit_values import check_values, make_values

# An AES key in software, and a signing key in the HSM.
INVOICES, FIRMWARE = f"{KEYS}/invoices", f"{KEYS}/firmware"
# An AES key in the HSM.
CARDS = "tenants/cards/keys/numbers"
# The keys of OpenBao's mount. `make_values` knows their types by these names.
TRANSIT_KEYS = "orders", "aes256-gcm96-convergent", "hmac-32", "ed25519"
IMPORTED = {name: f"tenants/transit/keys/{name}" for name in TRANSIT_KEYS}
CALL_EVERY_SECONDS = 0.2


class Acknowledged:
    def __init__(self) -> None:
        # Each with the name of its key. The plaintext is always DATA.
        self.ciphertexts: list[tuple[str, bytes]] = []
        self.firmware_signatures: list[str] = []
        self.transit_values: dict[str, list] = defaultdict(list)

    def encrypt(self, node: HsmMember, name: str) -> None:
        self.ciphertexts.append((name, node.encrypt(name)))

    def sign_firmware(self, node: HsmMember) -> None:
        self.firmware_signatures.append(connect_to_node(node, "default").post("sign/firmware", input=b64(DATA))["signature"])

    def use_transit_keys(self, server: Transit) -> None:
        for name in TRANSIT_KEYS:
            self.transit_values[name] += make_values(server, name, server.get(f"keys/{name}")["latest_version"])

    def use_all_keys(self, node: HsmMember) -> None:
        self.encrypt(node, INVOICES)
        self.encrypt(node, CARDS)
        self.sign_firmware(node)
        self.use_transit_keys(connect_to_node(node, "transit"))

    def check_transit_values(self, server: Transit) -> None:
        for name, values in self.transit_values.items():
            check_values(server, name, values)

    def check(self, node: HsmMember) -> None:
        assert self.ciphertexts and self.firmware_signatures
        for name, ciphertext in list(self.ciphertexts):
            assert node.try_decrypt(name, ciphertext) == "ok", name

        default_mount = connect_to_node(node, "default")
        for signature in self.firmware_signatures:
            assert default_mount.post("verify/firmware", input=b64(DATA), signature=signature)["valid"]

        self.check_transit_values(connect_to_node(node, "transit"))

    @contextlib.contextmanager
    def keep_calling(self, variables: dict[str, str]) -> Iterator[None]:
        """Encrypts and signs with the Python library until the block ends. No call may fail."""
        stopped = threading.Event()

        def call_until_stopped() -> None:
            with claviger.Client(claviger.Config.from_env(variables)) as client:
                while not stopped.wait(CALL_EVERY_SECONDS):
                    self.ciphertexts.append((INVOICES, client.encrypt(INVOICES, DATA).ciphertext))
                    client.sign(FIRMWARE, DATA)

        with ThreadPoolExecutor() as threads:
            calls = threads.submit(call_until_stopped)
            try:
                yield
            finally:
                stopped.set()
                calls.result()
