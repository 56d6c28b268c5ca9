from claviger.v1 import common_pb2 as _common_pb2
from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor
RIGHT_ADMINISTER: Right
RIGHT_CREATE_OBJECTS: Right
RIGHT_DECRYPT: Right
RIGHT_DESTROY_OBJECTS: Right
RIGHT_ENCRYPT: Right
RIGHT_EXPORT_OBJECTS: Right
RIGHT_MANAGE: Right
RIGHT_REENCRYPT: Right
RIGHT_SIGN: Right
RIGHT_UNSPECIFIED: Right
RIGHT_USE_OBJECTS: Right
RIGHT_VERIFY: Right
ROLE_KIND_ADMINISTRATOR: RoleKind
ROLE_KIND_AUDITOR: RoleKind
ROLE_KIND_CUSTODIAN: RoleKind
ROLE_KIND_KEY_USER: RoleKind
ROLE_KIND_OPERATOR: RoleKind
ROLE_KIND_UNSPECIFIED: RoleKind

class AddGrantsRequest(_message.Message):
    __slots__ = ["grantee", "grants", "request_id", "tenant"]
    GRANTEE_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    grantee: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    request_id: bytes
    tenant: str
    def __init__(self, tenant: _Optional[str] = ..., grantee: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class AddGrantsResponse(_message.Message):
    __slots__ = ["grants", "revision"]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    revision: int
    def __init__(self, grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class AllowCertificateRequest(_message.Message):
    __slots__ = ["key_hash", "request_id"]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    key_hash: bytes
    request_id: bytes
    def __init__(self, key_hash: _Optional[bytes] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class AllowCertificateResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class DeleteRoleRequest(_message.Message):
    __slots__ = ["expected_revision", "identity", "request_id"]
    EXPECTED_REVISION_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    expected_revision: int
    identity: str
    request_id: bytes
    def __init__(self, identity: _Optional[str] = ..., request_id: _Optional[bytes] = ..., expected_revision: _Optional[int] = ...) -> None: ...

class DeleteRoleResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class DeniedCertificate(_message.Message):
    __slots__ = ["denied_by", "deny_time", "key_hash"]
    DENIED_BY_FIELD_NUMBER: _ClassVar[int]
    DENY_TIME_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    denied_by: str
    deny_time: _timestamp_pb2.Timestamp
    key_hash: bytes
    def __init__(self, key_hash: _Optional[bytes] = ..., denied_by: _Optional[str] = ..., deny_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class DenyCertificateRequest(_message.Message):
    __slots__ = ["key_hash", "request_id"]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    key_hash: bytes
    request_id: bytes
    def __init__(self, key_hash: _Optional[bytes] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DenyCertificateResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class GetCallerRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetCallerResponse(_message.Message):
    __slots__ = ["cut_off_time_left", "grantees", "identity", "key_hash", "kinds", "revision"]
    CUT_OFF_TIME_LEFT_FIELD_NUMBER: _ClassVar[int]
    GRANTEES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    cut_off_time_left: _duration_pb2.Duration
    grantees: _containers.RepeatedCompositeFieldContainer[GranteeGrants]
    identity: str
    key_hash: bytes
    kinds: _containers.RepeatedScalarFieldContainer[RoleKind]
    revision: int
    def __init__(self, identity: _Optional[str] = ..., key_hash: _Optional[bytes] = ..., kinds: _Optional[_Iterable[_Union[RoleKind, str]]] = ..., grantees: _Optional[_Iterable[_Union[GranteeGrants, _Mapping]]] = ..., revision: _Optional[int] = ..., cut_off_time_left: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class GetRoleRequest(_message.Message):
    __slots__ = ["identity"]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    identity: str
    def __init__(self, identity: _Optional[str] = ...) -> None: ...

class GetRoleResponse(_message.Message):
    __slots__ = ["revision", "role"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    revision: int
    role: Role
    def __init__(self, role: _Optional[_Union[Role, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class Grant(_message.Message):
    __slots__ = ["resource", "rights"]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    RIGHTS_FIELD_NUMBER: _ClassVar[int]
    resource: str
    rights: _containers.RepeatedScalarFieldContainer[Right]
    def __init__(self, resource: _Optional[str] = ..., rights: _Optional[_Iterable[_Union[Right, str]]] = ...) -> None: ...

class GranteeGrants(_message.Message):
    __slots__ = ["grantee", "grants"]
    GRANTEE_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    grantee: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    def __init__(self, grantee: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ...) -> None: ...

class KeyGrant(_message.Message):
    __slots__ = ["create_objects", "decrypt", "destroy_objects", "encrypt", "export_objects", "key", "manage", "sign", "use_objects", "verify"]
    CREATE_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    DECRYPT_FIELD_NUMBER: _ClassVar[int]
    DESTROY_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    ENCRYPT_FIELD_NUMBER: _ClassVar[int]
    EXPORT_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MANAGE_FIELD_NUMBER: _ClassVar[int]
    SIGN_FIELD_NUMBER: _ClassVar[int]
    USE_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    create_objects: bool
    decrypt: bool
    destroy_objects: bool
    encrypt: bool
    export_objects: bool
    key: str
    manage: bool
    sign: bool
    use_objects: bool
    verify: bool
    def __init__(self, key: _Optional[str] = ..., encrypt: bool = ..., decrypt: bool = ..., sign: bool = ..., verify: bool = ..., manage: bool = ..., create_objects: bool = ..., use_objects: bool = ..., export_objects: bool = ..., destroy_objects: bool = ...) -> None: ...

class ListDeniedCertificatesRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListDeniedCertificatesResponse(_message.Message):
    __slots__ = ["certificates", "key_hashes", "revision"]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    KEY_HASHES_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    certificates: _containers.RepeatedCompositeFieldContainer[DeniedCertificate]
    key_hashes: _containers.RepeatedScalarFieldContainer[bytes]
    revision: int
    def __init__(self, key_hashes: _Optional[_Iterable[bytes]] = ..., revision: _Optional[int] = ..., certificates: _Optional[_Iterable[_Union[DeniedCertificate, _Mapping]]] = ...) -> None: ...

class ListGrantsRequest(_message.Message):
    __slots__ = ["grantee", "page_size", "page_token", "tenant"]
    GRANTEE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    grantee: str
    page_size: int
    page_token: bytes
    tenant: str
    def __init__(self, tenant: _Optional[str] = ..., grantee: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ListGrantsResponse(_message.Message):
    __slots__ = ["grantees", "next_page_token", "revision"]
    GRANTEES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    grantees: _containers.RepeatedCompositeFieldContainer[GranteeGrants]
    next_page_token: bytes
    revision: int
    def __init__(self, grantees: _Optional[_Iterable[_Union[GranteeGrants, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class ListRolesRequest(_message.Message):
    __slots__ = ["page_size", "page_token"]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: bytes
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ListRolesResponse(_message.Message):
    __slots__ = ["next_page_token", "revision", "roles"]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    next_page_token: bytes
    revision: int
    roles: _containers.RepeatedCompositeFieldContainer[Role]
    def __init__(self, roles: _Optional[_Iterable[_Union[Role, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class RemoveGrantsRequest(_message.Message):
    __slots__ = ["grantee", "grants", "request_id", "tenant"]
    GRANTEE_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    grantee: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    request_id: bytes
    tenant: str
    def __init__(self, tenant: _Optional[str] = ..., grantee: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RemoveGrantsResponse(_message.Message):
    __slots__ = ["grants", "revision"]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    revision: int
    def __init__(self, grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class Role(_message.Message):
    __slots__ = ["identity", "keys", "kinds", "revision"]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    identity: str
    keys: _containers.RepeatedCompositeFieldContainer[KeyGrant]
    kinds: _containers.RepeatedScalarFieldContainer[RoleKind]
    revision: int
    def __init__(self, identity: _Optional[str] = ..., kinds: _Optional[_Iterable[_Union[RoleKind, str]]] = ..., keys: _Optional[_Iterable[_Union[KeyGrant, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class SetRoleRequest(_message.Message):
    __slots__ = ["expected_revision", "request_id", "role"]
    EXPECTED_REVISION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    expected_revision: int
    request_id: bytes
    role: Role
    def __init__(self, role: _Optional[_Union[Role, _Mapping]] = ..., request_id: _Optional[bytes] = ..., expected_revision: _Optional[int] = ...) -> None: ...

class SetRoleResponse(_message.Message):
    __slots__ = ["revision", "role"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    revision: int
    role: Role
    def __init__(self, role: _Optional[_Union[Role, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class RoleKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Right(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
