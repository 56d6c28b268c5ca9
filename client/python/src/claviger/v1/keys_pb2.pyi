from claviger.v1 import common_pb2 as _common_pb2
from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

ALGORITHM_AES_256_GCM: Algorithm
ALGORITHM_ECDH_P256: Algorithm
ALGORITHM_ECDH_P384: Algorithm
ALGORITHM_ECDH_X25519: Algorithm
ALGORITHM_EC_SIGN_ED25519: Algorithm
ALGORITHM_EC_SIGN_P256_SHA256: Algorithm
ALGORITHM_EC_SIGN_P384_SHA384: Algorithm
ALGORITHM_EC_SIGN_P521_SHA512: Algorithm
ALGORITHM_EC_SIGN_SECP256K1_SHA256: Algorithm
ALGORITHM_HMAC_SHA256: Algorithm
ALGORITHM_HMAC_SHA384: Algorithm
ALGORITHM_HMAC_SHA512: Algorithm
ALGORITHM_KEM_XWING: Algorithm
ALGORITHM_ML_KEM_1024: Algorithm
ALGORITHM_ML_KEM_768: Algorithm
ALGORITHM_PQ_SIGN_ML_DSA_44: Algorithm
ALGORITHM_PQ_SIGN_ML_DSA_65: Algorithm
ALGORITHM_PQ_SIGN_ML_DSA_87: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_2048: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_2048_SHA256: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_3072: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_3072_SHA256: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_4096: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_4096_SHA256: Algorithm
ALGORITHM_RSA_DECRYPT_OAEP_4096_SHA512: Algorithm
ALGORITHM_RSA_OAEP_4096_SHA256_AES_256: Algorithm
ALGORITHM_RSA_SIGN_2048: Algorithm
ALGORITHM_RSA_SIGN_3072: Algorithm
ALGORITHM_RSA_SIGN_4096: Algorithm
ALGORITHM_RSA_SIGN_PKCS1_2048_SHA256: Algorithm
ALGORITHM_RSA_SIGN_PKCS1_3072_SHA256: Algorithm
ALGORITHM_RSA_SIGN_PKCS1_4096_SHA256: Algorithm
ALGORITHM_RSA_SIGN_PKCS1_4096_SHA512: Algorithm
ALGORITHM_RSA_SIGN_PSS_2048_SHA256: Algorithm
ALGORITHM_RSA_SIGN_PSS_3072_SHA256: Algorithm
ALGORITHM_RSA_SIGN_PSS_4096_SHA256: Algorithm
ALGORITHM_RSA_SIGN_PSS_4096_SHA512: Algorithm
ALGORITHM_TRANSIT_AES_128_GCM: Algorithm
ALGORITHM_TRANSIT_AES_128_GCM_CONVERGENT: Algorithm
ALGORITHM_TRANSIT_AES_128_GCM_DERIVED: Algorithm
ALGORITHM_TRANSIT_AES_256_GCM: Algorithm
ALGORITHM_TRANSIT_AES_256_GCM_CONVERGENT: Algorithm
ALGORITHM_TRANSIT_AES_256_GCM_DERIVED: Algorithm
ALGORITHM_TRANSIT_CHACHA20_POLY1305: Algorithm
ALGORITHM_TRANSIT_CHACHA20_POLY1305_CONVERGENT: Algorithm
ALGORITHM_TRANSIT_CHACHA20_POLY1305_DERIVED: Algorithm
ALGORITHM_TRANSIT_HMAC: Algorithm
ALGORITHM_UNSPECIFIED: Algorithm
DESCRIPTOR: _descriptor.FileDescriptor
KEY_STATE_DISABLED: KeyState
KEY_STATE_ENABLED: KeyState
KEY_STATE_UNSPECIFIED: KeyState
KEY_VERSION_STATE_DESTROYED: KeyVersionState
KEY_VERSION_STATE_DESTROY_SCHEDULED: KeyVersionState
KEY_VERSION_STATE_DISABLED: KeyVersionState
KEY_VERSION_STATE_ENABLED: KeyVersionState
KEY_VERSION_STATE_UNSPECIFIED: KeyVersionState
PROTECTION_LEVEL_HSM: ProtectionLevel
PROTECTION_LEVEL_SOFTWARE: ProtectionLevel
PROTECTION_LEVEL_UNSPECIFIED: ProtectionLevel
TRANSIT_MOVE_FINISHED: TransitMove
TRANSIT_MOVE_SHARED: TransitMove
TRANSIT_MOVE_UNSPECIFIED: TransitMove

class AlgorithmList(_message.Message):
    __slots__ = ["algorithms"]
    ALGORITHMS_FIELD_NUMBER: _ClassVar[int]
    algorithms: _containers.RepeatedScalarFieldContainer[Algorithm]
    def __init__(self, algorithms: _Optional[_Iterable[_Union[Algorithm, str]]] = ...) -> None: ...

class Alias(_message.Message):
    __slots__ = ["create_time", "key", "name", "update_time"]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    create_time: _timestamp_pb2.Timestamp
    key: str
    name: str
    update_time: _timestamp_pb2.Timestamp
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., update_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class AttachKeyRequest(_message.Message):
    __slots__ = ["algorithm", "exportable_under_wrap", "hsm_id", "labels", "name", "public_key", "request_id", "sample", "version"]
    class LabelsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    EXPORTABLE_UNDER_WRAP_FIELD_NUMBER: _ClassVar[int]
    HSM_ID_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SAMPLE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    algorithm: Algorithm
    exportable_under_wrap: bool
    hsm_id: bytes
    labels: _containers.ScalarMap[str, str]
    name: str
    public_key: str
    request_id: bytes
    sample: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., algorithm: _Optional[_Union[Algorithm, str]] = ..., labels: _Optional[_Mapping[str, str]] = ..., hsm_id: _Optional[bytes] = ..., public_key: _Optional[str] = ..., request_id: _Optional[bytes] = ..., version: _Optional[int] = ..., exportable_under_wrap: bool = ..., sample: _Optional[bytes] = ...) -> None: ...

class AttachKeyResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class ConfirmHsmBackupRequest(_message.Message):
    __slots__ = ["name", "request_id", "version"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ConfirmHsmBackupResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class CreateAliasRequest(_message.Message):
    __slots__ = ["key", "name", "request_id"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    key: str
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class CreateAliasResponse(_message.Message):
    __slots__ = ["alias", "revision"]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    alias: Alias
    revision: int
    def __init__(self, alias: _Optional[_Union[Alias, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class CreateKeyRequest(_message.Message):
    __slots__ = ["algorithm", "deletion_protected", "destroy_scheduled_duration", "exportable", "labels", "name", "request_id", "rotation_period"]
    class LabelsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    DELETION_PROTECTED_FIELD_NUMBER: _ClassVar[int]
    DESTROY_SCHEDULED_DURATION_FIELD_NUMBER: _ClassVar[int]
    EXPORTABLE_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    algorithm: Algorithm
    deletion_protected: bool
    destroy_scheduled_duration: _duration_pb2.Duration
    exportable: bool
    labels: _containers.ScalarMap[str, str]
    name: str
    request_id: bytes
    rotation_period: _duration_pb2.Duration
    def __init__(self, name: _Optional[str] = ..., algorithm: _Optional[_Union[Algorithm, str]] = ..., labels: _Optional[_Mapping[str, str]] = ..., request_id: _Optional[bytes] = ..., rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., destroy_scheduled_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., deletion_protected: bool = ..., exportable: bool = ...) -> None: ...

class CreateKeyResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class CreateKeyWithOptionsRequest(_message.Message):
    __slots__ = ["description", "key", "protection_level", "request_id", "tags"]
    class TagsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PROTECTION_LEVEL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    description: str
    key: CreateKeyRequest
    protection_level: ProtectionLevel
    request_id: bytes
    tags: _containers.ScalarMap[str, str]
    def __init__(self, key: _Optional[_Union[CreateKeyRequest, _Mapping]] = ..., description: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., request_id: _Optional[bytes] = ..., protection_level: _Optional[_Union[ProtectionLevel, str]] = ...) -> None: ...

class DeleteAliasRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DeleteAliasResponse(_message.Message):
    __slots__ = ["alias", "revision"]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    alias: Alias
    revision: int
    def __init__(self, alias: _Optional[_Union[Alias, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class DestroyKeyVersionRequest(_message.Message):
    __slots__ = ["all_versions", "name", "request_id", "version"]
    ALL_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    all_versions: bool
    name: str
    request_id: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., request_id: _Optional[bytes] = ..., all_versions: bool = ...) -> None: ...

class DestroyKeyVersionResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class DisableKeyRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DisableKeyResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class DisableKeyVersionRequest(_message.Message):
    __slots__ = ["name", "request_id", "version"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DisableKeyVersionResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class EnableKeyRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class EnableKeyResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class EnableKeyVersionRequest(_message.Message):
    __slots__ = ["name", "request_id", "version"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class EnableKeyVersionResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class ExportKeyVersionRequest(_message.Message):
    __slots__ = ["name", "public_key", "request_id", "version"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    public_key: str
    request_id: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., public_key: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ExportKeyVersionResponse(_message.Message):
    __slots__ = ["algorithm", "revision", "version_id", "wrapped_key"]
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_ID_FIELD_NUMBER: _ClassVar[int]
    WRAPPED_KEY_FIELD_NUMBER: _ClassVar[int]
    algorithm: Algorithm
    revision: int
    version_id: bytes
    wrapped_key: bytes
    def __init__(self, wrapped_key: _Optional[bytes] = ..., algorithm: _Optional[_Union[Algorithm, str]] = ..., version_id: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class ForceRotateKeyRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class GetKeyRequest(_message.Message):
    __slots__ = ["name", "read"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GetKeyResponse(_message.Message):
    __slots__ = ["annotations", "key", "revision"]
    ANNOTATIONS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    annotations: KeyAnnotations
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ..., annotations: _Optional[_Union[KeyAnnotations, _Mapping]] = ...) -> None: ...

class GetPublicKeyRequest(_message.Message):
    __slots__ = ["name", "read", "version"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    read: _common_pb2.ReadOptions
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GetPublicKeyResponse(_message.Message):
    __slots__ = ["algorithm", "pem", "revision", "version"]
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    PEM_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    algorithm: Algorithm
    pem: str
    revision: int
    version: int
    def __init__(self, pem: _Optional[str] = ..., algorithm: _Optional[_Union[Algorithm, str]] = ..., version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class GetPublicKeySetRequest(_message.Message):
    __slots__ = ["name", "read"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GetPublicKeySetResponse(_message.Message):
    __slots__ = ["jwks", "primary_version", "revision"]
    JWKS_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_VERSION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    jwks: str
    primary_version: int
    revision: int
    def __init__(self, jwks: _Optional[str] = ..., primary_version: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class GetTenantRequest(_message.Message):
    __slots__ = ["name", "read"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    name: str
    read: _common_pb2.ReadOptions
    def __init__(self, name: _Optional[str] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class GetTenantResponse(_message.Message):
    __slots__ = ["revision", "tenant"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    tenant: Tenant
    def __init__(self, tenant: _Optional[_Union[Tenant, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class HsmObject(_message.Message):
    __slots__ = ["attached", "awaits_backup", "exportable_under_wrap", "id", "label", "version"]
    ATTACHED_FIELD_NUMBER: _ClassVar[int]
    AWAITS_BACKUP_FIELD_NUMBER: _ClassVar[int]
    EXPORTABLE_UNDER_WRAP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    attached: bool
    awaits_backup: bool
    exportable_under_wrap: bool
    id: bytes
    label: str
    version: int
    def __init__(self, version: _Optional[int] = ..., id: _Optional[bytes] = ..., label: _Optional[str] = ..., attached: bool = ..., exportable_under_wrap: bool = ..., awaits_backup: bool = ...) -> None: ...

class ImportKeyRequest(_message.Message):
    __slots__ = ["algorithm", "labels", "name", "request_id", "version_id", "wrapped_key", "wrapping_key"]
    class LabelsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_ID_FIELD_NUMBER: _ClassVar[int]
    WRAPPED_KEY_FIELD_NUMBER: _ClassVar[int]
    WRAPPING_KEY_FIELD_NUMBER: _ClassVar[int]
    algorithm: Algorithm
    labels: _containers.ScalarMap[str, str]
    name: str
    request_id: bytes
    version_id: bytes
    wrapped_key: bytes
    wrapping_key: str
    def __init__(self, name: _Optional[str] = ..., algorithm: _Optional[_Union[Algorithm, str]] = ..., labels: _Optional[_Mapping[str, str]] = ..., wrapping_key: _Optional[str] = ..., wrapped_key: _Optional[bytes] = ..., version_id: _Optional[bytes] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ImportKeyResponse(_message.Message):
    __slots__ = ["existing_version", "key", "revision"]
    EXISTING_VERSION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    existing_version: int
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ..., existing_version: _Optional[int] = ...) -> None: ...

class Key(_message.Message):
    __slots__ = ["algorithm", "create_time", "deletion_protected", "destroy_scheduled_duration", "exempt_time", "exportable", "hsm_objects", "id", "labels", "min_decrypt_version", "name", "next_rotation_time", "primary_version", "protection_level", "revision", "rotation_period", "state", "update_time", "versions"]
    class LabelsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    DELETION_PROTECTED_FIELD_NUMBER: _ClassVar[int]
    DESTROY_SCHEDULED_DURATION_FIELD_NUMBER: _ClassVar[int]
    EXEMPT_TIME_FIELD_NUMBER: _ClassVar[int]
    EXPORTABLE_FIELD_NUMBER: _ClassVar[int]
    HSM_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    MIN_DECRYPT_VERSION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NEXT_ROTATION_TIME_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_VERSION_FIELD_NUMBER: _ClassVar[int]
    PROTECTION_LEVEL_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    algorithm: Algorithm
    create_time: _timestamp_pb2.Timestamp
    deletion_protected: bool
    destroy_scheduled_duration: _duration_pb2.Duration
    exempt_time: _timestamp_pb2.Timestamp
    exportable: bool
    hsm_objects: _containers.RepeatedCompositeFieldContainer[HsmObject]
    id: bytes
    labels: _containers.ScalarMap[str, str]
    min_decrypt_version: int
    name: str
    next_rotation_time: _timestamp_pb2.Timestamp
    primary_version: int
    protection_level: ProtectionLevel
    revision: int
    rotation_period: _duration_pb2.Duration
    state: KeyState
    update_time: _timestamp_pb2.Timestamp
    versions: _containers.RepeatedCompositeFieldContainer[KeyVersion]
    def __init__(self, name: _Optional[str] = ..., id: _Optional[bytes] = ..., algorithm: _Optional[_Union[Algorithm, str]] = ..., state: _Optional[_Union[KeyState, str]] = ..., primary_version: _Optional[int] = ..., min_decrypt_version: _Optional[int] = ..., versions: _Optional[_Iterable[_Union[KeyVersion, _Mapping]]] = ..., labels: _Optional[_Mapping[str, str]] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., update_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., revision: _Optional[int] = ..., rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., next_rotation_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., destroy_scheduled_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., deletion_protected: bool = ..., exportable: bool = ..., protection_level: _Optional[_Union[ProtectionLevel, str]] = ..., hsm_objects: _Optional[_Iterable[_Union[HsmObject, _Mapping]]] = ..., exempt_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class KeyAnnotations(_message.Message):
    __slots__ = ["aliases", "description", "tags"]
    class TagsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ALIASES_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    aliases: _containers.RepeatedScalarFieldContainer[str]
    description: str
    tags: _containers.ScalarMap[str, str]
    def __init__(self, description: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., aliases: _Optional[_Iterable[str]] = ...) -> None: ...

class KeyPolicy(_message.Message):
    __slots__ = ["allow_objects_without_backup_until", "rotate_after_backup", "rule_change_times", "rules", "serve_cut_off"]
    class RuleChangeTimesEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: _timestamp_pb2.Timestamp
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
    ALLOW_OBJECTS_WITHOUT_BACKUP_UNTIL_FIELD_NUMBER: _ClassVar[int]
    ROTATE_AFTER_BACKUP_FIELD_NUMBER: _ClassVar[int]
    RULES_FIELD_NUMBER: _ClassVar[int]
    RULE_CHANGE_TIMES_FIELD_NUMBER: _ClassVar[int]
    SERVE_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    allow_objects_without_backup_until: _timestamp_pb2.Timestamp
    rotate_after_backup: bool
    rule_change_times: _containers.MessageMap[str, _timestamp_pb2.Timestamp]
    rules: KeyRules
    serve_cut_off: _duration_pb2.Duration
    def __init__(self, rotate_after_backup: bool = ..., rules: _Optional[_Union[KeyRules, _Mapping]] = ..., rule_change_times: _Optional[_Mapping[str, _timestamp_pb2.Timestamp]] = ..., allow_objects_without_backup_until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., serve_cut_off: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class KeyRules(_message.Message):
    __slots__ = ["allowed_algorithms", "forbid_exportable", "forbid_import", "max_rotation_period", "min_destroy_wait", "require_hsm"]
    ALLOWED_ALGORITHMS_FIELD_NUMBER: _ClassVar[int]
    FORBID_EXPORTABLE_FIELD_NUMBER: _ClassVar[int]
    FORBID_IMPORT_FIELD_NUMBER: _ClassVar[int]
    MAX_ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    MIN_DESTROY_WAIT_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_HSM_FIELD_NUMBER: _ClassVar[int]
    allowed_algorithms: _containers.RepeatedScalarFieldContainer[Algorithm]
    forbid_exportable: bool
    forbid_import: bool
    max_rotation_period: _duration_pb2.Duration
    min_destroy_wait: _duration_pb2.Duration
    require_hsm: bool
    def __init__(self, max_rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., allowed_algorithms: _Optional[_Iterable[_Union[Algorithm, str]]] = ..., forbid_exportable: bool = ..., forbid_import: bool = ..., require_hsm: bool = ..., min_destroy_wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class KeyVersion(_message.Message):
    __slots__ = ["create_time", "destroy_time", "imported", "last_old_signature_time", "last_use_time", "number", "state"]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    DESTROY_TIME_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_FIELD_NUMBER: _ClassVar[int]
    LAST_OLD_SIGNATURE_TIME_FIELD_NUMBER: _ClassVar[int]
    LAST_USE_TIME_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    create_time: _timestamp_pb2.Timestamp
    destroy_time: _timestamp_pb2.Timestamp
    imported: bool
    last_old_signature_time: _timestamp_pb2.Timestamp
    last_use_time: _timestamp_pb2.Timestamp
    number: int
    state: KeyVersionState
    def __init__(self, number: _Optional[int] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., state: _Optional[_Union[KeyVersionState, str]] = ..., destroy_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., imported: bool = ..., last_use_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., last_old_signature_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class Labels(_message.Message):
    __slots__ = ["labels"]
    class LabelsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    LABELS_FIELD_NUMBER: _ClassVar[int]
    labels: _containers.ScalarMap[str, str]
    def __init__(self, labels: _Optional[_Mapping[str, str]] = ...) -> None: ...

class ListAliasesRequest(_message.Message):
    __slots__ = ["page_size", "page_token", "parent"]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: bytes
    parent: str
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ListAliasesResponse(_message.Message):
    __slots__ = ["aliases", "next_page_token", "revision"]
    ALIASES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    aliases: _containers.RepeatedCompositeFieldContainer[Alias]
    next_page_token: bytes
    revision: int
    def __init__(self, aliases: _Optional[_Iterable[_Union[Alias, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class ListKeysRequest(_message.Message):
    __slots__ = ["page_size", "page_token", "parent", "read"]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: bytes
    parent: str
    read: _common_pb2.ReadOptions
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ..., read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping]] = ...) -> None: ...

class ListKeysResponse(_message.Message):
    __slots__ = ["keys", "next_page_token", "revision", "unreadable_keys", "waiting_rotations"]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_KEYS_FIELD_NUMBER: _ClassVar[int]
    WAITING_ROTATIONS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[Key]
    next_page_token: bytes
    revision: int
    unreadable_keys: int
    waiting_rotations: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, keys: _Optional[_Iterable[_Union[Key, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ..., unreadable_keys: _Optional[int] = ..., waiting_rotations: _Optional[_Iterable[str]] = ...) -> None: ...

class ListTenantsRequest(_message.Message):
    __slots__ = ["page_token"]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_token: bytes
    def __init__(self, page_token: _Optional[bytes] = ...) -> None: ...

class ListTenantsResponse(_message.Message):
    __slots__ = ["names", "names_with_only_objects", "next_page_token", "revision"]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    NAMES_WITH_ONLY_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    names_with_only_objects: _containers.RepeatedScalarFieldContainer[str]
    next_page_token: bytes
    revision: int
    def __init__(self, names: _Optional[_Iterable[str]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ..., names_with_only_objects: _Optional[_Iterable[str]] = ...) -> None: ...

class PrepareKeyVersionRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class PrepareKeyVersionResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class RestoreKeyVersionRequest(_message.Message):
    __slots__ = ["all_versions", "name", "request_id", "version"]
    ALL_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    all_versions: bool
    name: str
    request_id: bytes
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ..., request_id: _Optional[bytes] = ..., all_versions: bool = ...) -> None: ...

class RestoreKeyVersionResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class RotateKeyRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RotateKeyResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class Tenant(_message.Message):
    __slots__ = ["destroy_scheduled_duration", "key_rules", "keys", "keys_max", "name", "objects", "objects_max", "rotation_period", "rule_change_times", "stops_when_cut_off", "transit_move"]
    class RuleChangeTimesEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: _timestamp_pb2.Timestamp
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
    DESTROY_SCHEDULED_DURATION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    KEY_RULES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_MAX_FIELD_NUMBER: _ClassVar[int]
    ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    RULE_CHANGE_TIMES_FIELD_NUMBER: _ClassVar[int]
    STOPS_WHEN_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    TRANSIT_MOVE_FIELD_NUMBER: _ClassVar[int]
    destroy_scheduled_duration: _duration_pb2.Duration
    key_rules: KeyRules
    keys: int
    keys_max: int
    name: str
    objects: int
    objects_max: int
    rotation_period: _duration_pb2.Duration
    rule_change_times: _containers.MessageMap[str, _timestamp_pb2.Timestamp]
    stops_when_cut_off: bool
    transit_move: TransitMove
    def __init__(self, name: _Optional[str] = ..., rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., destroy_scheduled_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., keys_max: _Optional[int] = ..., keys: _Optional[int] = ..., objects_max: _Optional[int] = ..., objects: _Optional[int] = ..., key_rules: _Optional[_Union[KeyRules, _Mapping]] = ..., rule_change_times: _Optional[_Mapping[str, _timestamp_pb2.Timestamp]] = ..., stops_when_cut_off: bool = ..., transit_move: _Optional[_Union[TransitMove, str]] = ...) -> None: ...

class UpdateAliasRequest(_message.Message):
    __slots__ = ["key", "name", "request_id"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    key: str
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class UpdateAliasResponse(_message.Message):
    __slots__ = ["alias", "revision"]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    alias: Alias
    revision: int
    def __init__(self, alias: _Optional[_Union[Alias, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class UpdateKeyAnnotationsRequest(_message.Message):
    __slots__ = ["description", "name", "remove_tags", "request_id", "set_tags"]
    class SetTagsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REMOVE_TAGS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SET_TAGS_FIELD_NUMBER: _ClassVar[int]
    description: str
    name: str
    remove_tags: _containers.RepeatedScalarFieldContainer[str]
    request_id: bytes
    set_tags: _containers.ScalarMap[str, str]
    def __init__(self, name: _Optional[str] = ..., description: _Optional[str] = ..., set_tags: _Optional[_Mapping[str, str]] = ..., remove_tags: _Optional[_Iterable[str]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class UpdateKeyAnnotationsResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class UpdateKeyPolicyRequest(_message.Message):
    __slots__ = ["allow_objects_without_backup", "allowed_algorithms", "end_exemption", "exempt_key", "forbid_exportable", "forbid_import", "max_rotation_period", "min_destroy_wait", "request_id", "require_hsm", "rotate_after_backup", "serve_cut_off", "shared_with_old_server", "tenant"]
    ALLOWED_ALGORITHMS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_OBJECTS_WITHOUT_BACKUP_FIELD_NUMBER: _ClassVar[int]
    END_EXEMPTION_FIELD_NUMBER: _ClassVar[int]
    EXEMPT_KEY_FIELD_NUMBER: _ClassVar[int]
    FORBID_EXPORTABLE_FIELD_NUMBER: _ClassVar[int]
    FORBID_IMPORT_FIELD_NUMBER: _ClassVar[int]
    MAX_ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    MIN_DESTROY_WAIT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_HSM_FIELD_NUMBER: _ClassVar[int]
    ROTATE_AFTER_BACKUP_FIELD_NUMBER: _ClassVar[int]
    SERVE_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    SHARED_WITH_OLD_SERVER_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    allow_objects_without_backup: _duration_pb2.Duration
    allowed_algorithms: AlgorithmList
    end_exemption: str
    exempt_key: str
    forbid_exportable: bool
    forbid_import: bool
    max_rotation_period: _duration_pb2.Duration
    min_destroy_wait: _duration_pb2.Duration
    request_id: bytes
    require_hsm: bool
    rotate_after_backup: bool
    serve_cut_off: _duration_pb2.Duration
    shared_with_old_server: bool
    tenant: str
    def __init__(self, rotate_after_backup: bool = ..., request_id: _Optional[bytes] = ..., tenant: _Optional[str] = ..., max_rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., allowed_algorithms: _Optional[_Union[AlgorithmList, _Mapping]] = ..., forbid_exportable: bool = ..., forbid_import: bool = ..., require_hsm: bool = ..., min_destroy_wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., allow_objects_without_backup: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., exempt_key: _Optional[str] = ..., end_exemption: _Optional[str] = ..., serve_cut_off: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., shared_with_old_server: bool = ...) -> None: ...

class UpdateKeyPolicyResponse(_message.Message):
    __slots__ = ["policy", "revision"]
    POLICY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    policy: KeyPolicy
    revision: int
    def __init__(self, policy: _Optional[_Union[KeyPolicy, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class UpdateKeyRequest(_message.Message):
    __slots__ = ["deletion_protected", "expected_revision", "labels", "min_decrypt_version", "name", "request_id", "rotation_period"]
    DELETION_PROTECTED_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_REVISION_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    MIN_DECRYPT_VERSION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    deletion_protected: bool
    expected_revision: int
    labels: Labels
    min_decrypt_version: int
    name: str
    request_id: bytes
    rotation_period: _duration_pb2.Duration
    def __init__(self, name: _Optional[str] = ..., labels: _Optional[_Union[Labels, _Mapping]] = ..., min_decrypt_version: _Optional[int] = ..., expected_revision: _Optional[int] = ..., request_id: _Optional[bytes] = ..., rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., deletion_protected: bool = ...) -> None: ...

class UpdateKeyResponse(_message.Message):
    __slots__ = ["key", "revision"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    key: Key
    revision: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class UpdateTenantRequest(_message.Message):
    __slots__ = ["destroy_scheduled_duration", "keys_max", "name", "request_id", "rotation_period"]
    DESTROY_SCHEDULED_DURATION_FIELD_NUMBER: _ClassVar[int]
    KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ROTATION_PERIOD_FIELD_NUMBER: _ClassVar[int]
    destroy_scheduled_duration: _duration_pb2.Duration
    keys_max: int
    name: str
    request_id: bytes
    rotation_period: _duration_pb2.Duration
    def __init__(self, name: _Optional[str] = ..., rotation_period: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., destroy_scheduled_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., keys_max: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class UpdateTenantResponse(_message.Message):
    __slots__ = ["revision", "tenant"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    tenant: Tenant
    def __init__(self, tenant: _Optional[_Union[Tenant, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class Algorithm(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class ProtectionLevel(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class KeyState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class KeyVersionState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class TransitMove(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
