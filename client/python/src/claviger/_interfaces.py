"""Types for a service's own annotations, so that its tests can pass a mock or a stub instead of a client."""

from collections.abc import Iterable, Mapping
from typing import Protocol

from ._batches import Context, Item, SignItem
from ._client import DataKey
from ._errors import Error
from .v1 import crypto_pb2 as crypto


class Crypto(Protocol):
    """The calls of `Client` that use keys."""

    def with_options(self, *, timeout: float | None = None, request_id: str | None = None) -> Crypto: ...

    def encrypt(self, name: str, plaintext: bytes, context: Context = None) -> crypto.EncryptResponse: ...

    def decrypt(self, name: str, ciphertext: bytes, context: Context = None, *, version: int = 0) -> bytes: ...

    def re_encrypt(
        self,
        name: str,
        ciphertext: bytes,
        context: Context = None,
        *,
        destination: str | None = None,
        new_context: Context = None,
    ) -> crypto.ReEncryptResponse: ...

    def encrypt_batch(self, items: Iterable[Item]) -> list[crypto.EncryptResponse | Error]: ...

    def decrypt_batch(self, items: Iterable[Item]) -> list[bytes | Error]: ...

    def re_encrypt_batch(self, items: Iterable[Item]) -> list[crypto.ReEncryptResponse | Error]: ...

    def generate_data_key(self, name: str, context: Context = None, *, length: int = 32) -> DataKey: ...

    def sign(
        self, name: str, data: bytes, *, version: int = 0, prehashed: bool = False, jws: bool = False
    ) -> crypto.SignResponse: ...

    def sign_batch(self, items: Iterable[SignItem]) -> list[crypto.SignResponse | Error]: ...

    def sign_jwt(
        self, name: str, claims: Mapping[str, object], *, headers: Mapping[str, object] | None = None
    ) -> str: ...

    def verify(
        self, name: str, data: bytes, signature: bytes, *, version: int = 0, prehashed: bool = False
    ) -> None: ...

    def public_key_set(self, name: str) -> str: ...


class AsyncCrypto(Protocol):
    """The calls of `AsyncClient` that use keys."""

    def with_options(self, *, timeout: float | None = None, request_id: str | None = None) -> AsyncCrypto: ...

    async def encrypt(self, name: str, plaintext: bytes, context: Context = None) -> crypto.EncryptResponse: ...

    async def decrypt(self, name: str, ciphertext: bytes, context: Context = None, *, version: int = 0) -> bytes: ...

    async def re_encrypt(
        self,
        name: str,
        ciphertext: bytes,
        context: Context = None,
        *,
        destination: str | None = None,
        new_context: Context = None,
    ) -> crypto.ReEncryptResponse: ...

    async def encrypt_batch(self, items: Iterable[Item]) -> list[crypto.EncryptResponse | Error]: ...

    async def decrypt_batch(self, items: Iterable[Item]) -> list[bytes | Error]: ...

    async def re_encrypt_batch(self, items: Iterable[Item]) -> list[crypto.ReEncryptResponse | Error]: ...

    async def generate_data_key(self, name: str, context: Context = None, *, length: int = 32) -> DataKey: ...

    async def sign(
        self, name: str, data: bytes, *, version: int = 0, prehashed: bool = False, jws: bool = False
    ) -> crypto.SignResponse: ...

    async def sign_batch(self, items: Iterable[SignItem]) -> list[crypto.SignResponse | Error]: ...

    async def sign_jwt(
        self, name: str, claims: Mapping[str, object], *, headers: Mapping[str, object] | None = None
    ) -> str: ...

    async def verify(
        self, name: str, data: bytes, signature: bytes, *, version: int = 0, prehashed: bool = False
    ) -> None: ...

    async def public_key_set(self, name: str) -> str: ...
