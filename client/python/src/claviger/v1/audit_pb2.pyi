from claviger.v1 import common_pb2 as _common_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AuditGap(_message.Message):
    __slots__ = ["first", "last"]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class AuditLogStart(_message.Message):
    __slots__ = ["number", "time"]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    number: int
    time: _timestamp_pb2.Timestamp
    def __init__(self, number: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class AuditPage(_message.Message):
    __slots__ = ["address", "caller", "certificate_expire_time", "context", "count", "cut_off", "destination", "destination_key_version", "destination_name", "key_hash", "key_version", "node", "number", "operation", "outcome", "request_id", "resource", "resource_name", "revision", "tenant", "time"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_KEY_VERSION_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    KEY_VERSION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_NAME_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    address: str
    caller: str
    certificate_expire_time: _timestamp_pb2.Timestamp
    context: _containers.RepeatedCompositeFieldContainer[_common_pb2.ContextPair]
    count: int
    cut_off: bool
    destination: str
    destination_key_version: int
    destination_name: str
    key_hash: str
    key_version: int
    node: int
    number: int
    operation: str
    outcome: str
    request_id: str
    resource: str
    resource_name: str
    revision: int
    tenant: str
    time: _timestamp_pb2.Timestamp
    def __init__(self, number: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., caller: _Optional[str] = ..., operation: _Optional[str] = ..., outcome: _Optional[str] = ..., resource: _Optional[str] = ..., revision: _Optional[int] = ..., count: _Optional[int] = ..., destination: _Optional[str] = ..., node: _Optional[int] = ..., key_hash: _Optional[str] = ..., resource_name: _Optional[str] = ..., destination_name: _Optional[str] = ..., address: _Optional[str] = ..., certificate_expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., key_version: _Optional[int] = ..., destination_key_version: _Optional[int] = ..., request_id: _Optional[str] = ..., context: _Optional[_Iterable[_Union[_common_pb2.ContextPair, _Mapping]]] = ..., tenant: _Optional[str] = ..., cut_off: bool = ...) -> None: ...

class AuditRepeats(_message.Message):
    __slots__ = ["counts", "like", "numbers", "request_ids", "revisions", "times_ms"]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    LIKE_FIELD_NUMBER: _ClassVar[int]
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_IDS_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    TIMES_MS_FIELD_NUMBER: _ClassVar[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    like: _containers.RepeatedScalarFieldContainer[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    request_ids: _containers.RepeatedScalarFieldContainer[str]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    times_ms: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, like: _Optional[_Iterable[int]] = ..., numbers: _Optional[_Iterable[int]] = ..., times_ms: _Optional[_Iterable[int]] = ..., counts: _Optional[_Iterable[int]] = ..., revisions: _Optional[_Iterable[int]] = ..., request_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class AuditSearch(_message.Message):
    __slots__ = ["caller", "key", "operations", "page_token", "refused", "role", "since", "until"]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    caller: str
    key: str
    operations: _containers.RepeatedScalarFieldContainer[str]
    page_token: bytes
    refused: bool
    role: str
    since: _timestamp_pb2.Timestamp
    until: _timestamp_pb2.Timestamp
    def __init__(self, since: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., key: _Optional[str] = ..., role: _Optional[str] = ..., caller: _Optional[str] = ..., operations: _Optional[_Iterable[str]] = ..., refused: bool = ..., page_token: _Optional[bytes] = ...) -> None: ...

class AuditSearched(_message.Message):
    __slots__ = ["log_start", "next_page_token", "node", "pages"]
    LOG_START_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PAGES_FIELD_NUMBER: _ClassVar[int]
    log_start: AuditLogStart
    next_page_token: bytes
    node: int
    pages: int
    def __init__(self, node: _Optional[int] = ..., pages: _Optional[int] = ..., next_page_token: _Optional[bytes] = ..., log_start: _Optional[_Union[AuditLogStart, _Mapping]] = ...) -> None: ...

class GetAuditHeadRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetAuditHeadResponse(_message.Message):
    __slots__ = ["head", "node", "pages"]
    HEAD_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PAGES_FIELD_NUMBER: _ClassVar[int]
    head: bytes
    node: int
    pages: int
    def __init__(self, node: _Optional[int] = ..., pages: _Optional[int] = ..., head: _Optional[bytes] = ...) -> None: ...

class ReadAuditRequest(_message.Message):
    __slots__ = ["cursor", "filter", "follow", "last", "tenant"]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    cursor: bytes
    filter: AuditSearch
    follow: bool
    last: int
    tenant: str
    def __init__(self, filter: _Optional[_Union[AuditSearch, _Mapping]] = ..., tenant: _Optional[str] = ..., follow: bool = ..., cursor: _Optional[bytes] = ..., last: _Optional[int] = ...) -> None: ...

class ReadAuditResponse(_message.Message):
    __slots__ = ["at_end", "cursor", "gap", "log_start", "members", "node", "records", "retired_members", "scanned"]
    AT_END_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    GAP_FIELD_NUMBER: _ClassVar[int]
    LOG_START_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    RETIRED_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    SCANNED_FIELD_NUMBER: _ClassVar[int]
    at_end: bool
    cursor: bytes
    gap: AuditGap
    log_start: AuditLogStart
    members: _containers.RepeatedScalarFieldContainer[int]
    node: int
    records: _containers.RepeatedCompositeFieldContainer[AuditPage]
    retired_members: _containers.RepeatedScalarFieldContainer[int]
    scanned: int
    def __init__(self, node: _Optional[int] = ..., gap: _Optional[_Union[AuditGap, _Mapping]] = ..., records: _Optional[_Iterable[_Union[AuditPage, _Mapping]]] = ..., cursor: _Optional[bytes] = ..., scanned: _Optional[int] = ..., at_end: bool = ..., members: _Optional[_Iterable[int]] = ..., log_start: _Optional[_Union[AuditLogStart, _Mapping]] = ..., retired_members: _Optional[_Iterable[int]] = ...) -> None: ...

class TailAuditRequest(_message.Message):
    __slots__ = ["follow", "last", "search"]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    follow: bool
    last: int
    search: AuditSearch
    def __init__(self, last: _Optional[int] = ..., follow: bool = ..., search: _Optional[_Union[AuditSearch, _Mapping]] = ...) -> None: ...

class TailAuditResponse(_message.Message):
    __slots__ = ["page", "repeats", "searched"]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    REPEATS_FIELD_NUMBER: _ClassVar[int]
    SEARCHED_FIELD_NUMBER: _ClassVar[int]
    page: AuditPage
    repeats: AuditRepeats
    searched: AuditSearched
    def __init__(self, page: _Optional[_Union[AuditPage, _Mapping]] = ..., searched: _Optional[_Union[AuditSearched, _Mapping]] = ..., repeats: _Optional[_Union[AuditRepeats, _Mapping]] = ...) -> None: ...
