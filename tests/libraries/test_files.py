"""Files and pipes: between the libraries, from the vectors, damaged, and large."""

import hashlib
import json
import os
import runpy
from pathlib import Path

import pytest
from claviger_tests import TOP, Cluster, run
from claviger_tests.drivers import LIBRARIES, Connect, Driver, kind_and_reason

HEADER_BYTES, CHUNK_BYTES, TAG_BYTES = 112, 65_536, 16
CONTEXT = {"file": "é"}
VECTORS = json.loads((TOP / "docs/vectors/v1.json").read_text())


def transform(client: Driver, op: str, key: str, content: bytes, folder: Path, context: dict[str, str] = CONTEXT) -> bytes:
    (folder / "input").write_bytes(content)
    client.call(op, name=key, input=folder / "input", output=folder / "output", context=context)
    return (folder / "output").read_bytes()


def run_claviger(cluster: Cluster, verb: str, key: str, content: bytes, folder: Path) -> bytes:
    (folder / "input").write_bytes(content)
    flags = "--key", key, "--context", "file=é", "--force", "--out", folder / "output"
    run("claviger", verb, *flags, folder / "input", env=cluster.variables())
    return (folder / "output").read_bytes()


def test_all_others_read_its_files(cluster: Cluster, connect: Connect, client: Driver, key: str, tmp_path: Path) -> None:
    readers = [connect(library) for library in LIBRARIES]
    # Around the end of a chunk, and of the buffers that hold several.
    for length in [0, 1, *(chunks * CHUNK_BYTES + extra for chunks in (1, 4, 16) for extra in (-1, 0, 1)), 3_000_000]:
        plaintext = os.urandom(length)
        sealed = transform(client, "encrypt_file", key, plaintext, tmp_path)
        assert len(sealed) == HEADER_BYTES + length + TAG_BYTES * max(1, -(-length // CHUNK_BYTES))
        # Binding 1: without the context, no node gives the message key.
        assert sealed[75] == 1
        assert run_claviger(cluster, "decrypt", key, sealed, tmp_path) == plaintext
        for reader in readers:
            assert transform(reader, "decrypt_file", key, sealed, tmp_path) == plaintext


def test_reads_the_files_of_claviger(cluster: Cluster, client: Driver, key: str, tmp_path: Path) -> None:
    for length in (CHUNK_BYTES + 1, 3_000_000):
        plaintext = os.urandom(length)
        sealed = run_claviger(cluster, "encrypt", key, plaintext, tmp_path)
        assert transform(client, "decrypt_file", key, sealed, tmp_path) == plaintext
    # Up to 64 KiB, `claviger` writes a message and not a stream.
    sealed = run_claviger(cluster, "encrypt", key, b"text", tmp_path)
    assert client.call("decrypt", name=key, ciphertext=sealed, context=CONTEXT)["plaintext"] == b"text"


@pytest.mark.parametrize("library", [library for library in LIBRARIES if library != "rust"])
def test_reads_a_small_file_of_claviger(cluster: Cluster, connect: Connect, library: str, key: str, tmp_path: Path) -> None:
    client = connect(library)
    for plaintext in (b"", os.urandom(CHUNK_BYTES)):
        sealed = run_claviger(cluster, "encrypt", key, plaintext, tmp_path)
        assert transform(client, "decrypt_file", key, sealed, tmp_path) == plaintext
    (tmp_path / "input").write_bytes(sealed + b"more")
    answer = client.attempt("decrypt_file", name=key, input=tmp_path / "input", output=tmp_path / "output", context=CONTEXT)
    assert kind_and_reason(answer) == ("refused", "undecryptable")


@pytest.fixture(scope="session")
def vectors_key(shared_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The key of the vectors. An imported key has format 2; format 1 depends on a secret of the cluster."""
    shared_cluster.heal()
    material, secret_file = VECTORS["material"], tmp_path_factory.mktemp("vectors") / "secret"
    secret_file.write_text(material["secret"])
    version_id = f"{material['key']}{material['version']:08x}{material['material']}"
    wrapping_key = shared_cluster.create_key("rsa_oaep_4096_sha256_aes_256")
    flags = "--format", "hex", "--algorithm", "aes_256_gcm", "--wrapping-key", wrapping_key, "--version-id", version_id
    shared_cluster.admin("key", "import", "vectors", secret_file, *flags)
    return "tenants/default/keys/vectors"


@pytest.fixture(scope="session")
def stream_vectors() -> list[tuple[bytes, dict[str, str], bytes]]:
    """Stream, context and plaintext. v1.json has only the digests of long streams, so their generator makes them again."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(TOP / "docs/vectors")
        make_stream = runpy.run_path(str(TOP / "docs/vectors/make.py"))["stream"]
    material, streams = VECTORS["material"], []
    secret, key_id, material_id = (bytes.fromhex(material[field]) for field in ("secret", "key", "material"))
    for binding, group in enumerate(["streams", "bound_streams"]):
        for vector in VECTORS["format_2"][group]:
            plaintext = bytes(i % 251 for i in range(vector["plaintext_bytes"]))
            salt, prefix = bytes.fromhex(vector["salt"]), bytes.fromhex(vector["nonce_prefix"])
            stream = make_stream(secret, b"", key_id, material["version"], material_id, plaintext, vector["context"], salt, prefix, binding)
            assert hashlib.sha256(stream).hexdigest() == vector["stream_sha256"]
            streams.append((stream, dict(vector["context"]), plaintext))
    return streams


def test_reads_the_vectors(client: Driver, vectors_key: str, stream_vectors: list[tuple[bytes, dict, bytes]], tmp_path: Path) -> None:
    for vector in VECTORS["format_2"]["ciphertexts"]:
        answer = client.call("decrypt", name=vectors_key, ciphertext=vector["ciphertext"], context=dict(vector["context"]))
        assert answer["plaintext"].hex() == vector["plaintext"]
    for stream, context, plaintext in stream_vectors:
        assert transform(client, "decrypt_file", vectors_key, stream, tmp_path, context) == plaintext


def test_damaged_and_cut_files_are_refused(cluster: Cluster, client: Driver, key: str, tmp_path: Path) -> None:
    plaintext = os.urandom(3 * CHUNK_BYTES)
    good = transform(client, "encrypt_file", key, plaintext, tmp_path)
    header, size = good[:HEADER_BYTES], CHUNK_BYTES + TAG_BYTES
    first, second, last = (good[at : at + size] for at in range(HEADER_BYTES, len(good), size))
    cuts = 0, 3, HEADER_BYTES - 1, HEADER_BYTES, HEADER_BYTES + 1, HEADER_BYTES + TAG_BYTES, -size - 1, -size, -size + 1, -TAG_BYTES, -1
    flips = 0, 4, 5, 8, 40, 70, 75, 90, HEADER_BYTES, HEADER_BYTES + size, len(good) - 1
    damaged = {
        **{f"cut at {at}": good[:at] for at in cuts},
        **{f"changed at {at}": good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in flips},
        "chunks swapped": header + second + first + last,
        "a chunk missing": header + first + last,
        "a chunk twice": header + first + first + second + last,
        "a byte more": good + b"\0",
        "a chunk more": good + last,
        "another file's header": transform(client, "encrypt_file", key, plaintext, tmp_path)[:HEADER_BYTES] + good[HEADER_BYTES:],
        "another context": transform(client, "encrypt_file", key, plaintext, tmp_path, {}),
        "another key": transform(client, "encrypt_file", cluster.create_key(), plaintext, tmp_path),
    }
    for what, content in damaged.items():
        (tmp_path / "input").write_bytes(content)
        answer = client.attempt("decrypt_file", name=key, input=tmp_path / "input", output=tmp_path / "output", context=CONTEXT)
        assert "error" in answer and kind_and_reason(answer) == ("refused", "undecryptable"), (what, answer)
        assert plaintext.startswith((tmp_path / "output").read_bytes()), f"{what}: unverified bytes were written"


def test_a_full_disk_is_an_error(client: Driver, key: str, tmp_path: Path) -> None:
    transform(client, "encrypt_file", key, bytes(3 * CHUNK_BYTES), tmp_path)
    (tmp_path / "full").symlink_to("/dev/full")
    for op, source in [("encrypt_file", "input"), ("decrypt_file", "output")]:
        assert client.fail(op, name=key, input=tmp_path / source, output=tmp_path / "full", context=CONTEXT)[0] == "io"


def test_a_large_file_passes_a_pipe_in_constant_memory(connect: Connect, key: str, tmp_path: Path) -> None:
    writer, reader = connect(), connect()
    os.mkfifo(tmp_path / "pipe")
    peaks = []
    for mebibytes in (8, 256):
        with (tmp_path / "zeroes").open("wb") as sparse:
            sparse.truncate(mebibytes << 20)
        writer.send("encrypt_file", name=key, input=tmp_path / "zeroes", output=tmp_path / "pipe")
        reader.call("decrypt_file", name=key, input=tmp_path / "pipe", output=tmp_path / "output")
        assert "error" not in writer.receive()
        assert (tmp_path / "output").stat().st_size == mebibytes << 20
        (tmp_path / "output").unlink()
        peaks.append([writer.peak_memory_bytes(), reader.peak_memory_bytes()])
    assert all(large - small < 32 << 20 for small, large in zip(*peaks, strict=True)), peaks
