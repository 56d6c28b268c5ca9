"""The client of Claviger, a replicated key store. Begin with `Client`, or with `AsyncClient` under asyncio."""

from . import _fork  # noqa: F401 (must come before any import of grpc)
from ._batches import Item, SignItem
from ._blocking import Client
from ._client import AsyncClient, DataKey
from ._config import Config
from ._errors import BrokenError, ConfigError, DeniedError, Error, RefusedError, UnavailableError
from ._interfaces import AsyncCrypto, Crypto

__all__ = [
    "AsyncClient",
    "AsyncCrypto",
    "BrokenError",
    "Client",
    "Config",
    "ConfigError",
    "Crypto",
    "DataKey",
    "DeniedError",
    "Error",
    "Item",
    "RefusedError",
    "SignItem",
    "UnavailableError",
]
