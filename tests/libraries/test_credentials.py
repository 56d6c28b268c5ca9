"""Certificates and tokens that change while the program runs."""

from pathlib import Path

from claviger_tests import APP, Cluster, Relay, wait_until, write_private
from claviger_tests.drivers import Connect


def test_a_renewed_certificate_is_used_without_a_restart(cluster: Cluster, connect: Connect, relay: Relay, key: str, tmp_path: Path) -> None:
    for name in ("used", "renewed"):
        cluster.issue(tmp_path / name, "service", "app")
    (tmp_path / "old.crt").write_bytes((tmp_path / "used.crt").read_bytes())
    client = connect(ADDR=relay.address, CERT=tmp_path / "used.crt", KEY_FILE=tmp_path / "used.key")
    client.call("get_key", name=key)

    # In the middle of the renewal the files do not match, and the old pair stays in use.
    (tmp_path / "renewed.crt").replace(tmp_path / "used.crt")
    relay.break_connections()
    client.call("get_key", name=key)

    cluster.admin("role", "deny", "--file", tmp_path / "old.crt")
    assert client.fail("get_key", name=key)[0] == "denied"
    (tmp_path / "renewed.key").replace(tmp_path / "used.key")
    relay.break_connections()
    wait_until("the new certificate is used", lambda: client.call("get_key", name=key))


def test_pem_files_may_be_one_file_with_crlf(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    both = (cluster.folder / "app.crt").read_bytes() + (cluster.folder / "app.key").read_bytes()
    write_private(tmp_path / "both.pem", both.replace(b"\n", b"\r\n"))
    connect(CERT=tmp_path / "both.pem", KEY_FILE=tmp_path / "both.pem").call("get_key", name=key)


def test_a_new_token_is_used_as_soon_as_the_old_one_is_refused(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    old, new = (cluster.admin("credential", "create", APP) for _ in range(2))
    token_file = tmp_path / "token"
    write_private(token_file, old["token"].encode() + b"\n")
    addresses = ",".join(node.token_address for node in cluster.nodes)
    client = connect(ADDR=addresses, CERT=None, KEY_FILE=None, TOKEN_FILE=token_file)
    client.call("encrypt", name=key, plaintext=b"text")

    # As Notepad saves it.
    write_private(token_file, b"\xef\xbb\xbf" + new["token"].encode() + b"\r\n")
    cluster.admin("credential", "delete", old["id"])
    client.call("encrypt", name=key, plaintext=b"text")
    assert client.call("rotate_key", name=key)["primary_version"] == 2

    cluster.admin("credential", "delete", new["id"])
    error = client.attempt("encrypt", name=key, plaintext=b"text")["error"]
    assert error["kind"] == "denied" and new["secret"] not in error["message"]


def test_a_token_in_place_of_its_file_is_not_printed(cluster: Cluster, connect: Connect, key: str) -> None:
    credential = cluster.admin("credential", "create", APP)
    error = connect(CERT=None, KEY_FILE=None, TOKEN_FILE=credential["token"]).attempt("get_key", name=key)["error"]
    assert error["kind"] == "config" and credential["secret"] not in error["message"]
