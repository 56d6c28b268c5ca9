"""Spring Cloud Vault, with the settings of docs/protocols/spring.md."""

import contextlib
from collections.abc import Callable, Iterator

import pytest
from claviger_tests.manual_node import PRODUCTS, Cluster, cluster, wait_until
from claviger_tests.node import TOP, JwtIssuer, run, running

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


def follow_page(cluster: Cluster, way: str) -> None:
    assert cluster.read_block(PAGE, "Spring Vault", "java") in SOURCE.read_text()
    for heading in ("Spring Vault", way):
        cluster.shell(cluster.read_block(PAGE, heading, "sh"))
    settings = cluster.read_block(PAGE, "Spring Vault", "properties") + cluster.read_block(PAGE, way, "properties")
    (cluster.folder / "application.properties").write_text(settings.replace("/var/run/secrets/claviger", str(cluster.folder)))


def use_key_once(cluster: Cluster, shop: list[str]) -> None:
    output = run(*shop, env=cluster.product_variables(), cwd=cluster.folder)
    assert "the key works" in output and " WARN " not in output, output


def test_with_a_certificate(cluster: Cluster, shop: list[str]):
    cluster.issue_certificate("shop")
    follow_page(cluster, "With a certificate")
    use_key_once(cluster, shop)


def test_with_a_token_that_outlives_the_program(cluster: Cluster, shop: list[str]):
    cluster.turn_on_tokens()
    follow_page(cluster, "With a token")
    for _ in range(2):
        use_key_once(cluster, shop)


@contextlib.contextmanager
def busy_shop(cluster: Cluster, shop: list[str]) -> Iterator[Callable[[int], None]]:
    """Uses the key all the time, and no call may fail. Gives a function that waits for so many more logins."""
    log, keep_going = cluster.folder / "shop.log", cluster.folder / "continue"
    count_logins = lambda: log.read_text().count("Login successful")

    def wait_for_logins(more: int) -> None:
        wanted = count_logins() + more
        wait_until(lambda: count_logins() >= wanted or process.poll() is not None)

    with (cluster.folder / "application.properties").open("a") as settings:
        settings.write(SHORT_LOGINS)
    keep_going.touch()
    with running(log, count_logins, *shop, env=cluster.product_variables()) as process:
        yield wait_for_logins
        keep_going.unlink()
        assert process.wait(60) == 0, log.read_text()
    assert "Renewing token" in log.read_text() and " WARN " not in log.read_text(), log.read_text()


def test_with_approle_it_logs_in_again_before_each_token_ends(cluster: Cluster, shop: list[str]):
    cluster.turn_on_tokens()
    follow_page(cluster, "With AppRole")
    # Spring revokes its token when it stops, which must not end the credential.
    use_key_once(cluster, shop)
    with busy_shop(cluster, shop) as wait_for_logins:
        wait_for_logins(3)


def test_with_kubernetes_it_reads_the_file_again_for_each_login(cluster: Cluster, shop: list[str]):
    cluster.turn_on_tokens()
    issuer, token = JwtIssuer(cluster, "prod"), cluster.folder / "token"
    follow_page(cluster, "With Kubernetes")
    (first,) = cluster.admin("credential", "list")["credentials"]
    token.write_text(issuer.sign(sub="system:serviceaccount:shop:app"))
    use_key_once(cluster, shop)
    with busy_shop(cluster, shop) as wait_for_logins:
        issuer.subject("other", first["identity"])
        token.with_suffix(".new").write_text(issuer.sign(sub="other"))
        token.with_suffix(".new").replace(token)
        wait_for_logins(2)
        cluster.admin("credential", "delete", first["id"])
        wait_for_logins(1)
