"""Spring Cloud Vault, with the settings of docs/protocols/spring.md."""

import contextlib
from collections.abc import Callable, Iterator

import pytest
from claviger_tests import TOP, run, running, wait_until
from claviger_tests.jwt_issuer import JwtIssuer
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

PAGE = "protocols/spring"
SOURCE = TOP / "tests/products/spring/Shop.java"
# At this mount a login lasts ten seconds, not an hour. The session manager keeps its usual limits.
SHORT_LOGINS = """
spring.cloud.vault.app-role.app-role-path=ttl-10s
spring.cloud.vault.kubernetes.kubernetes-path=ttl-10s
logging.level.org.springframework.vault.authentication=DEBUG
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    classes = tmp_path_factory.mktemp("classes")
    run("javac", "-cp", f"{PRODUCTS}/spring/*", "-d", classes, SOURCE)
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{classes}:{PRODUCTS}/spring/*", "Shop"]


def follow_page(manual: ManualNode, way: str) -> None:
    assert manual.read_block(PAGE, "Spring Vault", "java") in SOURCE.read_text()
    for heading in ("Spring Vault", way):
        manual.shell(manual.read_block(PAGE, heading, "sh"))
    settings = manual.read_block(PAGE, "Spring Vault", "properties") + manual.read_block(PAGE, way, "properties")
    (manual.folder / "application.properties").write_text(settings.replace("/var/run/secrets/claviger", str(manual.folder)))


def use_key_once(manual: ManualNode, shop: list[str]) -> None:
    output = run(*shop, env=manual.product_variables(), cwd=manual.folder)
    assert "the key works" in output and " WARN " not in output, output


def test_with_a_certificate(manual: ManualNode, shop: list[str]):
    manual.issue_certificate("shop")
    follow_page(manual, "With a certificate")
    use_key_once(manual, shop)


def test_with_a_token_that_outlives_the_program(manual: ManualNode, shop: list[str]):
    manual.turn_on_tokens()
    follow_page(manual, "With a token")
    for _ in range(2):
        use_key_once(manual, shop)


@contextlib.contextmanager
def busy_shop(manual: ManualNode, shop: list[str]) -> Iterator[Callable[[int], None]]:
    """Uses the key all the time, and no call may fail. Gives a function that waits for so many more logins."""
    log, keep_going = manual.folder / "shop.log", manual.folder / "continue"
    count_logins = lambda: log.read_text().count("Login successful")

    def wait_for_logins(more: int) -> None:
        wanted = count_logins() + more
        wait_until("the program logs in again", lambda: count_logins() >= wanted or process.poll() is not None, seconds=60)

    with (manual.folder / "application.properties").open("a") as settings:
        settings.write(SHORT_LOGINS)
    keep_going.touch()
    with running(log, count_logins, *shop, env=manual.product_variables()) as process:
        yield wait_for_logins
        keep_going.unlink()
        assert process.wait(60) == 0, log.read_text()
    assert "Renewing token" in log.read_text() and " WARN " not in log.read_text(), log.read_text()


def test_with_approle_it_logs_in_again_before_each_token_ends(manual: ManualNode, shop: list[str]):
    manual.turn_on_tokens()
    follow_page(manual, "With AppRole")
    # Spring revokes its token when it stops, which must not end the credential.
    use_key_once(manual, shop)
    with busy_shop(manual, shop) as wait_for_logins:
        wait_for_logins(3)


def test_with_kubernetes_it_reads_the_file_again_for_each_login(manual: ManualNode, shop: list[str]):
    manual.turn_on_tokens()
    issuer, token = JwtIssuer(manual, "prod"), manual.folder / "token"
    follow_page(manual, "With Kubernetes")
    (first,) = manual.admin("credential", "list")["credentials"]
    token.write_text(issuer.sign(sub="system:serviceaccount:shop:app"))
    use_key_once(manual, shop)
    with busy_shop(manual, shop) as wait_for_logins:
        issuer.subject("other", first["identity"])
        token.with_suffix(".new").write_text(issuer.sign(sub="other"))
        token.with_suffix(".new").replace(token)
        wait_for_logins(2)
        manual.admin("credential", "delete", first["id"])
        wait_for_logins(1)
