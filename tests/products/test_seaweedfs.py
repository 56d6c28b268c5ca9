"""The S3 gateway of SeaweedFS, with the lines of docs/protocols/seaweedfs.md."""

import json

import pytest
from claviger_tests import free_port, running
from claviger_tests.manual_node import ManualNode
from s3 import ACCESS_KEY, SECRET_KEY, S3Client

PAGE = "protocols/seaweedfs", "SeaweedFS"


def test_objects_open_after_a_rotation_and_not_when_the_key_is_disabled(manual: ManualNode):
    manual.issue_certificate("seaweedfs")
    create_key, upload = manual.read_blocks(*PAGE, "sh")
    manual.shell(create_key)
    user = dict(name="user", credentials=[dict(accessKey=ACCESS_KEY, secretKey=SECRET_KEY)], actions=["Admin"])
    (manual.folder / "s3.json").write_text(json.dumps(json.loads(manual.read_block(*PAGE, "json")) | dict(identities=[user])))
    port = free_port()
    s3 = S3Client(manual, port)
    (manual.folder / "volumes").mkdir()
    command = (
        "weed", "server", "-dir=volumes", "-ip=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=32",
        "-s3", "-s3.config=s3.json", f"-s3.port={port}", f"-s3.port.grpc={free_port()}",
    )
    with running(manual.folder / "weed.log", lambda: s3.run("aws s3 mb s3://photos"), *command, env=manual.product_variables()):
        s3.upload_photo(upload)
        manual.admin("key", "rotate", "tenants/seaweedfs/keys/photos")
        s3.check_photo()
        manual.admin("key", "disable", "tenants/seaweedfs/keys/photos", "--version", "1")
        with pytest.raises(AssertionError, match="GetObject operation|IncompleteRead"):
            s3.check_photo()
