"""A real node names the exact cause of an error, and the command line prints it."""

import json

import grpc
import pytest
from claviger_tests import APP, Member, encode_field, try_run
from google.rpc import error_details_pb2, status_pb2

FOREIGN_KEY = "tenants/nobody/keys/k"


def read_metadata(node: Member, name: str) -> dict[str, str]:
    """What the node sends when `app` encrypts with this key."""
    with pytest.raises(grpc.RpcError) as failed:
        node.channel.unary_unary("/claviger.v1.Crypto/Encrypt")(encode_field(1, name.encode()), timeout=60)
    info = error_details_pb2.ErrorInfo()
    status_pb2.Status.FromString(dict(failed.value.trailing_metadata())["grpc-status-details-bin"]).details[0].Unpack(info)
    return dict(info.metadata)


def read_error(node: Member, who: str, *words: str) -> dict:
    done = try_run("claviger", *words, "--output", "json", env=node.variables(who))
    error = json.loads(done.stderr.splitlines()[-1])["error"]
    assert "[metadata:" not in error["message"], "the node's metadata and the phrases disagree"
    return error


def test_errors_have_details(member: Member):
    denial = {"detail": "missing_right", "caller": APP, "operation": "Encrypt", "key": FOREIGN_KEY}
    assert read_metadata(member, FOREIGN_KEY) == denial
    assert read_error(member, "app", "key", "rotate", FOREIGN_KEY)["metadata"] == denial | {"operation": "RotateKey"}

    assert read_metadata(member, "tenants/default/keys/absent") == {"detail": "key_not_found"}
    absent = read_error(member, "me", "key", "get", "absent")
    assert (absent["reason"], absent["detail"]) == ("not_found", "key_not_found")

    member.admin("key", "create", "orders")
    taken = read_error(member, "me", "key", "create", "orders")
    assert (taken["reason"], taken["detail"], taken["metadata"]) == ("already_exists", None, {})

    member.admin("approval", "policy", "--approvals=2", "--operation=UpdateKey")
    update = ("key", "update", "orders", "--label", "team=shop")
    waiting = read_error(member, "me", *update)
    assert waiting["detail"] == "needs_approval"
    member.approve(waiting["metadata"]["approval_request"])
    member.admin(*update)
