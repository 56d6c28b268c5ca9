"""Python's errors have the detail and the metadata that a real node sends."""

import claviger
import pytest
from claviger.testing import start_dev_node


def test_errors_have_details() -> None:
    with start_dev_node() as node, claviger.Client(node.admin) as admin, claviger.Client(node.app) as client:
        with pytest.raises(claviger.RefusedError) as absent:
            client.encrypt("absent", b"text")
        assert (absent.value.reason, absent.value.detail) == ("not_found", "key_not_found")

        with pytest.raises(claviger.DeniedError) as denied:
            admin.encrypt("absent", b"text")
        assert denied.value.detail == "administrator_excluded"
        assert denied.value.metadata["operation"] == "Encrypt"

        admin.create_key("orders")
        with pytest.raises(claviger.RefusedError) as taken:
            admin.create_key("orders")
        assert (taken.value.detail, taken.value.metadata) == ("", {})
