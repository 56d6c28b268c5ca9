from claviger.v1 import common_pb2 as _common_pb2
from claviger.v1 import keys_pb2 as _keys_pb2
from claviger.v1 import seal_pb2 as _seal_pb2
from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

BACKUP_PROBLEM_EARLIER_BACKUPS_GONE: BackupProblem
BACKUP_PROBLEM_LOST_CHANGES: BackupProblem
BACKUP_PROBLEM_UNSPECIFIED: BackupProblem
DESCRIPTOR: _descriptor.FileDescriptor
MEMBER_ROLE_LEARNER: MemberRole
MEMBER_ROLE_RETIRED: MemberRole
MEMBER_ROLE_UNSPECIFIED: MemberRole
MEMBER_ROLE_VOTER: MemberRole

class BackupPoint(_message.Message):
    __slots__ = ["generation", "revision", "share_epoch"]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    generation: int
    revision: int
    share_epoch: int
    def __init__(self, generation: _Optional[int] = ..., revision: _Optional[int] = ..., share_epoch: _Optional[int] = ...) -> None: ...

class ConfirmSnapshotRequest(_message.Message):
    __slots__ = ["lineage", "point", "problem"]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    POINT_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    lineage: bytes
    point: BackupPoint
    problem: BackupProblem
    def __init__(self, lineage: _Optional[bytes] = ..., point: _Optional[_Union[BackupPoint, _Mapping]] = ..., problem: _Optional[_Union[BackupProblem, str]] = ...) -> None: ...

class ConfirmSnapshotResponse(_message.Message):
    __slots__ = ["recorded"]
    RECORDED_FIELD_NUMBER: _ClassVar[int]
    recorded: bool
    def __init__(self, recorded: bool = ...) -> None: ...

class CreateJoinTicketRequest(_message.Message):
    __slots__ = ["good_for_seconds", "node", "request_id"]
    GOOD_FOR_SECONDS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    good_for_seconds: int
    node: int
    request_id: bytes
    def __init__(self, node: _Optional[int] = ..., good_for_seconds: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class CreateJoinTicketResponse(_message.Message):
    __slots__ = ["expires_ms", "revision", "ticket"]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    expires_ms: int
    revision: int
    ticket: str
    def __init__(self, ticket: _Optional[str] = ..., expires_ms: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class DiskBudget(_message.Message):
    __slots__ = ["audit_bytes", "audit_bytes_per_day", "days_until_full", "history_days", "keep_bytes", "keep_days", "keep_days_min", "reserve_bytes", "reserve_in_use", "top_caller", "top_caller_ratio"]
    AUDIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    AUDIT_BYTES_PER_DAY_FIELD_NUMBER: _ClassVar[int]
    DAYS_UNTIL_FULL_FIELD_NUMBER: _ClassVar[int]
    HISTORY_DAYS_FIELD_NUMBER: _ClassVar[int]
    KEEP_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEEP_DAYS_FIELD_NUMBER: _ClassVar[int]
    KEEP_DAYS_MIN_FIELD_NUMBER: _ClassVar[int]
    RESERVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RESERVE_IN_USE_FIELD_NUMBER: _ClassVar[int]
    TOP_CALLER_FIELD_NUMBER: _ClassVar[int]
    TOP_CALLER_RATIO_FIELD_NUMBER: _ClassVar[int]
    audit_bytes: int
    audit_bytes_per_day: int
    days_until_full: float
    history_days: float
    keep_bytes: int
    keep_days: int
    keep_days_min: int
    reserve_bytes: int
    reserve_in_use: bool
    top_caller: str
    top_caller_ratio: float
    def __init__(self, reserve_bytes: _Optional[int] = ..., reserve_in_use: bool = ..., days_until_full: _Optional[float] = ..., audit_bytes: _Optional[int] = ..., audit_bytes_per_day: _Optional[int] = ..., history_days: _Optional[float] = ..., top_caller: _Optional[str] = ..., top_caller_ratio: _Optional[float] = ..., keep_bytes: _Optional[int] = ..., keep_days: _Optional[int] = ..., keep_days_min: _Optional[int] = ...) -> None: ...

class GetBackupStatusRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetBackupStatusResponse(_message.Message):
    __slots__ = ["confirmed", "generation", "key_policy", "material_revision", "revision", "share_epoch", "slots_revision"]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    KEY_POLICY_FIELD_NUMBER: _ClassVar[int]
    MATERIAL_REVISION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SLOTS_REVISION_FIELD_NUMBER: _ClassVar[int]
    confirmed: BackupPoint
    generation: int
    key_policy: _keys_pb2.KeyPolicy
    material_revision: int
    revision: int
    share_epoch: int
    slots_revision: int
    def __init__(self, confirmed: _Optional[_Union[BackupPoint, _Mapping]] = ..., material_revision: _Optional[int] = ..., share_epoch: _Optional[int] = ..., generation: _Optional[int] = ..., key_policy: _Optional[_Union[_keys_pb2.KeyPolicy, _Mapping]] = ..., revision: _Optional[int] = ..., slots_revision: _Optional[int] = ...) -> None: ...

class GetClusterStatusRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetClusterStatusResponse(_message.Message):
    __slots__ = ["disk_budget", "feature_level", "leader", "lineage", "moving", "node", "nodes", "revision", "roster_epoch", "second_region", "serve_cut_off", "term"]
    DISK_BUDGET_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    MOVING_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROSTER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SECOND_REGION_FIELD_NUMBER: _ClassVar[int]
    SERVE_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    disk_budget: DiskBudget
    feature_level: int
    leader: int
    lineage: bytes
    moving: bool
    node: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    revision: int
    roster_epoch: int
    second_region: SecondRegion
    serve_cut_off: _duration_pb2.Duration
    term: int
    def __init__(self, lineage: _Optional[bytes] = ..., node: _Optional[int] = ..., leader: _Optional[int] = ..., term: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., revision: _Optional[int] = ..., roster_epoch: _Optional[int] = ..., moving: bool = ..., feature_level: _Optional[int] = ..., second_region: _Optional[_Union[SecondRegion, _Mapping]] = ..., disk_budget: _Optional[_Union[DiskBudget, _Mapping]] = ..., serve_cut_off: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ["address", "allow_stale_ms", "applied_index", "auto_unseal", "clock_time", "commit", "cut_off_time_left", "disk", "disk_sync_us", "feature_level", "feature_level_max", "hsm_keys_missing", "key_hash", "last_log_index", "links", "location", "matched_index", "node", "not_serving_reason", "pid", "reachable", "refuses", "reload_failed", "revision", "role", "seated", "serving", "state", "term", "unlocked_slots", "unreachable_cause", "unreadable_records", "version", "votes", "wanted", "witness"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_STALE_MS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    AUTO_UNSEAL_FIELD_NUMBER: _ClassVar[int]
    CLOCK_TIME_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_TIME_LEFT_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    DISK_SYNC_US_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_MAX_FIELD_NUMBER: _ClassVar[int]
    HSM_KEYS_MISSING_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    MATCHED_INDEX_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NOT_SERVING_REASON_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    REFUSES_FIELD_NUMBER: _ClassVar[int]
    RELOAD_FAILED_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SEATED_FIELD_NUMBER: _ClassVar[int]
    SERVING_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    UNLOCKED_SLOTS_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_CAUSE_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_RECORDS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    VOTES_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    WITNESS_FIELD_NUMBER: _ClassVar[int]
    address: str
    allow_stale_ms: int
    applied_index: int
    auto_unseal: str
    clock_time: _timestamp_pb2.Timestamp
    commit: str
    cut_off_time_left: _duration_pb2.Duration
    disk: bytes
    disk_sync_us: int
    feature_level: int
    feature_level_max: int
    hsm_keys_missing: int
    key_hash: bytes
    last_log_index: int
    links: int
    location: str
    matched_index: int
    node: int
    not_serving_reason: str
    pid: int
    reachable: bool
    refuses: bool
    reload_failed: bool
    revision: int
    role: str
    seated: bool
    serving: bool
    state: _seal_pb2.SealState
    term: int
    unlocked_slots: _containers.RepeatedScalarFieldContainer[int]
    unreachable_cause: str
    unreadable_records: int
    version: str
    votes: bool
    wanted: MemberRole
    witness: bool
    def __init__(self, node: _Optional[int] = ..., address: _Optional[str] = ..., reachable: bool = ..., state: _Optional[_Union[_seal_pb2.SealState, str]] = ..., auto_unseal: _Optional[str] = ..., unlocked_slots: _Optional[_Iterable[int]] = ..., hsm_keys_missing: _Optional[int] = ..., allow_stale_ms: _Optional[int] = ..., role: _Optional[str] = ..., term: _Optional[int] = ..., last_log_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., revision: _Optional[int] = ..., version: _Optional[str] = ..., pid: _Optional[int] = ..., wanted: _Optional[_Union[MemberRole, str]] = ..., seated: bool = ..., votes: bool = ..., matched_index: _Optional[int] = ..., key_hash: _Optional[bytes] = ..., disk: _Optional[bytes] = ..., links: _Optional[int] = ..., feature_level: _Optional[int] = ..., location: _Optional[str] = ..., refuses: bool = ..., commit: _Optional[str] = ..., reload_failed: bool = ..., serving: bool = ..., not_serving_reason: _Optional[str] = ..., clock_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., unreadable_records: _Optional[int] = ..., feature_level_max: _Optional[int] = ..., disk_sync_us: _Optional[int] = ..., cut_off_time_left: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., witness: bool = ..., unreachable_cause: _Optional[str] = ...) -> None: ...

class RestoreSnapshotRequest(_message.Message):
    __slots__ = ["data"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    def __init__(self, data: _Optional[bytes] = ...) -> None: ...

class RestoreSnapshotResponse(_message.Message):
    __slots__ = ["generation", "image", "lineage", "node", "revision"]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    IMAGE_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    generation: int
    image: bytes
    lineage: bytes
    node: int
    revision: int
    def __init__(self, lineage: _Optional[bytes] = ..., generation: _Optional[int] = ..., revision: _Optional[int] = ..., image: _Optional[bytes] = ..., node: _Optional[int] = ...) -> None: ...

class RetireMemberRequest(_message.Message):
    __slots__ = ["node", "request_id"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    node: int
    request_id: bytes
    def __init__(self, node: _Optional[int] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RetireMemberResponse(_message.Message):
    __slots__ = ["revision", "roster_epoch", "unconfirmed"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROSTER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    revision: int
    roster_epoch: int
    unconfirmed: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, roster_epoch: _Optional[int] = ..., unconfirmed: _Optional[_Iterable[int]] = ..., revision: _Optional[int] = ...) -> None: ...

class SaveSnapshotRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class SaveSnapshotResponse(_message.Message):
    __slots__ = ["data"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    def __init__(self, data: _Optional[bytes] = ...) -> None: ...

class SecondRegion(_message.Message):
    __slots__ = ["nodes", "revision"]
    NODES_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedScalarFieldContainer[int]
    revision: int
    def __init__(self, nodes: _Optional[_Iterable[int]] = ..., revision: _Optional[int] = ...) -> None: ...

class SetMemberRoleRequest(_message.Message):
    __slots__ = ["in_place_of", "in_place_of_nodes", "node", "nodes", "request_id", "role"]
    IN_PLACE_OF_FIELD_NUMBER: _ClassVar[int]
    IN_PLACE_OF_NODES_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    in_place_of: int
    in_place_of_nodes: _containers.RepeatedScalarFieldContainer[int]
    node: int
    nodes: _containers.RepeatedScalarFieldContainer[int]
    request_id: bytes
    role: MemberRole
    def __init__(self, node: _Optional[int] = ..., role: _Optional[_Union[MemberRole, str]] = ..., in_place_of: _Optional[int] = ..., request_id: _Optional[bytes] = ..., nodes: _Optional[_Iterable[int]] = ..., in_place_of_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class SetMemberRoleResponse(_message.Message):
    __slots__ = ["revision", "roster_epoch"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROSTER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    revision: int
    roster_epoch: int
    def __init__(self, roster_epoch: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class TransferLeaderRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class TransferLeaderResponse(_message.Message):
    __slots__ = ["node"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: int
    def __init__(self, node: _Optional[int] = ...) -> None: ...

class MemberRole(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class BackupProblem(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
