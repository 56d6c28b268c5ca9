"""Vault's clients, with their default settings, log in and decrypt what the old server encrypted."""

import contextlib
import json
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import hvac
import pytest
from claviger_tests import APP, TOP, DevelopmentNode, free_address, run, running, try_run, wait_until
from claviger_tests.openbao import start_old_server
from installed import PRODUCTS

PROGRAMS = TOP / "tests/products/vault_clients"
TEXT = "dGV4dA=="
HOUR_SECONDS = 3_600
DAY_SECONDS = 24 * HOUR_SECONDS
AGENT = """
vault {{
  address = "{address}"
  ca_cert = "{ca}"
  {certificate}
}}
auto_auth {{
  {method}
  sink "file" {{ config = {{ path = "token" }} }}
}}
api_proxy {{ use_auto_auth_token = true }}
listener "tcp" {{
  address = "{proxy}"
  tls_disable = true
}}
"""


class MovedNode(DevelopmentNode):
    """A node with the old server's key `orders`, and with a clock that a test can move."""

    def __init__(self, folder: Path):
        super().__init__(folder)
        self.clock = folder / "clock"
        self.clock.write_bytes(struct.pack("qqq", 0, 0, 0))
        self.clock_variables = dict(LD_PRELOAD=str(folder / "clock.so"), JEPSEN_CLOCK_FILE=str(self.clock))
        run("cc", "-std=gnu23", "-shared", "-fPIC", "-o", folder / "clock.so", TOP / "jepsen/src/nemesis/clock.c")

        with self.started(), start_old_server(folder) as old:
            transit = old.enable("transit")
            transit.create("orders")
            self.ciphertext = transit.post("encrypt/orders", plaintext=TEXT)["ciphertext"]
            assert old.run_import(self, "transit", "--yes").returncode == 0
            self.admin("role", "grant", APP, "tenants/transit/keys/orders=encrypt,decrypt")

    @contextlib.contextmanager
    def serving(self, tls12: bool | None = None) -> Iterator[None]:
        """Runs as an ordinary node, because `clavigerd dev` allows TLS 1.2."""
        ports = {"transit.listen": f"127.0.0.1:{self.transit}", "tokens.transit": f"127.0.0.1:{self.token_transit}"}
        self.configure(ports | {"transit.tls12": tls12})
        with running(self.log, lambda: self.admin("role", "list"), "clavigerd", "run", "--config", self.config, env=self.clock_variables):
            yield
        self.check_no_panic()

    def move_clock_to(self, seconds: int) -> None:
        # The node has mapped this file, so it must not be truncated.
        with self.clock.open("r+b") as file:
            file.write(struct.pack("qqq", 0, 0, seconds))

        # This call waits until the node has confirmed its leadership again.
        wait_until("the node serves", lambda: self.admin("role", "list"))

    def connect_hvac(self, token: str = "") -> hvac.Client:
        return hvac.Client(self.token_url, token=token, verify=self.ca)

    def decrypt(self, vault: hvac.Client) -> str:
        return vault.secrets.transit.decrypt_data("orders", self.ciphertext)["data"]["plaintext"]


@pytest.fixture
def moved(tmp_path: Path) -> MovedNode:
    return MovedNode(tmp_path)


def test_hvac_logs_in_once_and_works_for_32_days(moved: MovedNode):
    with moved.serving():
        key, usual_key = moved.access_key(APP, "--login-lifetime", "32"), moved.access_key()
        vault, usual = moved.connect_hvac(), moved.connect_hvac()
        lease = vault.auth.approle.login(key["id"], key["secret"])["auth"]["lease_duration"]
        usual.auth.approle.login(usual_key["id"], usual_key["secret"])
        assert lease == pytest.approx(32 * DAY_SECONDS, abs=60)

        moved.move_clock_to(HOUR_SECONDS + 60)
        assert moved.decrypt(vault) == TEXT
        assert not usual.is_authenticated()

        moved.move_clock_to(31 * DAY_SECONDS)
        assert moved.decrypt(vault) == TEXT
        own = vault.lookup_token()["data"]
        assert own["creation_ttl"] == pytest.approx(32 * DAY_SECONDS, abs=60)
        assert own["ttl"] == pytest.approx(DAY_SECONDS, abs=600)

        moved.move_clock_to(33 * DAY_SECONDS)
        with pytest.raises(hvac.exceptions.Forbidden, match="permission denied.*expired"):
            moved.decrypt(vault)
        assert moved.decrypt(moved.connect_hvac(key["token"])) == TEXT
        vault.auth.approle.login(key["id"], key["secret"])
        assert moved.decrypt(vault) == TEXT

        moved.admin("credential", "delete", key["id"])
        with pytest.raises(hvac.exceptions.Forbidden, match="not valid"):
            moved.decrypt(vault)


def check_agent_logs_in_once(moved: MovedNode, address: str, method: str, certificate: str = "") -> None:
    log, proxy = moved.folder / "agent.log", free_address()
    (moved.folder / "agent.hcl").write_text(AGENT.format(address=address, ca=moved.ca, certificate=certificate, method=method, proxy=proxy))
    has_logged_in = lambda: "starting renewal process" in log.read_text() and (moved.folder / "token").exists()

    with running(log, has_logged_in, "bao", "agent", "-config=agent.hcl", env=dict(HOME=str(moved.folder))):
        # An agent that loops logs in several times during these calls.
        for _ in range(20):
            assert moved.decrypt(hvac.Client(f"http://{proxy}", token="")) == TEXT
        assert log.read_text().count("authentication successful") == 1
        wait_until("the agent renews its token", lambda: "renewed auth token" in log.read_text())


@pytest.mark.parametrize("mount", ["auth/cert", "auth/fleet"])
def test_the_agent_logs_in_once_with_a_certificate(moved: MovedNode, mount: str):
    certificate = f'client_cert = "{moved.cert}"\nclient_key = "{moved.key}"'
    with moved.serving():
        check_agent_logs_in_once(moved, moved.url, f'method "cert" {{ mount_path = "{mount}" }}', certificate)


def test_the_agent_logs_in_once_with_approle(moved: MovedNode):
    method = 'method "approle" { config = { role_id_file_path = "id", secret_id_file_path = "secret" } }'
    with moved.serving():
        key = moved.access_key(APP, "--login-lifetime", "32")
        for part in ("id", "secret"):
            (moved.folder / part).write_text(key[part])

        check_agent_logs_in_once(moved, moved.token_url, method)

        # The agent has deleted its secret, so the first token must last.
        moved.move_clock_to(31 * DAY_SECONDS)
        assert moved.decrypt(moved.connect_hvac((moved.folder / "token").read_text())) == TEXT


def create_java_stores(moved: MovedNode) -> dict[str, str]:
    keys, trust = moved.folder / "keys.p12", moved.folder / "trust.p12"
    run("openssl", "pkcs12", "-export", "-in", moved.cert, "-inkey", moved.key, "-out", keys, "-passout", "pass:password")
    run("keytool", "-importcert", "-noprompt", "-file", moved.ca, "-keystore", trust, "-storepass", "password")
    return dict(KEY_STORE=str(keys), TRUST_STORE=str(trust))


@pytest.mark.parametrize("login", ["approle", "certificate"])
def test_vault_java_driver_needs_the_switch_for_tls_12(moved: MovedNode, login: str):
    java = "java", "-XX:TieredStopAtLevel=1", "-cp", f"{PRODUCTS}/vault_java/*", PROGRAMS / "Orders.java"
    env = dict(CIPHERTEXT=moved.ciphertext)

    with moved.serving():
        if login == "approle":
            key = moved.access_key()
            env |= dict(VAULT_ADDR=moved.token_url, VAULT_CACERT=moved.ca, ROLE_ID=key["id"], SECRET_ID=key["secret"])
        else:
            env |= dict(VAULT_ADDR=moved.url) | create_java_stores(moved)

        assert "protocol_version" in try_run(*java, env=env).stderr
        wait_until("the log names the setting", lambda: "[transit] tls12 = true" in moved.log.read_text())

    with moved.serving(tls12=True):
        seen = dict(line.split() for line in run(*java, env=env).splitlines())

    assert (seen["initialized"], seen["sealed"], seen["plaintext"]) == ("true", "false", TEXT)
    assert int(seen["created"]) == pytest.approx(time.time(), abs=600)
    assert int(seen["lease"]) > 0


def test_node_vault_client_uses_a_login_and_an_old_access_key(moved: MovedNode):
    def decrypt(method: str, **config: str) -> list[str]:
        env = dict(NODE_PATH=f"{PRODUCTS}/vault_node/node_modules", NODE_EXTRA_CA_CERTS=moved.ca, VAULT_ADDR=moved.token_url)
        env |= dict(AUTH=json.dumps(dict(type=method, config=config)), CIPHERTEXT=moved.ciphertext)
        return run("node", PROGRAMS / "orders.js", env=env | moved.clock_variables).split()

    with moved.serving():
        key, endless_key = moved.access_key(APP, "--expires", "90"), moved.access_key(APP, "--expires", "never")
        assert decrypt("appRole", role_id=key["id"], secret_id=key["secret"]) == [TEXT, TEXT]
        assert decrypt("token", token=endless_key["token"]) == [TEXT, TEXT]

        # The client adds the remaining lifetime to a time of the past, which could end a token at half its lifetime.
        moved.move_clock_to(60 * DAY_SECONDS)
        assert decrypt("token", token=key["token"]) == [TEXT, TEXT]
