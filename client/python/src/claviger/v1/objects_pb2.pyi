from claviger.v1 import common_pb2 as _common_pb2
from claviger.v1 import keys_pb2 as _keys_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

CIPHER_MODE_CBC: CipherMode
CIPHER_MODE_CBC_PKCS7: CipherMode
CIPHER_MODE_GCM: CipherMode
CIPHER_MODE_UNSPECIFIED: CipherMode
DESCRIPTOR: _descriptor.FileDescriptor
OBJECT_KIND_CERTIFICATE: ObjectKind
OBJECT_KIND_OPAQUE: ObjectKind
OBJECT_KIND_PRIVATE_KEY: ObjectKind
OBJECT_KIND_PUBLIC_KEY: ObjectKind
OBJECT_KIND_SECRET_DATA: ObjectKind
OBJECT_KIND_SPLIT_KEY: ObjectKind
OBJECT_KIND_SYMMETRIC_KEY: ObjectKind
OBJECT_KIND_UNSPECIFIED: ObjectKind
OBJECT_STATE_ACTIVE: ObjectState
OBJECT_STATE_COMPROMISED: ObjectState
OBJECT_STATE_DEACTIVATED: ObjectState
OBJECT_STATE_DESTROYED: ObjectState
OBJECT_STATE_PRE_ACTIVE: ObjectState
OBJECT_STATE_UNSPECIFIED: ObjectState

class ActivateObjectRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ActivateObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class CreateObjectRequest(_message.Message):
    __slots__ = ["object", "parent", "request_id"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    object: Object
    parent: str
    request_id: bytes
    def __init__(self, parent: _Optional[str] = ..., object: _Optional[_Union[Object, _Mapping]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class CreateObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class DecryptRawRequest(_message.Message):
    __slots__ = ["associated_data", "data", "iv", "mode", "name"]
    ASSOCIATED_DATA_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IV_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    associated_data: bytes
    data: bytes
    iv: bytes
    mode: CipherMode
    name: str
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[CipherMode, str]] = ..., iv: _Optional[bytes] = ..., associated_data: _Optional[bytes] = ..., data: _Optional[bytes] = ...) -> None: ...

class DecryptRawResponse(_message.Message):
    __slots__ = ["data", "revision"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    revision: int
    def __init__(self, data: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class DestroyObjectRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class DestroyObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class EncryptRawRequest(_message.Message):
    __slots__ = ["associated_data", "data", "iv", "mode", "name"]
    ASSOCIATED_DATA_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IV_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    associated_data: bytes
    data: bytes
    iv: bytes
    mode: CipherMode
    name: str
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[CipherMode, str]] = ..., iv: _Optional[bytes] = ..., associated_data: _Optional[bytes] = ..., data: _Optional[bytes] = ...) -> None: ...

class EncryptRawResponse(_message.Message):
    __slots__ = ["data", "iv", "revision"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IV_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    iv: bytes
    revision: int
    def __init__(self, data: _Optional[bytes] = ..., iv: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class ExportObjectRequest(_message.Message):
    __slots__ = ["name"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ExportObjectResponse(_message.Message):
    __slots__ = ["material", "object", "revision"]
    MATERIAL_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    material: bytes
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., material: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class GetObjectRequest(_message.Message):
    __slots__ = ["name"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class ListObjectsRequest(_message.Message):
    __slots__ = ["named", "page_size", "page_token", "parent"]
    NAMED_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    named: str
    page_size: int
    page_token: bytes
    parent: str
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ..., named: _Optional[str] = ...) -> None: ...

class ListObjectsResponse(_message.Message):
    __slots__ = ["next_page_token", "objects", "revision", "unreadable_objects"]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    next_page_token: bytes
    objects: _containers.RepeatedCompositeFieldContainer[Object]
    revision: int
    unreadable_objects: int
    def __init__(self, objects: _Optional[_Iterable[_Union[Object, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ..., unreadable_objects: _Optional[int] = ...) -> None: ...

class ListRestorableObjectsRequest(_message.Message):
    __slots__ = ["page_token", "parent"]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    page_token: bytes
    parent: str
    def __init__(self, parent: _Optional[str] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ListRestorableObjectsResponse(_message.Message):
    __slots__ = ["next_page_token", "objects", "revision"]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    next_page_token: bytes
    objects: _containers.RepeatedCompositeFieldContainer[RestorableObject]
    revision: int
    def __init__(self, objects: _Optional[_Iterable[_Union[RestorableObject, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class MacRawRequest(_message.Message):
    __slots__ = ["algorithm", "data", "expected", "name"]
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    algorithm: int
    data: bytes
    expected: bytes
    name: str
    def __init__(self, name: _Optional[str] = ..., algorithm: _Optional[int] = ..., data: _Optional[bytes] = ..., expected: _Optional[bytes] = ...) -> None: ...

class MacRawResponse(_message.Message):
    __slots__ = ["mac", "revision"]
    MAC_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    mac: bytes
    revision: int
    def __init__(self, mac: _Optional[bytes] = ..., revision: _Optional[int] = ...) -> None: ...

class Object(_message.Message):
    __slots__ = ["algorithm", "attributes", "create_time", "kind", "length_bits", "name", "names", "state", "update_time", "usage_mask"]
    ALGORITHM_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    LENGTH_BITS_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    USAGE_MASK_FIELD_NUMBER: _ClassVar[int]
    algorithm: int
    attributes: _containers.RepeatedCompositeFieldContainer[ObjectAttribute]
    create_time: _timestamp_pb2.Timestamp
    kind: ObjectKind
    length_bits: int
    name: str
    names: _containers.RepeatedScalarFieldContainer[str]
    state: ObjectState
    update_time: _timestamp_pb2.Timestamp
    usage_mask: int
    def __init__(self, name: _Optional[str] = ..., kind: _Optional[_Union[ObjectKind, str]] = ..., state: _Optional[_Union[ObjectState, str]] = ..., algorithm: _Optional[int] = ..., length_bits: _Optional[int] = ..., usage_mask: _Optional[int] = ..., names: _Optional[_Iterable[str]] = ..., attributes: _Optional[_Iterable[_Union[ObjectAttribute, _Mapping]]] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., update_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ObjectAttribute(_message.Message):
    __slots__ = ["name", "value"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: bytes
    def __init__(self, name: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class RegisterObjectRequest(_message.Message):
    __slots__ = ["material", "object", "parent", "request_id"]
    MATERIAL_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    material: bytes
    object: Object
    parent: str
    request_id: bytes
    def __init__(self, parent: _Optional[str] = ..., object: _Optional[_Union[Object, _Mapping]] = ..., material: _Optional[bytes] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RegisterObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class RestorableObject(_message.Message):
    __slots__ = ["delete_time", "object"]
    DELETE_TIME_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    delete_time: _timestamp_pb2.Timestamp
    object: Object
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., delete_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class RestoreObjectRequest(_message.Message):
    __slots__ = ["name", "request_id"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RestoreObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class RevokeObjectRequest(_message.Message):
    __slots__ = ["compromised", "name", "request_id"]
    COMPROMISED_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    compromised: bool
    name: str
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., compromised: bool = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RevokeObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class SetObjectQuotaRequest(_message.Message):
    __slots__ = ["objects_max", "parent", "request_id"]
    OBJECTS_MAX_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    objects_max: int
    parent: str
    request_id: bytes
    def __init__(self, parent: _Optional[str] = ..., objects_max: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class SetObjectQuotaResponse(_message.Message):
    __slots__ = ["revision", "tenant"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    tenant: _keys_pb2.Tenant
    def __init__(self, tenant: _Optional[_Union[_keys_pb2.Tenant, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class UpdateObjectRequest(_message.Message):
    __slots__ = ["attributes", "name", "names", "request_id"]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    attributes: _containers.RepeatedCompositeFieldContainer[ObjectAttribute]
    name: str
    names: _containers.RepeatedScalarFieldContainer[str]
    request_id: bytes
    def __init__(self, name: _Optional[str] = ..., names: _Optional[_Iterable[str]] = ..., attributes: _Optional[_Iterable[_Union[ObjectAttribute, _Mapping]]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class UpdateObjectResponse(_message.Message):
    __slots__ = ["object", "revision"]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    object: Object
    revision: int
    def __init__(self, object: _Optional[_Union[Object, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class ObjectKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class ObjectState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class CipherMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
