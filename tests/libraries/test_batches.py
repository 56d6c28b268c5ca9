"""Batches outside the limits of one request. Rust keeps the limits, and the other libraries split the batch."""

import pytest
from claviger_tests import new_key_name
from claviger_tests.drivers import Driver, kind_and_reason


@pytest.mark.parametrize("op", ["encrypt_batch", "decrypt_batch", "re_encrypt_batch"])
def test_an_empty_batch(client: Driver, library: str, op: str) -> None:
    if library == "rust":
        assert client.fail(op, items=[])[0] == "refused"
    else:
        assert not client.call(op, items=[])["results"]


@pytest.mark.parametrize(("count", "size", "rust_reason"), [(250, 1, "too_many"), (70, 65_536, "too_long")])
def test_a_large_batch(client: Driver, library: str, key: str, count: int, size: int, rust_reason: str) -> None:
    rows = [{"name": key, "context": {"row": str(row)}} for row in range(count)]
    plaintexts = [bytes([row]) * size for row in range(count)]
    items = [row | {"plaintext": plaintext} for row, plaintext in zip(rows, plaintexts)]
    if library == "rust":
        assert client.fail("encrypt_batch", items=items) == ("refused", rust_reason)
        return
    *results, missing = client.call("encrypt_batch", items=[*items, {"name": new_key_name(), "plaintext": b""}])["results"]
    assert kind_and_reason(missing) == ("refused", "not_found")
    for op in ("re_encrypt_batch", "decrypt_batch"):
        results = client.call(op, items=[row | {"ciphertext": result["ciphertext"]} for row, result in zip(rows, results)])["results"]
    assert [result["plaintext"] for result in results] == plaintexts
