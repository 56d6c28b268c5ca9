"""Connects a product to the AWS port as its page says, and reads the keys that the product has created."""

import boto3
from botocore.client import BaseClient
from claviger_tests.manual_node import ManualNode


def connect_product(manual: ManualNode, page: str) -> BaseClient:
    """Turns the port on, and runs the page's section "Connect". Returns a client with the product's credentials."""
    manual.config += manual.read_block("protocols/aws", "Turn it on", "toml")
    manual.restart()
    manual.shell(manual.read_block(page, "Connect", "sh") + "export AWS_EC2_METADATA_DISABLED=true")
    env = manual.exported
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name=env["AWS_REGION"])
    return session.client("kms", endpoint_url=env["AWS_ENDPOINT_URL_KMS"], verify=manual.ca)


def describe_key(kms: BaseClient, key: str) -> dict:
    """The key's metadata, with `Tags` as a map and `RotationDays`."""
    metadata = kms.describe_key(KeyId=key)["KeyMetadata"]
    tags = {tag["TagKey"]: tag["TagValue"] for tag in kms.list_resource_tags(KeyId=metadata["KeyId"])["Tags"]}
    return metadata | dict(Tags=tags, RotationDays=kms.get_key_rotation_status(KeyId=metadata["KeyId"]).get("RotationPeriodInDays"))
