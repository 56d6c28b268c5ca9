"""A node that is set up by the lines of docs/protocols.md, and the means to follow a product's page against it."""

import contextlib
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import grpc
import pytest
from claviger_tests.cluster import Cluster, Member
from claviger_tests.manual import read_blocks
from claviger_tests.node import Node, format_config
from claviger_tests.programs import run
from claviger_tests.skips import needs_isolation
from claviger_tests.wait import WAIT_SECONDS

LISTEN = '[listen]\nclients = "127.0.0.1:7001"\npeers = "127.0.0.1:0"\nmetrics = "127.0.0.1:0"'


class ManualNode(Member):
    """The only node of its cluster, on the manual's ports. The administrator and the product both work in its folder.

    A test may change the text `config`, and then restart the node.
    """

    def __init__(self, cluster: Cluster, folder: Path):
        super().__init__(cluster, 1)
        self.folder = self.tls = folder
        self.log, self.config_file = folder / "node.log", folder / "clavigerd.toml"
        self.grpc, self.kmip, self.transit = 7001, 5696, 8200
        self.ca = str(folder / "ca.crt")
        self.exported: dict[str, str] = {}

        self.shell(f"mkdir pki; cp -r {cluster.folder}/callers pki; cp pki/callers/ca.crt {cluster.folder}/me.* .")
        self.shell(self.read_blocks("protocols", "Set up a cluster", "sh")[0])

        # The page has its own lines for the listeners and for their certificate.
        usual = self.list_settings([self]) | {"tls.clients.cert": "pki/node1-server.crt", "tls.clients.key": "pki/node1-server.key"}
        kept = {name: value for name, value in usual.items() if not name.startswith(("listen.", "kmip.", "transit.", "tokens."))}
        self.config = format_config(kept) + self.read_block("protocols", "Set up a cluster", "toml").replace("[listen]", LISTEN)

    def variables(self, who: str = "me") -> dict[str, str]:
        return Node.variables(self, who)

    def open_channel(self, who: str = "me") -> grpc.Channel:
        return super().open_channel(who)

    @property
    def address(self) -> str:
        """The node's certificate has no IP address."""
        return f"localhost:{self.grpc}"

    def configure(self, peers: Sequence[Member]) -> None:
        self.config_file.write_text(self.config)

    def initialize(self) -> None:
        """Grants no rights, because each page must do that."""
        self.cluster.initialize([self])
        self.cluster.wait_until_ready()

    def read_blocks(self, page: str, heading: str, language: str) -> list[str]:
        """`page` is a name in docs/. The cluster's name becomes localhost, and each folder of settings ours."""
        blocks = [block.replace("claviger.example.org", "localhost") for block in read_blocks(f"docs/{page}.md", heading, language)]
        return [re.sub(r"/etc/\w+/", f"{self.folder}/", block) for block in blocks]

    def read_block(self, page: str, heading: str, language: str) -> str:
        (block,) = self.read_blocks(page, heading, language)
        return block

    def shell(self, lines: str) -> str:
        """Runs the lines as the administrator, and returns their output. Adds to `exported` the variables that they export."""
        script = f"env -0 > .before\n{lines}\nenv -0 > .after"
        output = run("bash", "-euo", "pipefail", "-c", script, env=self.variables() | self.exported, cwd=self.folder)
        before, after = (set((self.folder / name).read_text().split("\0")) for name in (".before", ".after"))
        self.exported |= dict(variable.split("=", 1) for variable in after - before)
        return output

    def python(self, program: str) -> str:
        return run(sys.executable, "-c", program, env=self.product_variables(), cwd=self.folder)

    def issue_certificate(self, name: str) -> None:
        self.shell(self.read_blocks("protocols", "Set up a cluster", "sh")[1].replace("NAME", name))

    def turn_on_tokens(self) -> None:
        self.config += self.read_block("protocols", "Without a certificate", "toml")
        self.restart()

    def product_variables(self) -> dict[str, str]:
        """What the page has exported, and nothing of the administrator's."""
        return self.exported | dict(HOME=str(self.folder))


@contextlib.contextmanager
def prepare_manual_node(folder: Path) -> Iterator[ManualNode]:
    """`initialize` starts it."""
    needs_isolation()
    (folder / "cluster").mkdir()
    with Cluster(folder / "cluster", opens_itself=True, domain="example.org") as cluster:
        yield ManualNode(cluster, folder)


@pytest.fixture(scope="session")
def stopped_manual_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ManualNode]:
    """A new cluster needs five seconds to raise its feature level. So each test starts from a copy of this node's data."""
    with prepare_manual_node(tmp_path_factory.mktemp("manual")) as node:
        node.initialize()
        node.process.terminate()
        assert node.process.wait(WAIT_SECONDS) == 0
        node.kill()
        yield node


@pytest.fixture
def manual(stopped_manual_node: ManualNode, tmp_path: Path) -> Iterator[ManualNode]:
    shutil.copytree(stopped_manual_node.folder / "data", tmp_path / "data")
    for name in "peer.crt", "peer.key":
        shutil.copy(stopped_manual_node.folder / name, tmp_path)

    node = ManualNode(stopped_manual_node.cluster, tmp_path)
    try:
        node.restart()
        yield node
    finally:
        node.kill()
    node.check_no_panic()
