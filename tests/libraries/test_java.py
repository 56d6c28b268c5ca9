"""The Java library beyond the shared cases: its installation, its README, its Spring Boot example, and Java's own limits."""

import contextlib
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import claviger
import jwt
import pytest
from claviger.testing import start_dev_node
from claviger_tests import APP, TOP, Cluster, port_of, read_blocks, run
from claviger_tests.drivers import JAVA, JAVA_OPTIONS, Connect, Driver, copy_java, kind_and_reason

README = "client/java/README.md"
SNIPPET_IMPORTS = ["claviger", "claviger.v1", "io.grpc", "java.nio.file", "java.time", "java.util", "java.util.stream"]
PROJECT = """<project>
  <modelVersion>4.0.0</modelVersion><groupId>outside</groupId><artifactId>program</artifactId><version>1</version>
  <dependencies>{}</dependencies>
</project>"""


@pytest.fixture
def library() -> str:
    return "java"


@pytest.fixture(scope="module")
def variables() -> Iterator[dict[str, str]]:
    """Connects to a development node with the keys that the README uses."""
    with start_dev_node() as node, claviger.Client(node.admin) as admin:
        admin.create_key("customers")
        admin.create_key("sessions", "ec_sign_p256_sha256")
        yield dict(node.app_env)


@pytest.fixture(scope="module")
def java(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return [*copy_java(tmp_path_factory.mktemp("java")), *JAVA_OPTIONS]


def maven_variables(repository: Path) -> dict[str, str]:
    return {"MAVEN_OPTS": f"-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dmaven.repo.local={repository}"}


def link_downloads(repository: Path) -> None:
    """Makes a Maven repository with all that `java/build` has downloaded, but without the library."""
    (repository / "org").mkdir(parents=True)
    for folder in [*(JAVA / "maven").iterdir(), *(JAVA / "maven/org").iterdir()]:
        if folder.name not in ("org", "example"):
            (repository / folder.relative_to(JAVA / "maven")).symlink_to(folder)


def commit_sources(folder: Path) -> None:
    """Makes a git repository with the library as it is in the work tree."""
    sources = "client/java", "client/retry-policies.txt", "proto/proto"
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard", *sources, cwd=TOP).splitlines():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(TOP / name, folder / name)
    for command in (["init"], ["add", "."], ["commit", "--message", "The library"]):
        run("git", "-c", "user.name=Test", "-c", "user.email=test@example.org", *command, cwd=folder)


@pytest.mark.parametrize("source", ["git", "jar"])
def test_the_first_program_runs_after_an_installation(variables: dict[str, str], tmp_path: Path, source: str) -> None:
    link_downloads(tmp_path / "maven")
    maven = maven_variables(tmp_path / "maven")
    if source == "git":
        commit_sources(tmp_path / "origin")
        [lines] = read_blocks(README, "Install")
        lines = lines.replace("https://example.org/claviger.git", f"file://{tmp_path}/origin claviger").replace("mvn", "mvn --offline")
        run("sh", "-ec", lines, env=maven, cwd=tmp_path)
    else:
        [jar] = JAVA.glob("tree/client/java/target/claviger-*.jar")
        run("mvn", "--offline", "org.apache.maven.plugins:maven-install-plugin:3.2.0:install-file", f"-Dfile={jar}", env=maven, cwd=tmp_path)

    (tmp_path / "pom.xml").write_text(PROJECT.format(*read_blocks(README, "Install", "xml")))
    (tmp_path / "Main.java").write_text(read_blocks(README, language="java")[0])
    run("mvn", "--offline", "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies", env=maven, cwd=tmp_path)
    email, token = run("java", *JAVA_OPTIONS, "-cp", "target/dependency/*", "Main.java", env=variables, cwd=tmp_path).split()

    keys = jwt.PyJWKSet.from_dict(json.loads(run("claviger", "key", "public", "sessions", "--format", "jwks", env=variables)))
    assert email == "ada@example.org"
    assert jwt.decode(token, keys[jwt.get_unverified_header(token)["kid"]], ["ES256"])["sub"] == "7"


def test_the_other_snippets_run(java: list[str], variables: dict[str, str], tmp_path: Path) -> None:
    imports = "".join(f"import {package}.*;" for package in SNIPPET_IMPORTS) + "import static java.nio.charset.StandardCharsets.UTF_8;"
    blocks = "".join(f"{{\n{block}}}\n" for block in read_blocks(README, language="java")[1:])
    main = f"public static void main(String[] args) throws Exception {{ var client = ClavigerClient.fromEnvironment();\n{blocks}}}"
    (tmp_path / "Snippets.java").write_text(f"{imports}\nclass Snippets {{ {main} }}")

    output = run(*java, f"-Djava.io.tmpdir={tmp_path}", "Snippets.java", env=variables, cwd=tmp_path)
    assert output.split() == ["143", "143", "ada,7", "undecryptable", "not_found", "1"]
    assert not list(tmp_path.glob("claviger-*")), "DevNode has left its data"


def test_stubs_threads_and_interrupts(cluster: Cluster, java: list[str], key: str) -> None:
    sealed, serving, _ = cluster.nodes
    sealed.seal()
    output = run(*java, "StubsAndThreads", key, env=cluster.variables() | {"CLAVIGER_ADDR": f"{sealed.address};{serving.address}"})
    assert output.splitlines() == ["future: 1", "pipeline: 1", "round trips: 400", "interrupted: true", "closed: config"]


def test_a_destruction_can_be_repeated_with_its_request_id(client: Driver, key: str) -> None:
    request_id = os.urandom(16)
    for _ in range(2):
        client.call("destroy_key", name=key, request_id=request_id)
    assert client.fail("destroy_key", name=key) == ("refused", "destroy_scheduled")


def test_an_item_names_the_version_of_an_rsa_key(cluster: Cluster, client: Driver, key: str) -> None:
    rsa = cluster.create_key("rsa_decrypt_oaep_2048_sha256")
    item = {"name": rsa, "ciphertext": client.call("encrypt", name=rsa, plaintext=b"row")["ciphertext"]}
    client.call("rotate_key", name=rsa)

    named, unnamed = client.call("decrypt_batch", items=[item | {"version": 1}, item])["results"]
    assert named["plaintext"] == b"row"
    assert kind_and_reason(unnamed) == ("refused", "undecryptable")

    moved = client.call("re_encrypt", **item, version=1, destination=key)["ciphertext"]
    assert client.call("decrypt", name=key, ciphertext=moved)["plaintext"] == b"row"


def test_the_spring_boot_example(tmp_path: Path) -> None:
    shutil.copytree(TOP / "client/java/examples/spring-boot", tmp_path / "example", ignore=shutil.ignore_patterns("target"))
    command = "mvn", "--offline", "--batch-mode", "test", "-DargLine=-XX:TieredStopAtLevel=1"
    output = run(*command, env=maven_variables(JAVA / "maven"), cwd=tmp_path / "example")
    assert "Tests run: 3, Failures: 0, Errors: 0, Skipped: 0" in output


@pytest.mark.parametrize("algorithm", [["RSA"], ["EC", "-pkeyopt", "ec_paramgen_curve:P-256"], ["ED25519"]], ids=lambda words: words[0])
def test_private_keys_as_other_tools_write_them(cluster: Cluster, connect: Connect, key: str, tmp_path: Path, algorithm: list[str]) -> None:
    private, certificate = tmp_path / "app.key", tmp_path / "app.crt"
    run("openssl", "genpkey", "-algorithm", *algorithm, "-out", private)
    if algorithm != ["ED25519"]:
        private.write_text(run("openssl", "pkey", "-traditional", "-in", private))
    authority = "-CA", cluster.folder / "callers/ca.crt", "-CAkey", cluster.folder / "callers/ca.key"
    extensions = "-addext", f"subjectAltName=URI:{APP}", "-addext", "extendedKeyUsage=clientAuth"
    run("openssl", "req", "-config", os.devnull, "-subj", "/CN=app", *authority, "-key", private, *extensions, "-out", certificate)

    connect(CERT=certificate, KEY_FILE=private).call("get_key", name=key)


def test_a_host_name_with_an_underscore(cluster: Cluster, java: list[str], key: str, tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("127.0.0.1 shop_claviger_1\n")
    variables = cluster.variables() | {"CLAVIGER_ADDR": f"shop_claviger_1:{port_of(cluster.nodes[0].address)}"}
    with contextlib.closing(Driver([*java, f"-Djdk.net.hosts.file={tmp_path}/hosts", "Driver"], variables)) as client:
        client.call("get_key", name=key)
