from claviger.v1 import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor
SALT_LENGTH_DIGEST: SaltLength
SALT_LENGTH_MAX: SaltLength
SALT_LENGTH_UNSPECIFIED: SaltLength
SIGNATURE_FORMAT_DER: SignatureFormat
SIGNATURE_FORMAT_JWS: SignatureFormat
SIGNATURE_FORMAT_UNSPECIFIED: SignatureFormat
SIGNATURE_HASH_SHA256: SignatureHash
SIGNATURE_HASH_SHA384: SignatureHash
SIGNATURE_HASH_SHA512: SignatureHash
SIGNATURE_HASH_UNSPECIFIED: SignatureHash
SIGNATURE_PADDING_PKCS1: SignaturePadding
SIGNATURE_PADDING_PSS: SignaturePadding
SIGNATURE_PADDING_UNSPECIFIED: SignaturePadding

class BatchDecryptRequest(_message.Message):
    __slots__ = ["read", "requests"]
    READ_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    requests: _containers.RepeatedCompositeFieldContainer[DecryptRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[DecryptRequest, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class BatchDecryptResponse(_message.Message):
    __slots__ = ["results", "revision"]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[BatchDecryptResult]
    revision: int
    def __init__(self, results: _Optional[_Iterable[_Union[BatchDecryptResult, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class BatchDecryptResult(_message.Message):
    __slots__ = ["error", "response"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    error: _common_pb2.ItemError
    response: DecryptResponse
    def __init__(self, response: _Optional[_Union[DecryptResponse, _Mapping]] = ..., error: _Optional[_Union[_common_pb2.ItemError, _Mapping]] = ...) -> None: ...

class BatchEncryptRequest(_message.Message):
    __slots__ = ["read", "requests"]
    READ_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    requests: _containers.RepeatedCompositeFieldContainer[EncryptRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[EncryptRequest, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class BatchEncryptResponse(_message.Message):
    __slots__ = ["results", "revision"]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[BatchEncryptResult]
    revision: int
    def __init__(self, results: _Optional[_Iterable[_Union[BatchEncryptResult, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class BatchEncryptResult(_message.Message):
    __slots__ = ["error", "response"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    error: _common_pb2.ItemError
    response: EncryptResponse
    def __init__(self, response: _Optional[_Union[EncryptResponse, _Mapping]] = ..., error: _Optional[_Union[_common_pb2.ItemError, _Mapping]] = ...) -> None: ...

class BatchReEncryptRequest(_message.Message):
    __slots__ = ["read", "requests"]
    READ_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    requests: _containers.RepeatedCompositeFieldContainer[ReEncryptRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[ReEncryptRequest, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class BatchReEncryptResponse(_message.Message):
    __slots__ = ["results", "revision"]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[BatchReEncryptResult]
    revision: int
    def __init__(self, results: _Optional[_Iterable[_Union[BatchReEncryptResult, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class BatchReEncryptResult(_message.Message):
    __slots__ = ["error", "response"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    error: _common_pb2.ItemError
    response: ReEncryptResponse
    def __init__(self, response: _Optional[_Union[ReEncryptResponse, _Mapping]] = ..., error: _Optional[_Union[_common_pb2.ItemError, _Mapping]] = ...) -> None: ...

class BatchSignRequest(_message.Message):
    __slots__ = ["read", "requests"]
    READ_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    requests: _containers.RepeatedCompositeFieldContainer[SignVersionRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[SignVersionRequest, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class BatchSignResponse(_message.Message):
    __slots__ = ["results", "revision"]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[BatchSignResult]
    revision: int
    def __init__(self, results: _Optional[_Iterable[_Union[BatchSignResult, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class BatchSignResult(_message.Message):
    __slots__ = ["error", "response"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    error: _common_pb2.ItemError
    response: SignResponse
    def __init__(self, response: _Optional[_Union[SignResponse, _Mapping]] = ..., error: _Optional[_Union[_common_pb2.ItemError, _Mapping]] = ...) -> None: ...

class DecapsulateRequest(_message.Message):
    __slots__ = ["ciphertext", "name", "read", "version"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    name: str
    read: _common_pb2.ReadOptions
    version: int
    def __init__(self, name: _Optional[str] = ..., ciphertext: _Optional[bytes] = ..., version: _Optional[int] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class DecapsulateResponse(_message.Message):
    __slots__ = ["revision", "shared_secret", "version"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARED_SECRET_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    shared_secret: bytes
    version: int
    def __init__(self, shared_secret: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class DecryptRequest(_message.Message):
    __slots__ = ["ciphertext", "context", "name", "read", "version"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    name: str
    read: _common_pb2.ReadOptions
    version: int
    def __init__(self, name: _Optional[str] = ..., ciphertext: _Optional[bytes] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ..., version: _Optional[int] = ...) -> None: ...

class DecryptResponse(_message.Message):
    __slots__ = ["plaintext", "revision", "version"]
    PLAINTEXT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    plaintext: bytes
    revision: int
    version: int
    def __init__(self, plaintext: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class DecryptStreamRequest(_message.Message):
    __slots__ = ["ciphertext", "start"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    start: DecryptStreamStart
    def __init__(self, start: _Optional[_Union[DecryptStreamStart, _Mapping]] = ..., ciphertext: _Optional[bytes] = ...) -> None: ...

class DecryptStreamResponse(_message.Message):
    __slots__ = ["plaintext", "started"]
    PLAINTEXT_FIELD_NUMBER: _ClassVar[int]
    STARTED_FIELD_NUMBER: _ClassVar[int]
    plaintext: bytes
    started: DecryptStreamStarted
    def __init__(self, started: _Optional[_Union[DecryptStreamStarted, _Mapping]] = ..., plaintext: _Optional[bytes] = ...) -> None: ...

class DecryptStreamStart(_message.Message):
    __slots__ = ["context", "header", "min_revision", "name"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MIN_REVISION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    header: bytes
    min_revision: int
    name: str
    def __init__(self, name: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., header: _Optional[bytes] = ..., min_revision: _Optional[int] = ...) -> None: ...

class DecryptStreamStarted(_message.Message):
    __slots__ = ["revision", "version"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    version: int
    def __init__(self, version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class EncryptRequest(_message.Message):
    __slots__ = ["context", "name", "plaintext", "read"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLAINTEXT_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    name: str
    plaintext: bytes
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., plaintext: _Optional[bytes] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class EncryptResponse(_message.Message):
    __slots__ = ["ciphertext", "revision", "version"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    revision: int
    version: int
    def __init__(self, ciphertext: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class EncryptStreamRequest(_message.Message):
    __slots__ = ["plaintext", "start"]
    PLAINTEXT_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    plaintext: bytes
    start: EncryptStreamStart
    def __init__(self, start: _Optional[_Union[EncryptStreamStart, _Mapping]] = ..., plaintext: _Optional[bytes] = ...) -> None: ...

class EncryptStreamResponse(_message.Message):
    __slots__ = ["ciphertext", "started"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    STARTED_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    started: EncryptStreamStarted
    def __init__(self, started: _Optional[_Union[EncryptStreamStarted, _Mapping]] = ..., ciphertext: _Optional[bytes] = ...) -> None: ...

class EncryptStreamStart(_message.Message):
    __slots__ = ["context", "min_revision", "name"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    MIN_REVISION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    min_revision: int
    name: str
    def __init__(self, name: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., min_revision: _Optional[int] = ...) -> None: ...

class EncryptStreamStarted(_message.Message):
    __slots__ = ["header", "revision", "version"]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    header: bytes
    revision: int
    version: int
    def __init__(self, header: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class GenerateDataKeyRequest(_message.Message):
    __slots__ = ["context", "length_bytes", "name", "read", "without_plaintext"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    LENGTH_BYTES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_PLAINTEXT_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    length_bytes: int
    name: str
    read: _common_pb2.ReadOptions
    without_plaintext: bool
    def __init__(self, name: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., length_bytes: _Optional[int] = ..., without_plaintext: bool = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GenerateDataKeyResponse(_message.Message):
    __slots__ = ["ciphertext", "plaintext", "revision", "version"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    PLAINTEXT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    plaintext: bytes
    revision: int
    version: int
    def __init__(self, plaintext: _Optional[bytes] = ..., ciphertext: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class GenerateFileKeyRequest(_message.Message):
    __slots__ = ["context", "name", "read"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GenerateFileKeyResponse(_message.Message):
    __slots__ = ["associated_data", "header", "message_key", "revision", "version"]
    ASSOCIATED_DATA_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    associated_data: bytes
    header: bytes
    message_key: bytes
    revision: int
    version: int
    def __init__(self, header: _Optional[bytes] = ..., message_key: _Optional[bytes] = ..., associated_data: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class GenerateMessageKeyRequest(_message.Message):
    __slots__ = ["context", "name", "read"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GenerateMessageKeyResponse(_message.Message):
    __slots__ = ["associated_data", "header", "message_key", "revision", "version"]
    ASSOCIATED_DATA_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    associated_data: bytes
    header: bytes
    message_key: bytes
    revision: int
    version: int
    def __init__(self, header: _Optional[bytes] = ..., message_key: _Optional[bytes] = ..., associated_data: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class GenerateRandomBytesRequest(_message.Message):
    __slots__ = ["length_bytes"]
    LENGTH_BYTES_FIELD_NUMBER: _ClassVar[int]
    length_bytes: int
    def __init__(self, length_bytes: _Optional[int] = ...) -> None: ...

class GenerateRandomBytesResponse(_message.Message):
    __slots__ = ["data"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    def __init__(self, data: _Optional[bytes] = ...) -> None: ...

class OpenMessageKeyRequest(_message.Message):
    __slots__ = ["context", "header", "name", "read"]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    header: bytes
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., header: _Optional[bytes] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class OpenMessageKeyResponse(_message.Message):
    __slots__ = ["associated_data", "message_key", "revision", "version"]
    ASSOCIATED_DATA_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    associated_data: bytes
    message_key: bytes
    revision: int
    version: int
    def __init__(self, message_key: _Optional[bytes] = ..., associated_data: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class PipelineRequest(_message.Message):
    __slots__ = ["decrypt", "encrypt", "id", "re_encrypt"]
    DECRYPT_FIELD_NUMBER: _ClassVar[int]
    ENCRYPT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    RE_ENCRYPT_FIELD_NUMBER: _ClassVar[int]
    decrypt: DecryptRequest
    encrypt: EncryptRequest
    id: int
    re_encrypt: ReEncryptRequest
    def __init__(self, id: _Optional[int] = ..., encrypt: _Optional[_Union[EncryptRequest, _Mapping]] = ..., decrypt: _Optional[_Union[DecryptRequest, _Mapping]] = ..., re_encrypt: _Optional[_Union[ReEncryptRequest, _Mapping]] = ...) -> None: ...

class PipelineResponse(_message.Message):
    __slots__ = ["cut_off", "decrypt", "encrypt", "error", "id", "re_encrypt"]
    CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    DECRYPT_FIELD_NUMBER: _ClassVar[int]
    ENCRYPT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    RE_ENCRYPT_FIELD_NUMBER: _ClassVar[int]
    cut_off: bool
    decrypt: DecryptResponse
    encrypt: EncryptResponse
    error: _common_pb2.ItemError
    id: int
    re_encrypt: ReEncryptResponse
    def __init__(self, id: _Optional[int] = ..., encrypt: _Optional[_Union[EncryptResponse, _Mapping]] = ..., decrypt: _Optional[_Union[DecryptResponse, _Mapping]] = ..., re_encrypt: _Optional[_Union[ReEncryptResponse, _Mapping]] = ..., error: _Optional[_Union[_common_pb2.ItemError, _Mapping]] = ..., cut_off: bool = ...) -> None: ...

class ReEncryptRequest(_message.Message):
    __slots__ = ["ciphertext", "context", "destination", "name", "new_context", "read", "source_version"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NEW_CONTEXT_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    SOURCE_VERSION_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    destination: str
    name: str
    new_context: _common_pb2.EncryptionContext
    read: _common_pb2.ReadOptions
    source_version: int
    def __init__(self, name: _Optional[str] = ..., ciphertext: _Optional[bytes] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., destination: _Optional[str] = ..., new_context: _Optional[_Union[_common_pb2.EncryptionContext, _Mapping]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ..., source_version: _Optional[int] = ...) -> None: ...

class ReEncryptResponse(_message.Message):
    __slots__ = ["ciphertext", "revision", "source_version", "version"]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SOURCE_VERSION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    revision: int
    source_version: int
    version: int
    def __init__(self, ciphertext: _Optional[bytes] = ..., version: _Optional[int] = ..., source_version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class SignRequest(_message.Message):
    __slots__ = ["data", "digest", "name", "read"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    digest: bytes
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., data: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class SignResponse(_message.Message):
    __slots__ = ["revision", "signature", "version"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    signature: bytes
    version: int
    def __init__(self, signature: _Optional[bytes] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class SignVersionRequest(_message.Message):
    __slots__ = ["data", "digest", "format", "name", "read", "version"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    digest: bytes
    format: SignatureFormat
    name: str
    read: _common_pb2.ReadOptions
    version: int
    def __init__(self, name: _Optional[str] = ..., data: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., version: _Optional[int] = ..., format: _Optional[_Union[SignatureFormat, str]] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class SignWithOptionsRequest(_message.Message):
    __slots__ = ["request", "scheme"]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    SCHEME_FIELD_NUMBER: _ClassVar[int]
    request: SignVersionRequest
    scheme: SignatureScheme
    def __init__(self, request: _Optional[_Union[SignVersionRequest, _Mapping]] = ..., scheme: _Optional[_Union[SignatureScheme, _Mapping]] = ...) -> None: ...

class SignatureScheme(_message.Message):
    __slots__ = ["hash", "padding", "salt_length"]
    HASH_FIELD_NUMBER: _ClassVar[int]
    PADDING_FIELD_NUMBER: _ClassVar[int]
    SALT_LENGTH_FIELD_NUMBER: _ClassVar[int]
    hash: SignatureHash
    padding: SignaturePadding
    salt_length: SaltLength
    def __init__(self, padding: _Optional[_Union[SignaturePadding, str]] = ..., hash: _Optional[_Union[SignatureHash, str]] = ..., salt_length: _Optional[_Union[SaltLength, str]] = ...) -> None: ...

class VerifyRequest(_message.Message):
    __slots__ = ["data", "digest", "name", "read", "signature", "version"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    digest: bytes
    name: str
    read: _common_pb2.ReadOptions
    signature: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., data: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., signature: _Optional[bytes] = ..., version: _Optional[int] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class VerifyResponse(_message.Message):
    __slots__ = ["revision", "version"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    version: int
    def __init__(self, version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class VerifyWithOptionsRequest(_message.Message):
    __slots__ = ["request", "scheme"]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    SCHEME_FIELD_NUMBER: _ClassVar[int]
    request: VerifyRequest
    scheme: SignatureScheme
    def __init__(self, request: _Optional[_Union[VerifyRequest, _Mapping]] = ..., scheme: _Optional[_Union[SignatureScheme, _Mapping]] = ...) -> None: ...

class SignatureFormat(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class SignaturePadding(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class SignatureHash(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class SaltLength(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
