"""`clavigerd dev`: one node that needs no set-up, and serves every protocol."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests.names import APP, DOMAIN, new_tenant_name
from claviger_tests.node import Node, Settings, format_config
from claviger_tests.programs import running


class DevelopmentNode(Node):
    certificate_suffix = "pem"

    def __init__(self, folder: Path):
        super().__init__(folder, folder / "node/tls", folder / "node/tls/callers-ca.pem")
        self.config = folder / "node/node.toml"

    @contextlib.contextmanager
    def started(self, *flags: object) -> Iterator[subprocess.Popen[bytes]]:
        """The first start creates the data and the certificates. `flags` go to `clavigerd dev`."""
        ports = {"kmip": self.kmip, "transit": self.transit, "token-transit": self.token_transit, "token-grpc": self.token_grpc}
        ports |= {"listen": self.grpc, "token-aws": self.token_aws}
        listeners = [f"--{name}=127.0.0.1:{port}" for name, port in ports.items()]

        command = ["run", "--config", self.config] if self.config.exists() else ["dev", "--data", "node", "--google", *listeners]
        with running(self.log, lambda: self.admin("role", "list"), "clavigerd", *command, *flags) as process:
            yield process
        self.check_no_panic()

    def configure(self, settings: Settings) -> None:
        """From its next start, the node runs as an ordinary node on the same data. It serves gRPC and KMIP, unless `settings` add more."""
        usual: Settings = {
            "node.id": 1, "node.data_dir": "data", "node.cluster": DOMAIN, "node.region": "dev",
            "listen.clients": self.address, "listen.peers": "127.0.0.1:0", "listen.metrics": f"127.0.0.1:{self.metrics}",
            "kmip.listen": f"127.0.0.1:{self.kmip}",
            "tls.clients.ca": "tls/callers-ca.pem", "tls.clients.cert": "tls/server.pem", "tls.clients.key": "tls/server.key",
            "tls.peers.ca": "tls/peers-ca.pem", "tls.peers.cert": "tls/peer.pem", "tls.peers.key": "tls/peer.key",
            "peers.1": "127.0.0.1:1",
            "founders.administrators": [f"spiffe://{DOMAIN}/claviger/operator/me"],
            "unseal.kind": "static", "unseal.file": "slot.key",
        }
        self.config.write_text(format_config(usual | settings))

    def trust(self, certificate: Path) -> None:
        """Adds a CA to the file `ca`. A running node does not notice that at once."""
        with open(self.ca, "a") as authorities:
            authorities.write(certificate.read_text())


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevelopmentNode]:
    """One for each file of tests."""
    one = DevelopmentNode(tmp_path_factory.mktemp("node"))
    with one.started():
        yield one


@pytest.fixture
def tenant(node: Node) -> str:
    """A new tenant, in which alone the program has rights: all of them."""
    name = new_tenant_name()
    keys, objects = f"tenants/{name}/keys/*=encrypt,decrypt,manage", f"{name}=create,use,export,destroy"
    node.admin("role", "set", APP, "--grant", keys, "--objects", objects)
    return name
