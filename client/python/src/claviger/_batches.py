"""The items of a batch, and how they are split into requests that a node accepts."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from google.protobuf.message import Message

BATCH_ITEMS_MAX = 100
BATCH_BYTES_MAX = 3 << 20

Context = Mapping[str, str] | None


@dataclass(frozen=True, init=False)
class Item:
    """One plaintext or ciphertext of a batch. Pass the key's name as `key` or as `name`.

    Only `re_encrypt_batch` takes `destination` and `new_context`.
    """

    name: str
    data: bytes = field(repr=False)
    context: Context = None
    destination: str | None = None
    new_context: Context = None

    def __init__(
        self,
        name: str | None = None,
        data: bytes | None = None,
        context: Context = None,
        destination: str | None = None,
        new_context: Context = None,
        *,
        key: str | None = None,
    ) -> None:
        if (name is None) == (key is None) or data is None:
            raise TypeError("an Item needs `data`, and either `key` or `name`")
        name = key if name is None else name
        vars(self).update(name=name, data=data, context=context, destination=destination, new_context=new_context)

    @property
    def key(self) -> str:
        return self.name


@dataclass(frozen=True)
class SignItem:
    """One message of `sign_batch`. `version` 0 means the primary version."""

    key: str
    data: bytes = field(repr=False)
    version: int = 0


def split_batch(items: Iterable[Message]) -> Iterator[tuple[list[Message], int]]:
    """Yields each part with its size in bytes. An item above the limit is a part of its own.

    Names and contexts count too, so that a part also fits into one gRPC message.
    """
    part: list[Message] = []
    part_bytes = 0

    for item in items:
        item_bytes = item.ByteSize()
        if part and (len(part) == BATCH_ITEMS_MAX or part_bytes + item_bytes > BATCH_BYTES_MAX):
            yield part, part_bytes
            part = []
            part_bytes = 0
        part.append(item)
        part_bytes += item_bytes

    if part:
        yield part, part_bytes
