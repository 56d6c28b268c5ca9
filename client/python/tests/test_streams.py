"""The format of streams: docs/vectors, damaged streams, and unusual files."""

import hashlib
import io
import json
import runpy
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from claviger import RefusedError
from claviger._streams import (
    CHUNK_BYTES,
    HEADER_BYTES,
    TAG_BYTES,
    ChunkCipher,
    Source,
    read_header_or_message,
    replace_on_success,
)

FOLDER = Path(__file__).resolve().parents[3] / "docs/vectors"
VECTORS = json.loads((FOLDER / "v1.json").read_text())
HEADER, KEY, AAD = b"CLAV\x01\x02\0\0".ljust(HEADER_BYTES, b"\x07"), bytes(32), bytes(32)
SEALED_BYTES = CHUNK_BYTES + TAG_BYTES


def encrypt(source: Source, header: bytes = HEADER, key: bytes = KEY, aad: bytes = AAD) -> bytes:
    cipher, output = ChunkCipher(header, key, aad, encrypts=True), io.BytesIO()
    while cipher.copy_some(source, output):
        pass
    return output.getvalue()


def decrypt(source: Source, output: io.BytesIO, key: bytes = KEY, aad: bytes = AAD) -> bytes:
    cipher = ChunkCipher(read_header_or_message(source), key, aad, encrypts=False)
    while cipher.copy_some(source, output):
        pass
    return output.getvalue()


@pytest.mark.parametrize("group", ["streams", "bound_streams"])
@pytest.mark.parametrize("format_number", [1, 2])
def test_writes_and_reads_the_vectors(group: str, format_number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(FOLDER)
    make = runpy.run_path(str(FOLDER / "make.py"))
    secret = bytes.fromhex(VECTORS["material"]["secret"])
    tenant = [bytes.fromhex(VECTORS["material"]["tenant"])] if format_number == 1 else []
    vectors = (VECTORS if format_number == 1 else VECTORS["format_2"])[group]
    assert vectors
    for vector in vectors:
        # A node derives the message key and the associated data.
        header, context = bytes.fromhex(vector["head"]), make["canonical"](vector["context"])
        label, bound = ("bound-message", [make["sha256"](context)]) if header[75] else ("message", [])
        key = make["kdf"](secret, f"claviger/v1/{label}", make["ctx"](header[:68], *tenant, *bound), 64)[:32]
        aad = make["sha256"](b"claviger/v1/aad\0", header, *tenant, context)
        plaintext = bytes(i % 251 for i in range(vector["plaintext_bytes"]))
        stream = encrypt(io.BytesIO(plaintext), header, key, aad)
        assert hashlib.sha256(stream).hexdigest() == vector["stream_sha256"]
        assert decrypt(io.BytesIO(stream), io.BytesIO(), key, aad) == plaintext


class Trickle(io.BytesIO):
    """Reads and writes less than it is asked to, as an unbuffered pipe does."""

    def read(self, size: int | None = -1, /) -> bytes:
        return super().read(min(size or 0, 50_000))

    def write(self, data: Any, /) -> int:
        return super().write(data[:50_000])


@pytest.mark.parametrize("size", [0, 1, CHUNK_BYTES, 16 * CHUNK_BYTES, 16 * CHUNK_BYTES + 1])
def test_short_reads_and_writes_lose_nothing(size: int) -> None:
    stream = encrypt(Trickle(bytes(size)))
    assert len(stream) == HEADER_BYTES + size + TAG_BYTES * max(1, -(-size // CHUNK_BYTES))
    assert decrypt(Trickle(stream), Trickle()) == bytes(size)


def test_a_damaged_stream_yields_only_authentic_chunks() -> None:
    good = encrypt(io.BytesIO(b"x" * 3 * CHUNK_BYTES))
    second, third = HEADER_BYTES + SEALED_BYTES, HEADER_BYTES + 2 * SEALED_BYTES
    empty_last_chunk = AESGCM(KEY).encrypt(HEADER[68:75] + b"\0\0\0\x01\x01", b"", AAD)
    for stream, authentic_chunks in [
        (b"", 0),
        (good[: HEADER_BYTES - 1], 0),
        (good[:HEADER_BYTES], 0),
        (b"CLAV\x03" + good[5:], 0),
        (good[:second], 0),
        (good[:third], 1),
        (good[:-1], 2),
        (good + b"x", 2),
        (good[:second] + good[third:], 1),
        (good[:second] + bytes([good[second] ^ 1]) + good[second + 1 :], 1),
        (good[:second] + empty_last_chunk, 1),
    ]:
        output = io.BytesIO()
        with pytest.raises(RefusedError, match="undecryptable"):
            decrypt(io.BytesIO(stream), output)
        assert output.getvalue() == b"x" * authentic_chunks * CHUNK_BYTES


def test_a_source_without_data_yet_is_not_at_its_end() -> None:
    class NonBlocking:
        def read(self, _size: int) -> None:
            return None

    with pytest.raises(TypeError, match="blocking binary file"):
        encrypt(NonBlocking())


def test_only_a_raw_destination_has_taken_nothing_if_it_returns_none() -> None:
    pieces: list[bytes] = []

    class Response:
        def write(self, data: Any, /) -> None:
            pieces.append(data)

    class NonBlocking(Response, io.RawIOBase):
        pass

    ChunkCipher(HEADER, KEY, AAD, encrypts=True).copy_some(io.BytesIO(b"x"), Response())
    assert b"".join(pieces) == encrypt(io.BytesIO(b"x"))
    with pytest.raises(TypeError, match="blocking binary file"):
        ChunkCipher(HEADER, KEY, AAD, encrypts=True).copy_some(io.BytesIO(b"x"), NonBlocking())


def test_a_missing_folder_is_named(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="missing'$"), replace_on_success(tmp_path / "missing/file"):
        pass


def test_a_file_is_replaced_only_on_success(tmp_path: Path) -> None:
    path = tmp_path / "file"
    with replace_on_success(path) as file:
        file.write(b"whole")
    with pytest.raises(KeyboardInterrupt), replace_on_success(path) as file:
        file.write(b"half")
        raise KeyboardInterrupt
    assert (list(tmp_path.iterdir()), path.read_bytes(), path.stat().st_mode & 0o777) == ([path], b"whole", 0o600)
