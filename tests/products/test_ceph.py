"""Ceph's object gateway, with the lines of docs/protocols/ceph.md, on one monitor and one disk in memory."""

import contextlib
import platform
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from claviger_tests import free_port, run, running
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS
from s3 import ACCESS_KEY, SECRET_KEY, S3Client

PAGE, IDENTITY = "protocols/ceph", "spiffe://example.org/claviger/service/ceph"
ROOT = PRODUCTS / "ceph"
BIN, LIB = ROOT / "usr/bin", ROOT / f"usr/lib/{platform.machine()}-linux-gnu"
CONFIG = """
[global]
fsid = {fsid}
mon_host = {monitor}
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
ms_mon_client_mode = crc
run_dir = {folder}
crash_dir = {folder}
admin_socket =
log_file = {folder}/$name.log
mon_cluster_log_file = {folder}/cluster.log
plugin_dir = {lib}/ceph
erasure_code_dir = {lib}/ceph/erasure-code
osd_class_dir = {lib}/rados-classes
mon_data = {folder}/mon
mon_data_avail_crit = 1
osd_data = {folder}/osd
osd_objectstore = memstore
osd_pool_default_size = 1
osd_pool_default_pg_num = 1
osd_pool_default_pgp_num = 1
osd_crush_chooseleaf_type = 0
[client]
rgw_data = {folder}
rgw_crypt_require_ssl = false
rgw_enable_gc_threads = false
rgw_enable_lc_threads = false
rgw_thread_pool_size = 8
"""


def variables(config: Path) -> dict[str, str]:
    return dict(
        CEPH_CONF=str(config), LD_LIBRARY_PATH=f"{LIB}:{LIB}/ceph:{ROOT}/lib/{LIB.name}", PYTHONPATH=f"{ROOT}/usr/lib/python3/dist-packages"
    )


@pytest.fixture(scope="module")
def ceph_config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Runs Ceph without a gateway."""
    folder, fsid, monitor = tmp_path_factory.mktemp("ceph"), uuid.uuid4(), f"[v2:127.0.0.1:{free_port()}]"
    config = folder / "ceph.conf"
    config.write_text(CONFIG.format(fsid=fsid, monitor=monitor, folder=folder, lib=LIB))
    env = variables(config)
    ceph = lambda program, *words: run(BIN / program, *words, env=env, cwd=folder)
    for name in ("mon", "osd"):
        (folder / name).mkdir()
    ceph("monmaptool", "--create", "--fsid", fsid, "--addv", "a", monitor, "monmap")
    ceph("ceph-mon", "-i", "a", "--mkfs", "--monmap", "monmap")
    with running(folder / "mon.out", lambda: ceph("ceph", "osd", "create"), BIN / "ceph-mon", "-i", "a", "-f", env=env):
        ceph("ceph-osd", "-i", "0", "--mkfs")
        user = "--uid", "user", "--display-name", "user", "--access-key", ACCESS_KEY, "--secret-key", SECRET_KEY
        with running(folder / "osd.out", lambda: ceph("radosgw-admin", "user", "create", *user), BIN / "ceph-osd", "-i", "0", "-f", env=env):
            yield config


@contextlib.contextmanager
def gateway(manual: ManualNode, ceph_config: Path, *headings: str) -> Iterator[S3Client]:
    port, config = free_port(), manual.folder / "ceph.conf"
    settings = [manual.read_block(PAGE, heading, "ini") for heading in headings]
    config.write_text("".join([ceph_config.read_text(), f"rgw_frontends = beast endpoint=127.0.0.1:{port}\n", *settings]))
    s3 = S3Client(manual, port)
    with running(manual.folder / "gateway.out", lambda: requests.get(s3.url, timeout=20).ok, BIN / "radosgw", "-f", env=variables(config)):
        s3.run("aws s3 mb s3://photos")
        yield s3


def upload_and_check_photos(manual: ManualNode, s3: S3Client) -> None:
    line = manual.read_block(PAGE, "Ceph Object Gateway", "sh")
    s3.upload_photo(line, 9 << 20)
    s3.check_photo()
    s3.upload_photo(line)
    s3.check_photo()


def assert_photo_is_locked(s3: S3Client) -> None:
    with pytest.raises(AssertionError, match="when calling the GetObject operation"):
        s3.check_photo()


def test_transit_with_a_certificate_through_rotation_and_restart(manual: ManualNode, ceph_config: Path):
    manual.issue_certificate("ceph")
    manual.shell(manual.read_block(PAGE, "With Transit", "sh"))
    with gateway(manual, ceph_config, "With Transit", "A certificate") as s3:
        upload_and_check_photos(manual, s3)
        put = "aws s3api put-object --bucket photos --body cat.jpg --server-side-encryption aws:kms --ssekms-key-id photos"
        s3.run(f"{put} --key 'ü ber/{'x' * 200}'")
        s3.run(f"{put} --key cat.jpg --ssekms-encryption-context eyJhIjoiYiJ9")
        manual.admin("key", "rotate", "tenants/ceph/keys/photos")
        manual.restart()
        s3.check_photo(attempts=5)
        manual.admin("key", "disable", "tenants/ceph/keys/photos", "--version", "1")
        assert_photo_is_locked(s3)


def test_transit_with_a_token_file_that_is_replaced(manual: ManualNode, ceph_config: Path):
    manual.turn_on_tokens()
    manual.shell(manual.read_block(PAGE, "With Transit", "sh"))
    create_token, token = manual.read_block(PAGE, "A token", "sh"), manual.folder / "ceph.token"
    manual.shell(create_token)
    with gateway(manual, ceph_config, "With Transit", "A token") as s3:
        upload_and_check_photos(manual, s3)
        manual.admin("credential", "delete", token.read_text().split("_")[1])
        assert_photo_is_locked(s3)
        token.unlink()
        manual.shell(create_token)
        s3.check_photo()


def test_kmip_goes_on_after_a_revocation_until_the_right_is_taken(manual: ManualNode, ceph_config: Path):
    for name in ("ceph", "ceph-keys"):
        manual.issue_certificate(name)
    manual.shell(manual.read_block(PAGE, "With KMIP", "sh"))
    with gateway(manual, ceph_config, "With KMIP") as s3:
        upload_and_check_photos(manual, s3)
    manual.restart()
    with gateway(manual, ceph_config, "With KMIP") as s3:
        manual.admin("role", "grant", f"{IDENTITY}-keys", "--objects", "ceph=destroy")
        run("claviger", "object", "revoke", "photos", "--tenant", "ceph", "--yes", env=manual.variables("ceph-keys"))
        s3.check_photo()
        manual.admin("role", "revoke", IDENTITY, "--objects", "ceph=export")
        assert_photo_is_locked(s3)
