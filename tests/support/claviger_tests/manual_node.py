"""A node that is set up by the lines of docs/protocols.md, and the means to follow a product's page against it."""

import contextlib
import os
import re
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from claviger_tests.node import TOP, Node, run, running

PRODUCTS = Path(os.environ["CLAVIGER_TEST_PRODUCTS"])
ADMINISTRATOR = "spiffe://example.org/claviger/operator/me"
CONFIG = """
node = {{ id = 1, data_dir = "data", cluster = "example", region = "here" }}
tls.clients = {{ ca = "ca.crt", cert = "pki/node1-server.crt", key = "pki/node1-server.key" }}
tls.peers = {{ ca = "pki/peers/ca.crt", cert = "pki/node1.crt", key = "pki/node1.key" }}
peers = {{ 1 = "127.0.0.1:1" }}
founders = {{ administrators = ["{administrator}"] }}
unseal = {{ kind = "static", file = "slot.key" }}
"""
LISTEN = '[listen]\nclients = "127.0.0.1:{grpc}"\npeers = "127.0.0.1:0"\nmetrics = "127.0.0.1:0"'


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(AssertionError):
            if condition():
                return
        time.sleep(0.2)
    assert condition()


class Cluster(Node):
    """One node on the manual's ports. The administrator and the product both work in its folder."""

    def __init__(self, folder: Path):
        super().__init__(folder)
        self.grpc, self.kmip, self.transit = 7001, 5696, 8200
        self.ca = str(folder / "ca.crt")
        self.exported: dict[str, str] = {}
        self.process = contextlib.ExitStack()
        self.shell(f"""
            claviger cert create-ca --out pki/callers --algorithm p256
            claviger cert create-ca --out pki/peers
            claviger cert issue --ca pki/peers --out pki/node1 --domain example.org --kind node --name 1
            claviger cert issue --ca pki/callers --out me --uri {ADMINISTRATOR}
            cp pki/callers/ca.crt .
            (umask 077; openssl rand -hex 32 > slot.key)
        """)
        self.shell(self.read_blocks("protocols", "Set up a cluster", "sh")[0])
        protocols = self.read_block("protocols", "Set up a cluster", "toml")
        self.config = CONFIG.format(administrator=ADMINISTRATOR) + protocols.replace("[listen]", LISTEN.format(grpc=self.grpc))

    def variables(self, who: str = "me") -> dict[str, str]:
        return super().variables(who) | dict(CLAVIGER_CERT=f"{self.folder}/{who}.crt", CLAVIGER_KEY_FILE=f"{self.folder}/{who}.key")

    def start(self, *first_call: str) -> None:
        (self.folder / "clavigerd.toml").write_text(self.config)
        command = "clavigerd", "run", "--config", "clavigerd.toml"
        self.process.enter_context(running(self.folder / "node.log", lambda: self.admin(*first_call), *command))

    def restart(self) -> None:
        self.process.close()
        self.start("role", "list")

    def read_blocks(self, page: str, heading: str, language: str) -> list[str]:
        """The code blocks between this heading and the next. The cluster's name becomes localhost, and each folder of settings ours."""
        sections = re.split(r"^#+ (.*)\n", (TOP / f"docs/{page}.md").read_text(), flags=re.M)
        text = sections[sections.index(heading) + 1].replace("claviger.example.org", "localhost")
        text = re.sub(r"/etc/\w+/", f"{self.folder}/", text)
        return [textwrap.dedent(block) for block in re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.S | re.M)]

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


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    assert os.environ.get("CLAVIGER_TEST_ISOLATED"), "these tests need a network namespace of their own: see tests/protocols/isolate"
    one = Cluster(tmp_path)
    with one.process:
        one.start("operator", "init", "--static-slot", "--administrator", ADMINISTRATOR)
        # A new cluster refuses newer rights until it has raised its feature level.
        wait_until(lambda: one.admin("role", "grant", "spiffe://example.org/claviger/service/probe", "--objects", "probe=create"))
        yield one
    assert "panicked" not in (tmp_path / "node.log").read_text()
