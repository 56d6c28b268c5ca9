"""The calls of the client. They are written once, as coroutines; `_blocking.py` runs them without an event loop."""

import base64
import copy
import json
import os
import re
from collections.abc import Awaitable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from time import monotonic
from typing import Any, Self

from google.protobuf.message import Message

from ._batches import BATCH_BYTES_MAX, Context, Item, SignItem, split_batch
from ._cluster import CallOptions, Cluster
from ._config import DEADLINE_SECONDS_MAX, Config, StrPath
from ._errors import BrokenError, Error, RefusedError, from_item_error
from ._methods import find_method
from ._streams import (
    HEADER_BYTES,
    ChunkCipher,
    Destination,
    Source,
    read_header_or_message,
    replace_on_success,
    write_all,
)
from ._transport import AsyncioTransport, Transport
from .v1 import crypto_pb2 as crypto
from .v1 import keys_pb2 as keys

# With less time left, a further call might end with the deadline instead of the node's reason.
_ROTATION_SECONDS_LEFT_MIN = 1.5
_ROTATION_PAUSE_SECONDS = 0.25


@dataclass(frozen=True)
class DataKey:
    """A key to encrypt with outside of the cluster. Keep `ciphertext` beside the data: `decrypt` opens it."""

    plaintext: bytes = field(repr=False)
    ciphertext: bytes
    version: int


class AsyncClient:
    """A client for asyncio. Each event loop gets its own connections. Close it with `async with` or `close`.

    A key's `name` is `tenants/TENANT/keys/KEY`, or only `KEY` for the configured tenant. A `context` is authenticated
    but not stored: decryption needs the same pairs. `version` 0 means the primary version.
    """

    _transport: Transport = AsyncioTransport()

    def __init__(self, config: Config | None = None) -> None:
        """Reads the files, but does not connect yet. Without `config` it uses the `CLAVIGER_*` variables."""
        config = config or Config.from_env()
        self._parent = "tenants/" + config.tenant.removeprefix("tenants/")
        self._cluster = Cluster(config, self._transport)
        self._options = CallOptions()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Requests that a node already has may still end."""
        await self._cluster.close()

    def with_options(self, *, timeout: float | None = None, request_id: str | None = None) -> Self:
        """A cheap view of this client, with the same connections. Closing either one closes both.

        `timeout`, in seconds, replaces the configured deadline for each call. `request_id` is sent as `x-request-id`
        and appears in the audit log. Unlike the `request_id` of `create_key`, it does not make a change happen once.
        """
        view = copy.copy(self)
        if timeout is not None:
            if not timeout <= DEADLINE_SECONDS_MAX:  # also refuses NaN
                raise RefusedError(f"timeout must be in seconds, up to {DEADLINE_SECONDS_MAX}", "bad_request")
            view._options = replace(view._options, timeout=timeout)
        if request_id is not None:
            # A node leaves any other id out of its audit log.
            if not (isinstance(request_id, str) and re.fullmatch("[ -~]{0,64}", request_id)):
                raise RefusedError("request_id must be a str of up to 64 printable ASCII characters", "bad_request")
            view._options = replace(view._options, request_id=request_id.strip())
        return view

    @property
    def revision(self) -> int:
        """The newest revision in any answer to this client."""
        return self._cluster.revision

    def at_least(self, revision: int) -> None:
        """From now on every answer reflects at least `revision`, which another program has seen."""
        if not 0 <= revision < 1 << 64:
            raise RefusedError("a revision is an unsigned number of 64 bits", "bad_request")
        self._cluster.require(revision)

    async def call[Response: Message](self, request: Message, response_type: type[Response]) -> Response:
        """Makes any unary call of `claviger.v1`. The RPC's `option (retry)` decides whether it is repeated."""
        if (expected := find_method(request.DESCRIPTOR).response_name) != response_type.DESCRIPTOR.full_name:
            raise TypeError(f"the response to this request is {expected}")
        return await self._call(copy.deepcopy(request), response_type)

    async def encrypt(self, name: str, plaintext: bytes, context: Context = None) -> crypto.EncryptResponse:
        """Encrypts up to 64 KiB under the key's primary version."""
        request = crypto.EncryptRequest(name=self._full_name(name), plaintext=_bytes(plaintext))
        return await self._call(_with_context(request, context), crypto.EncryptResponse)

    async def decrypt(self, name: str, ciphertext: bytes, context: Context = None, *, version: int = 0) -> bytes:
        """Returns the plaintext. Only RSA and Transit keys need `version`: their ciphertexts do not name it."""
        request = crypto.DecryptRequest(name=self._full_name(name), ciphertext=_bytes(ciphertext), version=version)
        return (await self._call(_with_context(request, context), crypto.DecryptResponse)).plaintext

    async def re_encrypt(
        self,
        name: str,
        ciphertext: bytes,
        context: Context = None,
        *,
        destination: str | None = None,
        new_context: Context = None,
    ) -> crypto.ReEncryptResponse:
        """Encrypts again, under the primary version of this key or `destination`. The plaintext stays in the node."""
        request = self._re_encrypt_request(Item(name, ciphertext, context, destination, new_context))
        return await self._call(request, crypto.ReEncryptResponse)

    async def encrypt_batch(self, items: Iterable[Item]) -> list[crypto.EncryptResponse | Error]:
        """Encrypts any number of items, up to 100 per request. A failed item has its error in its place in the list."""
        requests = [
            _with_context(
                crypto.EncryptRequest(name=self._full_name(item.name), plaintext=_bytes(item.data)), item.context
            )
            for item in map(_without_destination, items)
        ]
        return await self._call_batch(requests, crypto.BatchEncryptRequest, crypto.BatchEncryptResponse)

    async def decrypt_batch(self, items: Iterable[Item]) -> list[bytes | Error]:
        """Decrypts as `encrypt_batch` encrypts."""
        requests = [
            _with_context(
                crypto.DecryptRequest(name=self._full_name(item.name), ciphertext=_bytes(item.data)), item.context
            )
            for item in map(_without_destination, items)
        ]
        results = await self._call_batch(requests, crypto.BatchDecryptRequest, crypto.BatchDecryptResponse)
        return [result if isinstance(result, Error) else result.plaintext for result in results]

    async def re_encrypt_batch(self, items: Iterable[Item]) -> list[crypto.ReEncryptResponse | Error]:
        """Re-encrypts as `encrypt_batch` encrypts."""
        requests = [self._re_encrypt_request(item) for item in items]
        return await self._call_batch(requests, crypto.BatchReEncryptRequest, crypto.BatchReEncryptResponse)

    async def generate_data_key(self, name: str, context: Context = None, *, length: int = 32) -> DataKey:
        """Makes a data key of 16 to 1,024 bytes."""
        request = crypto.GenerateDataKeyRequest(name=self._full_name(name), length_bytes=length)
        response = await self._call(_with_context(request, context), crypto.GenerateDataKeyResponse)
        return DataKey(response.plaintext, response.ciphertext, response.version)

    async def random_bytes(self, length: int) -> bytes:
        """1 to 1,024 random bytes of a node."""
        request = crypto.GenerateRandomBytesRequest(length_bytes=length)
        return (await self._call(request, crypto.GenerateRandomBytesResponse)).data

    async def sign(
        self, name: str, data: bytes, *, version: int = 0, prehashed: bool = False, jws: bool = False
    ) -> crypto.SignResponse:
        """Signs up to 64 KiB, or computes their HMAC. Keep the answer's version beside the signature.

        With `prehashed`, `data` is the digest, for ECDSA and RSA. With `jws`, an ECDSA signature is r and s, not DER.
        """
        fields: dict[str, Any] = {"name": self._full_name(name), "digest" if prehashed else "data": _bytes(data)}
        if not (version or jws):  # clusters below feature level 7 have only this call
            return await self._call(crypto.SignRequest(**fields), crypto.SignResponse)
        form = crypto.SIGNATURE_FORMAT_JWS if jws else crypto.SIGNATURE_FORMAT_DER
        return await self._call(crypto.SignVersionRequest(version=version, format=form, **fields), crypto.SignResponse)

    async def sign_batch(self, items: Iterable[SignItem]) -> list[crypto.SignResponse | Error]:
        """Computes the HMAC or the signature of any number of items. A failed item has its error in its place.

        An item fails if its key is in an HSM. The cluster needs feature level 10.
        """
        requests = [
            crypto.SignVersionRequest(name=self._full_name(item.key), data=_bytes(item.data), version=item.version)
            for item in items
        ]
        return await self._call_batch(requests, crypto.BatchSignRequest, crypto.BatchSignResponse)

    async def sign_jwt(
        self, name: str, claims: Mapping[str, object], *, headers: Mapping[str, object] | None = None
    ) -> str:
        """A JWT with exactly these claims, signed by an asymmetric key. Its `kid` is one of `public_key_set`.

        `headers` adds to the JWT's header, such as `{"typ": "at+jwt"}`. The value None leaves a field out.
        """
        headers = headers or {}
        if reserved := sorted(headers.keys() & {"alg", "kid", "b64"}):
            raise RefusedError(f"the JWT header {reserved[0]!r} cannot be set: remove it from headers", "bad_request")

        request = keys.GetPublicKeySetRequest(name=self._full_name(name))
        timed = self._start_timeout()
        key_set = await timed._call(request, keys.GetPublicKeySetResponse)
        kid = f"{request.name}/versions/{key_set.primary_version}"
        algorithm = _jws_algorithm(next((key for key in json.loads(key_set.jwks)["keys"] if key["kid"] == kid), {}))
        if algorithm is None:
            raise RefusedError(f"{kid} is not an enabled version of a key that signs JWTs", "bad_request")

        header = {"alg": algorithm, "kid": kid, "typ": "JWT", **headers}
        parts = [{label: value for label, value in header.items() if value is not None}, dict(claims)]
        data = ".".join(_base64url(json.dumps(part, separators=(",", ":"), allow_nan=False).encode()) for part in parts)

        signed = await timed.sign(name, data.encode(), version=key_set.primary_version, jws=True)
        return f"{data}.{_base64url(signed.signature)}"

    async def verify(
        self, name: str, data: bytes, signature: bytes, *, version: int = 0, prehashed: bool = False
    ) -> None:
        """Raises `RefusedError` with the reason `bad_signature` unless `version` has made the signature or HMAC."""
        fields: dict[str, Any] = {"name": self._full_name(name), "digest" if prehashed else "data": _bytes(data)}
        request = crypto.VerifyRequest(signature=_bytes(signature), version=version, **fields)
        await self._call(request, crypto.VerifyResponse)

    async def public_key(self, name: str, *, version: int = 0) -> keys.GetPublicKeyResponse:
        """The public key of a version, in the field `pem`."""
        request = keys.GetPublicKeyRequest(name=self._full_name(name), version=version)
        return await self._call(request, keys.GetPublicKeyResponse)

    async def public_key_set(self, name: str) -> str:
        """The public keys of the newest 16 versions that verify, as a JWK Set in JSON."""
        request = keys.GetPublicKeySetRequest(name=self._full_name(name))
        return (await self._call(request, keys.GetPublicKeySetResponse)).jwks

    async def create_key(
        self,
        name: str,
        algorithm: str = "AES_256_GCM",
        *,
        labels: Mapping[str, str] | None = None,
        rotation_period: timedelta | None = None,
        deletion_protected: bool = False,
        request_id: bytes = b"",
    ) -> keys.Key:
        """Creates a key, such as `ec_sign_p256_sha256`. With your own `request_id` of 16 bytes you can repeat this."""
        algorithms = [known.removeprefix("ALGORITHM_") for known in keys.Algorithm.keys()]
        if (algorithm := algorithm.upper().removeprefix("ALGORITHM_")) not in algorithms:
            raise RefusedError(f"{algorithm!r} is none of the algorithms {', '.join(algorithms[1:])}", "bad_request")

        request = keys.CreateKeyRequest(
            name=self._full_name(name),
            algorithm=f"ALGORITHM_{algorithm}",
            labels=labels,
            deletion_protected=deletion_protected,
            request_id=request_id,
        )
        if rotation_period is not None:
            request.rotation_period.FromTimedelta(rotation_period)

        return (await self._call(request, keys.CreateKeyResponse)).key

    async def get_key(self, name: str) -> keys.Key:
        """One key, without its material."""
        return (await self._call(keys.GetKeyRequest(name=self._full_name(name)), keys.GetKeyResponse)).key

    async def list_keys(self, tenant: str | None = None) -> list[keys.Key]:
        """All keys of a tenant that the caller may see. The configured deadline applies to each page."""
        parent = "tenants/" + tenant.removeprefix("tenants/") if tenant else self._parent
        request = keys.ListKeysRequest(parent=parent, page_size=256)
        found: list[keys.Key] = []
        timed = self._start_timeout()
        while True:
            page = await timed._call(request, keys.ListKeysResponse)
            found.extend(page.keys)
            if not page.next_page_token:
                return found
            request.page_token = page.next_page_token

    async def rotate_key(self, name: str, *, request_id: bytes = b"") -> keys.Key:
        """Adds a version, which encrypts or signs from now on. Older versions still decrypt and verify.

        Under the rule `rotate_after_backup`, the call waits for a copy of the new version. If none comes within the
        deadline, it is refused with `rotation_waiting`. Repeating it then adds no further version.
        """
        request = keys.RotateKeyRequest(name=self._full_name(name), request_id=request_id or os.urandom(16))
        timeout = self._cluster.deadline if self._options.timeout is None else self._options.timeout
        timed = self.with_options(timeout=timeout)._start_timeout()
        repeat_until = monotonic() + timeout - _ROTATION_SECONDS_LEFT_MIN

        # One node gets only a part of the deadline, and a backup may take longer.
        while True:
            try:
                return (await timed._call(request, keys.RotateKeyResponse)).key
            except RefusedError as error:
                if error.reason != "rotation_waiting" or monotonic() >= repeat_until:
                    raise
            await self._transport.wait([], _ROTATION_PAUSE_SECONDS)

    async def destroy_key(self, name: str) -> keys.Key:
        """Schedules all versions for destruction. They stop working immediately.

        An administrator can restore them until the key's waiting period ends, which is 30 days by default.
        A second call is refused with `destroy_scheduled`.
        """
        request = keys.DestroyKeyVersionRequest(name=self._full_name(name), all_versions=True)
        return (await self._call(request, keys.DestroyKeyVersionResponse)).key

    async def encrypt_stream(self, name: str, source: Source, destination: Destination, context: Context = None) -> int:
        """Encrypts a blocking binary file of any size in this process, and returns the key's version."""
        key: crypto.GenerateFileKeyResponse | crypto.GenerateMessageKeyResponse
        try:
            request = crypto.GenerateFileKeyRequest(name=self._full_name(name))
            key = await self._call(_with_context(request, context), crypto.GenerateFileKeyResponse)
        except RefusedError as error:
            if error.reason != "unimplemented":
                raise
            older = crypto.GenerateMessageKeyRequest(name=self._full_name(name))  # for nodes of 0.2.0
            key = await self._call(_with_context(older, context), crypto.GenerateMessageKeyResponse)

        cipher = ChunkCipher(key.header, key.message_key, key.associated_data, encrypts=True)
        await self._copy(cipher, source, destination)
        return key.version

    async def decrypt_stream(self, name: str, source: Source, destination: Destination, context: Context = None) -> int:
        """Decrypts the output of `encrypt_stream` or `encrypt`, and returns the key's version.

        Everything that it writes is authentic, but only its return shows that nothing is missing at the end. Do not
        use the output before that.
        """
        header = await self._transport.run(lambda: read_header_or_message(source))
        if len(header) > HEADER_BYTES:  # `claviger encrypt` writes a message for a file of up to 64 KiB
            message = crypto.DecryptRequest(name=self._full_name(name), ciphertext=header)
            opened = await self._call(_with_context(message, context), crypto.DecryptResponse)
            await self._transport.run(lambda: write_all(destination, opened.plaintext, flush=True))
            return opened.version
        request = crypto.OpenMessageKeyRequest(name=self._full_name(name), header=header)
        key = await self._call(_with_context(request, context), crypto.OpenMessageKeyResponse)
        await self._copy(ChunkCipher(header, key.message_key, key.associated_data, encrypts=False), source, destination)
        return key.version

    async def encrypt_file(self, name: str, source: StrPath, destination: StrPath, context: Context = None) -> int:
        """As `encrypt_stream`, for paths. `destination` is created or replaced only if all went well."""
        with open(source, "rb") as reader, replace_on_success(destination) as writer:
            version = await self.encrypt_stream(name, reader, writer, context)
            await self._transport.run(lambda: os.fsync(writer))
        return version

    async def decrypt_file(self, name: str, source: StrPath, destination: StrPath, context: Context = None) -> int:
        """As `decrypt_stream`, for paths. `destination` is created or replaced only if the whole file is authentic."""
        with open(source, "rb") as reader, replace_on_success(destination) as writer:
            version = await self.decrypt_stream(name, reader, writer, context)
            await self._transport.run(lambda: os.fsync(writer))
        return version

    async def _copy(self, cipher: ChunkCipher, source: Source, destination: Destination) -> None:
        # In steps, so that a cancelled task stops soon.
        while await self._transport.run(lambda: cipher.copy_some(source, destination)):
            pass

    def _start_timeout(self) -> AsyncClient:
        """A view for a method with several requests, which all count against one `timeout`."""
        view = copy.copy(self)
        view._options = replace(self._options, began=monotonic())
        return view

    def _call[Response: Message](self, request: Message, response_type: type[Response]) -> Awaitable[Response]:
        return self._cluster.call(request, response_type, self._options)

    async def _call_batch(self, items: Iterable[Message], request_type: Any, response_type: Any) -> list[Any]:
        results: list[Any] = []
        timed = self._start_timeout()
        for part, part_bytes in split_batch(items):
            if part_bytes > BATCH_BYTES_MAX:
                results.append(RefusedError("an item holds up to 64 KiB of data: for a file, use a stream", "too_long"))
            else:
                results += await timed._call_part(request_type(requests=part), response_type)
        return results

    async def _call_part(self, request: Any, response_type: Any) -> list[Any]:
        results = (await self._call(request, response_type)).results
        if len(results) != len(request.requests) or not all(result.WhichOneof("outcome") for result in results):
            raise BrokenError("this release of the client cannot read the node's answer", "broken")
        return [from_item_error(result.error) if result.HasField("error") else result.response for result in results]

    def _full_name(self, name: str) -> str:
        return name if "/" in name else f"{self._parent}/keys/{name}"

    def _re_encrypt_request(self, item: Item) -> crypto.ReEncryptRequest:
        request = crypto.ReEncryptRequest(name=self._full_name(item.name), ciphertext=_bytes(item.data))
        if item.destination is not None:
            request.destination = self._full_name(item.destination)
        if item.new_context is not None:
            request.new_context.SetInParent()  # an empty context differs from an absent one
            for name, value in item.new_context.items():
                request.new_context.pairs.add(name=name, value=_text(name, value))
        return _with_context(request, item.context)


def _with_context[Response: Message](request: Response, context: Context) -> Response:
    if context:
        for name, value in context.items():
            request.context.add(name=name, value=_text(name, value))  # type: ignore[attr-defined]
    return request


def _text(name: str, value: object) -> str:
    """protobuf would take None for an empty string, and so bind a ciphertext to no row at all."""
    if not isinstance(value, str):
        raise TypeError(f"the context's value for {name!r} must be a str, not {type(value).__name__}")
    return value


def _bytes(data: object) -> bytes:
    """protobuf would take None for no bytes, and so encrypt or sign a NULL. It refuses psycopg2's memoryviews."""
    if not isinstance(data, bytes | bytearray | memoryview):
        raise TypeError(f"expected bytes, not {type(data).__name__}")
    return bytes(data)


def _without_destination(item: Item) -> Item:
    if item.destination is not None or item.new_context is not None:
        raise RefusedError("only re_encrypt_batch takes destination and new_context", "bad_request")
    return item


def _jws_algorithm(jwk: Mapping[str, str]) -> str | None:
    """An RSA key with several schemes has no `alg`. Its default is PSS with SHA-256."""
    return jwk.get("alg", "PS256" if (jwk.get("kty"), jwk.get("use")) == ("RSA", "sig") else None)


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
