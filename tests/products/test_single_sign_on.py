"""step-ca and step between an OIDC provider and a node, with the lines of docs/single-sign-on.md."""

import json
import re
import secrets
import shlex
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from claviger_tests import ENVIRONMENT, is_listening, run, running, wait_until
from claviger_tests.manual_node import ManualNode, prepare_manual_node
from cryptography import x509
from installed import PRODUCTS
from oidc_provider import CLIENT_ID, CLIENT_SECRET, OidcProvider

PAGE = "single-sign-on"
PATH = f"{PRODUCTS}/step:{ENVIRONMENT['PATH']}"
OPERATORS = "spiffe://example.org/claviger/operator"
ADMINISTRATOR = f"{OPERATORS}/me"
ADA = f"{OPERATORS}/ada.king"
ADA_CLAIMS = dict(email="ada.king@example.org", email_verified=True, groups=["staff", "claviger"])
OTHER_IDENTITIES = ADMINISTRATOR, "spiffe://example.org/claviger/node/1", "spiffe://example.org/claviger/custodian/ben"


class Site:
    """The cluster, the provider, the CA's host and a person's laptop."""

    def __init__(self, manual: ManualNode, provider: OidcProvider):
        self.manual = manual
        self.provider = provider
        self.ca_home = manual.folder / "ca-host"
        self.laptop = manual.folder / "laptop"
        self.root_ca = self.ca_home / ".step/certs/root_ca.crt"

        # Only the provider's certificate needs SSL_CERT_FILE.
        self.ca_variables = dict(HOME=str(self.ca_home), PATH=PATH, SSL_CERT_FILE=manual.ca)
        self.laptop_variables = dict(HOME=str(self.laptop), PATH=f"{self.laptop}:{PATH}", SSL_CERT_FILE=manual.ca)

    def read_commands(self, heading: str) -> list[str]:
        blocks = self.manual.read_blocks(PAGE, heading, "sh")
        return [block.replace("https://login.example.org", self.provider.url).replace("ca.example.org", "localhost") for block in blocks]

    def run_on_ca_host(self, lines: str) -> str:
        variables = self.ca_variables | dict(CLIENT_ID=CLIENT_ID, CLIENT_SECRET=CLIENT_SECRET)
        return run("bash", "-euc", lines, env=variables, cwd=self.ca_home)

    def run_on_laptop(self, lines: str, **variables: str) -> str:
        return run("bash", "-euc", lines, env=self.laptop_variables | variables, cwd=self.laptop)

    def start_ca(self) -> None:
        self.ca_home.mkdir()
        (self.ca_home / "password.txt").write_text(secrets.token_hex())
        (self.ca_home / "claviger.tpl").write_text(self.manual.read_block(PAGE, "Set up the CA", "text"))

        create, start = self.read_commands("Set up the CA")
        self.run_on_ca_host(create)

        is_ready = lambda: is_listening("127.0.0.1:9000")
        self.manual.cluster.cleanup.enter_context(running(self.ca_home / "ca.log", is_ready, *shlex.split(start), env=self.ca_variables))

    def set_up_laptop(self) -> None:
        config = self.laptop / ".config/claviger/config.toml"
        config.parent.mkdir(parents=True)
        config.write_text(f'addr = "127.0.0.1:{self.manual.grpc}"\nca = "{self.manual.ca}"\n')

        # step opens the browser with this program.
        browser = self.laptop / "xdg-open"
        browser.write_text(f'#!/bin/sh\nexec curl --silent --location --cacert {self.manual.ca} "$1"\n')
        browser.chmod(0o755)

        fingerprint = run("step", "certificate", "fingerprint", self.root_ca, env=self.ca_variables).strip()
        self.run_on_laptop(self.read_commands("Log in")[0], FINGERPRINT=fingerprint)

    def trust_ca(self) -> None:
        self.log_in()
        with pytest.raises(AssertionError, match="does not accept your certificate"):
            self.claviger("whoami")

        shutil.copy(self.root_ca, self.manual.folder)
        self.manual.shell(self.read_commands("Trust the CA")[0])
        wait_until("the node trusts the CA", lambda: self.claviger("whoami"), seconds=60)

    def log_in(self, flags: str = "", **claims: object) -> None:
        self.provider.person = ADA_CLAIMS | claims
        command = self.read_commands("Log in")[1].splitlines()[0]
        self.run_on_laptop(f"{command} {flags}")

    def claviger(self, words: str) -> dict:
        export = self.read_commands("Log in")[1].splitlines()[1]
        return json.loads(self.run_on_laptop(f"{export}\nclaviger {words} --output json"))

    def read_certificate(self) -> x509.Certificate:
        return x509.load_pem_x509_certificate((self.laptop / "sso.crt").read_bytes())

    def read_names(self) -> list[str]:
        names = self.read_certificate().extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return [name.value for name in names.value]


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with prepare_manual_node(tmp_path_factory.mktemp("sso")) as manual:
        # As on a plan's host, the node has its own copy of the callers' CA.
        manual.shell("mkdir tls; cp ca.crt tls/callers-ca.pem")
        manual.config = manual.config.replace(manual.ca, "tls/callers-ca.pem")
        manual.shell("claviger cert issue --ca pki/callers --out provider --domain example.org --kind node --name 9 --dns localhost")

        provider = OidcProvider(manual.folder / "provider.crt", manual.folder / "provider.key")
        with provider.serving():
            manual.initialize()
            site = Site(manual, provider)
            site.start_ca()
            site.set_up_laptop()
            site.trust_ca()
            yield site


@pytest.fixture
def site(shared_site: Site) -> Site:
    """Ada is an administrator, and has just logged in."""
    shared_site.manual.shell(shared_site.read_commands("Trust the CA")[1])
    shared_site.log_in()
    return shared_site


def test_a_person_logs_in_and_creates_a_key(site: Site):
    output = site.run_on_laptop(site.read_commands("Log in")[1])

    assert ADA in output
    assert "CreateKey" in site.manual.audit("--caller", ADA)


def test_a_login_alone_gives_no_rights(site: Site):
    site.log_in(email="ada-king@example.org")
    assert site.read_names() == [f"{OPERATORS}/ada-king"]

    with pytest.raises(AssertionError, match="may not call"):
        site.claviger("key create payroll")


@pytest.mark.parametrize("groups", [["staff"], ["Claviger"], None], ids=str)
def test_the_ca_refuses_a_person_outside_the_group(site: Site, groups: list[str] | None):
    with pytest.raises(AssertionError, match="lacked necessary authorization"):
        site.log_in(groups=groups)

    wait_until("the CA refuses the group", lambda: "invalid group" in (site.ca_home / "ca.log").read_text(), seconds=60)


@pytest.mark.parametrize("verified", [False, None])
def test_the_ca_refuses_an_unverified_address(site: Site, verified: bool | None):
    with pytest.raises(AssertionError, match="lacked necessary authorization|not verified"):
        site.log_in(email_verified=verified)


@pytest.mark.parametrize("email", [
    "ada.king@example.com", "ada.king@mail.example.org", "ada.king@example.org.example.com", "ada.king@example-org",
    "Ada.King@example.org", "ada.king+test@example.org", "ada.king@example.org\n",
    "me@example.com@example.org", "../custodian/ben@example.org", "../node/1@example.org", 'me","x@example.org',
    "a" * 64 + "@example.org", None,
])
def test_the_template_refuses_an_address_that_is_not_a_name(site: Site, email: str | None):
    with pytest.raises(AssertionError, match="your address is not a valid name"):
        site.log_in(email=email)


@pytest.mark.parametrize("identity", OTHER_IDENTITIES)
def test_a_request_cannot_choose_its_identity(site: Site, identity: str):
    site.log_in(f"--san {identity} --san localhost --set email=me@example.org", sub=identity, preferred_username="me")
    assert site.read_names() == [ADA]

    token = site.provider.sign_token(secrets.token_hex(), ["groups"])
    site.run_on_laptop(f"""
        step certificate create {identity} own.csr own.key --csr --san {identity} --no-password --insecure --force
        step ca sign own.csr sso.crt --token {token} --force
    """)
    assert site.read_names() == [ADA]


def test_a_certificate_lasts_eight_hours_and_no_longer(site: Site):
    certificate = site.read_certificate()
    # step-ca backdates a certificate by one minute.
    assert certificate.not_valid_after_utc - certificate.not_valid_before_utc == timedelta(hours=8, minutes=1)

    with pytest.raises(AssertionError, match="more than the authorized maximum"):
        site.log_in("--not-after 9h")

    with pytest.raises(AssertionError, match="lacked necessary authorization"):
        site.run_on_laptop("step ca renew sso.crt sso.key --force")
    wait_until("the CA refuses the renewal", lambda: "renew is disabled" in (site.ca_home / "ca.log").read_text(), seconds=60)


def test_an_expired_certificate_needs_a_new_login(site: Site):
    # step-ca issues no certificate for less than five minutes, so this one starts in the past. The end counts from the start.
    site.log_in("--not-before=-1h --not-after=1h10s")
    site.claviger("key list")

    def is_refused() -> bool:
        try:
            site.claviger("key list")
        except AssertionError as error:
            return "it has expired" in str(error)
        return False

    wait_until("the certificate expires", is_refused, seconds=60)

    site.log_in()
    site.claviger("key list")


def test_the_end_of_a_login_causes_no_warning(site: Site):
    site.manual.admin("role", "grant", f"{OPERATORS}/cleo", "administrator")
    site.log_in("--not-before=-7h --not-after=8h", email="cleo@example.org")
    site.claviger("whoami")
    wait_until("the audit log has the call", lambda: "cleo" in site.manual.audit("--operation", "GetCaller"), seconds=60)

    assert "cleo" not in site.manual.shell("claviger doctor || [ $? = 4 ]")
    assert "a certificate that connects expires soon" not in site.manual.log.read_text()


def test_deleting_the_role_ends_access_before_the_certificate_expires(site: Site):
    site.claviger("role list")
    site.manual.shell(site.read_commands("Remove a person")[0])

    with pytest.raises(AssertionError, match="may not call"):
        site.claviger("role list")


def test_a_person_can_get_a_certificate_for_a_later_day(site: Site):
    site.log_in("--not-before=720h")

    assert site.read_certificate().not_valid_before_utc > datetime.now(UTC) + timedelta(days=29)


def test_the_key_hash_from_the_audit_log_blocks_a_certificate(site: Site):
    site.claviger("key create letters")
    find_key_hashes = lambda: re.findall(r'"key_hash": ?"(\w+)"', site.manual.audit("--caller", ADA, "--key", "letters", "--output", "json"))
    wait_until("the audit log has the key hash", find_key_hashes, seconds=60)

    site.manual.admin("role", "deny", find_key_hashes()[0])

    with pytest.raises(AssertionError, match="denied"):
        site.claviger("role list")


def test_the_ca_has_no_other_provisioner(site: Site):
    provisioners = json.loads(site.run_on_laptop("step ca provisioner list"))
    assert [provisioner["name"] for provisioner in provisioners] == ["sso"]


def test_the_provider_can_name_any_administrator(site: Site):
    site.log_in(email="me@example.org")

    assert site.read_names() == [ADMINISTRATOR]
    site.claviger("role list")


def test_the_key_of_the_ca_can_name_a_program(site: Site):
    program = "spiffe://example.org/claviger/service/billing"
    site.claviger("key create receipts")
    site.claviger(f"role grant {program} receipts=encrypt")

    site.run_on_ca_host(f"""
        step certificate create billing {site.laptop}/sso.crt {site.laptop}/sso.key --san {program} --bundle --no-password --insecure --force \
            --ca .step/certs/intermediate_ca.crt --ca-key .step/secrets/intermediate_ca_key --ca-password-file password.txt
    """)
    site.run_on_laptop("echo text | claviger encrypt --key receipts --base64 --tls-cert sso.crt --tls-key sso.key")
