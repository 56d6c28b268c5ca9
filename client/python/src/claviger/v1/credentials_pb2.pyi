from claviger.v1 import common_pb2 as _common_pb2
from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CreateCredentialRequest(_message.Message):
    __slots__ = ["identity", "lifetime", "never_expires", "request_id", "subject", "tenant"]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    LIFETIME_FIELD_NUMBER: _ClassVar[int]
    NEVER_EXPIRES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    identity: str
    lifetime: _duration_pb2.Duration
    never_expires: bool
    request_id: bytes
    subject: Subject
    tenant: str
    def __init__(self, identity: _Optional[str] = ..., tenant: _Optional[str] = ..., subject: _Optional[_Union[Subject, _Mapping]] = ..., lifetime: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., never_expires: bool = ..., request_id: _Optional[bytes] = ...) -> None: ...

class CreateCredentialResponse(_message.Message):
    __slots__ = ["credential", "revision", "secret"]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    credential: Credential
    revision: int
    secret: str
    def __init__(self, credential: _Optional[_Union[Credential, _Mapping]] = ..., secret: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class Credential(_message.Message):
    __slots__ = ["aws_account", "create_time", "created_by", "expire_time", "has_nested_claims", "id", "identity", "key_hash", "last_use_time", "login_lifetime", "subject", "tenant"]
    AWS_ACCOUNT_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    HAS_NESTED_CLAIMS_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    LAST_USE_TIME_FIELD_NUMBER: _ClassVar[int]
    LOGIN_LIFETIME_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    aws_account: str
    create_time: _timestamp_pb2.Timestamp
    created_by: str
    expire_time: _timestamp_pb2.Timestamp
    has_nested_claims: bool
    id: str
    identity: str
    key_hash: bytes
    last_use_time: _timestamp_pb2.Timestamp
    login_lifetime: _duration_pb2.Duration
    subject: Subject
    tenant: str
    def __init__(self, id: _Optional[str] = ..., identity: _Optional[str] = ..., key_hash: _Optional[bytes] = ..., tenant: _Optional[str] = ..., aws_account: _Optional[str] = ..., subject: _Optional[_Union[Subject, _Mapping]] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., created_by: _Optional[str] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., last_use_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., has_nested_claims: bool = ..., login_lifetime: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class DeleteCredentialRequest(_message.Message):
    __slots__ = ["id", "request_id"]
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    request_id: bytes
    def __init__(self, id: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DeleteCredentialResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class DeleteIssuerRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DeleteIssuerResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class Issuer(_message.Message):
    __slots__ = ["audiences", "iss", "key_ids", "max_age", "name", "refresher", "subject_claim"]
    AUDIENCES_FIELD_NUMBER: _ClassVar[int]
    ISS_FIELD_NUMBER: _ClassVar[int]
    KEY_IDS_FIELD_NUMBER: _ClassVar[int]
    MAX_AGE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REFRESHER_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_CLAIM_FIELD_NUMBER: _ClassVar[int]
    audiences: _containers.RepeatedScalarFieldContainer[str]
    iss: str
    key_ids: _containers.RepeatedScalarFieldContainer[str]
    max_age: _duration_pb2.Duration
    name: str
    refresher: str
    subject_claim: str
    def __init__(self, name: _Optional[str] = ..., iss: _Optional[str] = ..., audiences: _Optional[_Iterable[str]] = ..., subject_claim: _Optional[str] = ..., max_age: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., refresher: _Optional[str] = ..., key_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class ListCredentialsRequest(_message.Message):
    __slots__ = ["page_size", "page_token"]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: bytes
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ListCredentialsResponse(_message.Message):
    __slots__ = ["credentials", "next_page_token", "revision"]
    CREDENTIALS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    credentials: _containers.RepeatedCompositeFieldContainer[Credential]
    next_page_token: bytes
    revision: int
    def __init__(self, credentials: _Optional[_Iterable[_Union[Credential, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class ListIssuersRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListIssuersResponse(_message.Message):
    __slots__ = ["issuers", "revision"]
    ISSUERS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    issuers: _containers.RepeatedCompositeFieldContainer[Issuer]
    revision: int
    def __init__(self, issuers: _Optional[_Iterable[_Union[Issuer, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class LoginRequest(_message.Message):
    __slots__ = ["lifetime"]
    LIFETIME_FIELD_NUMBER: _ClassVar[int]
    lifetime: _duration_pb2.Duration
    def __init__(self, lifetime: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LoginResponse(_message.Message):
    __slots__ = ["expire_time", "token"]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    expire_time: _timestamp_pb2.Timestamp
    token: str
    def __init__(self, token: _Optional[str] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class SetIssuerKeysRequest(_message.Message):
    __slots__ = ["keys", "name", "request_id"]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    keys: str
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., keys: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class SetIssuerKeysResponse(_message.Message):
    __slots__ = ["changed", "former_key_ids", "key_ids", "revision", "skipped", "skipped_keys"]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    FORMER_KEY_IDS_FIELD_NUMBER: _ClassVar[int]
    KEY_IDS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_KEYS_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    former_key_ids: _containers.RepeatedScalarFieldContainer[str]
    key_ids: _containers.RepeatedScalarFieldContainer[str]
    revision: int
    skipped: _containers.RepeatedCompositeFieldContainer[SkippedKey]
    skipped_keys: int
    def __init__(self, changed: bool = ..., skipped_keys: _Optional[int] = ..., revision: _Optional[int] = ..., skipped: _Optional[_Iterable[_Union[SkippedKey, _Mapping]]] = ..., key_ids: _Optional[_Iterable[str]] = ..., former_key_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class SetIssuerRequest(_message.Message):
    __slots__ = ["issuer", "keys", "request_id"]
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    issuer: Issuer
    keys: str
    request_id: bytes
    def __init__(self, issuer: _Optional[_Union[Issuer, _Mapping]] = ..., keys: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class SetIssuerResponse(_message.Message):
    __slots__ = ["revision", "skipped", "skipped_keys"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_KEYS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    skipped: _containers.RepeatedCompositeFieldContainer[SkippedKey]
    skipped_keys: int
    def __init__(self, skipped_keys: _Optional[int] = ..., revision: _Optional[int] = ..., skipped: _Optional[_Iterable[_Union[SkippedKey, _Mapping]]] = ...) -> None: ...

class SkippedKey(_message.Message):
    __slots__ = ["key_id", "position", "reason"]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    key_id: str
    position: int
    reason: str
    def __init__(self, position: _Optional[int] = ..., key_id: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class Subject(_message.Message):
    __slots__ = ["claims", "issuer", "value"]
    class ClaimsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    claims: _containers.ScalarMap[str, str]
    issuer: str
    value: str
    def __init__(self, issuer: _Optional[str] = ..., value: _Optional[str] = ..., claims: _Optional[_Mapping[str, str]] = ...) -> None: ...
