"""A program's view of the port for AWS KMS: its environment, and boto3."""

import os
from collections.abc import Callable, Iterator
from typing import Any

import boto3
import pytest
from botocore.client import BaseClient
from botocore.config import Config
from botocore.exceptions import ClientError
from claviger_tests.names import APP, new_tenant_name
from claviger_tests.node import Json, Node
from claviger_tests.skips import needs_isolation

RIGHTS = "encrypt,decrypt,sign,verify"
# No retries, and no checks in the client: the node must refuse.
CONFIG = Config(retries=dict(total_max_attempts=1), parameter_validation=False)


@pytest.fixture(scope="module")
def isolated() -> Iterator[None]:
    """A client that ignores its endpoint calls Amazon, so none runs where it could. Also hides the tester's own credentials."""
    needs_isolation()
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
            patch.setenv(name, os.devnull)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        yield


def endpoint_variables(node: Node) -> dict[str, str]:
    return dict(
        AWS_ENDPOINT_URL_KMS=node.aws_url, AWS_ENDPOINT_URL_STS=node.aws_url, AWS_CA_BUNDLE=node.ca,
        AWS_REGION="eu-west-1", AWS_DEFAULT_REGION="eu-west-1", AWS_EC2_METADATA_DISABLED="true",
    )


def connect_aws(service: str, node: Node, access_key: Json, **other: object) -> BaseClient:
    """`other` replaces arguments of `boto3.client`."""
    needs_isolation()
    settings = dict(aws_access_key_id=access_key["id"], aws_secret_access_key=access_key["secret"], region_name="eu-west-1", config=CONFIG) | other
    return boto3.client(service, endpoint_url=node.aws_url, verify=node.ca, **settings)


class AwsCaller:
    """An access key for `tenant`, whose identity has `grants` there. By default, it may use all keys."""

    def __init__(self, node: Node, tenant: str = "acme", identity: str = APP, *flags: str, grants: str = f"*={RIGHTS}"):
        node.admin("role", "grant", identity, *grants.split(), "--tenant", tenant)
        made = node.access_key(identity, "--tenant", tenant, *flags)
        self.node, self.tenant, self.id, self.secret, self.account = node, tenant, made["id"], made["secret"], made["aws_account"]
        self.key_hash: str = made["key_hash"]
        self.kms = self.connect("kms")

    def connect(self, service: str, **other: object) -> BaseClient:
        return connect_aws(service, self.node, dict(id=self.id, secret=self.secret), **other)

    def create_key(self, name: str, algorithm: str = "aes_256_gcm", *flags: str) -> str:
        """Returns our name of the key."""
        self.node.admin("key", "create", f"tenants/{self.tenant}/keys/{name}", "--algorithm", algorithm, *flags)
        return f"tenants/{self.tenant}/keys/{name}"

    def create_aws_key(self, **fields: object) -> str:
        """Calls CreateKey, and returns the key's ID."""
        return self.kms.create_key(**fields)["KeyMetadata"]["KeyId"]

    def describe(self, name: str) -> dict:
        return self.kms.describe_key(KeyId=name)["KeyMetadata"]

    def list_all(self, call: str, field: str, **fields: Any) -> list:
        pages = [page[field] for page in self.kms.get_paginator(call).paginate(**fields)]
        assert all(len(page) <= fields.get("Limit", 256) for page in pages)
        return [entry for page in pages for entry in page]

    def add_caller(self, grants: str) -> "AwsCaller":
        """Another program in the same tenant."""
        return AwsCaller(self.node, self.tenant, f"{APP}-{os.urandom(4).hex()}", grants=grants)

    def admin(self, *words: object) -> dict:
        """Runs `claviger` as the administrator, in the caller's tenant."""
        return self.node.admin(*words, "--tenant", self.tenant)

    def arn(self, name: str) -> str:
        return f"arn:aws:kms:eu-west-1:{self.account}:key/{name}"


def create_manager(node: Node) -> AwsCaller:
    """A program that may manage and use all keys of a new tenant."""
    tenant = new_tenant_name()
    return AwsCaller(node, tenant, f"{APP}-{tenant}", grants=f"*=manage,{RIGHTS}")


def aws_refusal(call: Callable[..., object], **fields: object) -> str:
    """The error of a call that must fail, as `TYPE: MESSAGE`."""
    with pytest.raises(ClientError) as raised:
        call(**fields)
    return "{Code}: {Message}".format(**raised.value.response["Error"])
