from claviger.v1 import approvals_pb2 as _approvals_pb2
from claviger.v1 import common_pb2 as _common_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor
SEAL_STATE_OPEN: SealState
SEAL_STATE_SEALED: SealState
SEAL_STATE_UNINITIALIZED: SealState
SEAL_STATE_UNSPECIFIED: SealState
SLOTS_REQUIRED_BOTH: SlotsRequired
SLOTS_REQUIRED_EITHER: SlotsRequired
SLOTS_REQUIRED_UNSPECIFIED: SlotsRequired

class AbandonInitializeRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class AbandonInitializeResponse(_message.Message):
    __slots__ = ["node"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: int
    def __init__(self, node: _Optional[int] = ...) -> None: ...

class AcceptedShare(_message.Message):
    __slots__ = ["bearer", "holder", "index", "time"]
    BEARER_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    bearer: str
    holder: str
    index: int
    time: _timestamp_pb2.Timestamp
    def __init__(self, index: _Optional[int] = ..., holder: _Optional[str] = ..., bearer: _Optional[str] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class AddSlotRequest(_message.Message):
    __slots__ = ["node", "request_id"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    node: int
    request_id: bytes
    def __init__(self, request_id: _Optional[bytes] = ..., node: _Optional[int] = ...) -> None: ...

class AddSlotResponse(_message.Message):
    __slots__ = ["revision", "slot"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    slot: int
    def __init__(self, slot: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class BeginRecoveryRequest(_message.Message):
    __slots__ = ["rehearsal", "stay", "unasked"]
    REHEARSAL_FIELD_NUMBER: _ClassVar[int]
    STAY_FIELD_NUMBER: _ClassVar[int]
    UNASKED_FIELD_NUMBER: _ClassVar[int]
    rehearsal: bool
    stay: _containers.RepeatedScalarFieldContainer[int]
    unasked: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, unasked: _Optional[_Iterable[int]] = ..., stay: _Optional[_Iterable[int]] = ..., rehearsal: bool = ...) -> None: ...

class BeginRecoveryResponse(_message.Message):
    __slots__ = ["proof", "recovery"]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_FIELD_NUMBER: _ClassVar[int]
    proof: _common_pb2.ClusterProof
    recovery: Recovery
    def __init__(self, recovery: _Optional[_Union[Recovery, _Mapping]] = ..., proof: _Optional[_Union[_common_pb2.ClusterProof, _Mapping]] = ...) -> None: ...

class BeginResharingRequest(_message.Message):
    __slots__ = ["custodians", "few_spares", "threshold"]
    CUSTODIANS_FIELD_NUMBER: _ClassVar[int]
    FEW_SPARES_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    custodians: _containers.RepeatedCompositeFieldContainer[CustodianKeys]
    few_spares: bool
    threshold: int
    def __init__(self, threshold: _Optional[int] = ..., custodians: _Optional[_Iterable[_Union[CustodianKeys, _Mapping]]] = ..., few_spares: bool = ...) -> None: ...

class BeginResharingResponse(_message.Message):
    __slots__ = ["resharing", "revision", "shares"]
    RESHARING_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    resharing: Resharing
    revision: int
    shares: _containers.RepeatedCompositeFieldContainer[ShareFile]
    def __init__(self, resharing: _Optional[_Union[Resharing, _Mapping]] = ..., shares: _Optional[_Iterable[_Union[ShareFile, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class BeginUnsealRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class BeginUnsealResponse(_message.Message):
    __slots__ = ["ceremony", "host_key", "mandate", "proof", "signature", "statement"]
    CEREMONY_FIELD_NUMBER: _ClassVar[int]
    HOST_KEY_FIELD_NUMBER: _ClassVar[int]
    MANDATE_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    ceremony: Ceremony
    host_key: bytes
    mandate: bytes
    proof: _common_pb2.ClusterProof
    signature: bytes
    statement: bytes
    def __init__(self, ceremony: _Optional[_Union[Ceremony, _Mapping]] = ..., statement: _Optional[bytes] = ..., signature: _Optional[bytes] = ..., host_key: _Optional[bytes] = ..., proof: _Optional[_Union[_common_pb2.ClusterProof, _Mapping]] = ..., mandate: _Optional[bytes] = ...) -> None: ...

class Ceremony(_message.Message):
    __slots__ = ["accepted", "complete", "expire_time", "host", "id", "missing", "open_time", "opener", "threshold"]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    OPENER_FIELD_NUMBER: _ClassVar[int]
    OPEN_TIME_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    accepted: _containers.RepeatedCompositeFieldContainer[AcceptedShare]
    complete: bool
    expire_time: _timestamp_pb2.Timestamp
    host: int
    id: bytes
    missing: _containers.RepeatedScalarFieldContainer[str]
    open_time: _timestamp_pb2.Timestamp
    opener: str
    threshold: int
    def __init__(self, id: _Optional[bytes] = ..., host: _Optional[int] = ..., threshold: _Optional[int] = ..., opener: _Optional[str] = ..., open_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., accepted: _Optional[_Iterable[_Union[AcceptedShare, _Mapping]]] = ..., complete: bool = ..., missing: _Optional[_Iterable[str]] = ...) -> None: ...

class CertificateValidity(_message.Message):
    __slots__ = ["expire_time", "name", "start_time"]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    START_TIME_FIELD_NUMBER: _ClassVar[int]
    expire_time: _timestamp_pb2.Timestamp
    name: str
    start_time: _timestamp_pb2.Timestamp
    def __init__(self, name: _Optional[str] = ..., start_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ConsentToRecoveryRequest(_message.Message):
    __slots__ = ["consent", "mandate"]
    CONSENT_FIELD_NUMBER: _ClassVar[int]
    MANDATE_FIELD_NUMBER: _ClassVar[int]
    consent: ShareSignature
    mandate: bytes
    def __init__(self, mandate: _Optional[bytes] = ..., consent: _Optional[_Union[ShareSignature, _Mapping]] = ...) -> None: ...

class ConsentToRecoveryResponse(_message.Message):
    __slots__ = ["recovery"]
    RECOVERY_FIELD_NUMBER: _ClassVar[int]
    recovery: Recovery
    def __init__(self, recovery: _Optional[_Union[Recovery, _Mapping]] = ...) -> None: ...

class ConsentToResharingRequest(_message.Message):
    __slots__ = ["consent", "proof", "request_id", "resharing", "unproven"]
    CONSENT_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RESHARING_FIELD_NUMBER: _ClassVar[int]
    UNPROVEN_FIELD_NUMBER: _ClassVar[int]
    consent: ShareSignature
    proof: ShareSignature
    request_id: bytes
    resharing: bytes
    unproven: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, resharing: _Optional[bytes] = ..., proof: _Optional[_Union[ShareSignature, _Mapping]] = ..., consent: _Optional[_Union[ShareSignature, _Mapping]] = ..., unproven: _Optional[_Iterable[str]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class ConsentToResharingResponse(_message.Message):
    __slots__ = ["resharing", "revision"]
    RESHARING_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    resharing: Resharing
    revision: int
    def __init__(self, resharing: _Optional[_Union[Resharing, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class CustodianKeys(_message.Message):
    __slots__ = ["duties", "identity", "recipient", "signing_key"]
    DUTIES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    RECIPIENT_FIELD_NUMBER: _ClassVar[int]
    SIGNING_KEY_FIELD_NUMBER: _ClassVar[int]
    duties: bytes
    identity: str
    recipient: str
    signing_key: bytes
    def __init__(self, identity: _Optional[str] = ..., recipient: _Optional[str] = ..., signing_key: _Optional[bytes] = ..., duties: _Optional[bytes] = ...) -> None: ...

class GetCeremonyRequest(_message.Message):
    __slots__ = ["id"]
    ID_FIELD_NUMBER: _ClassVar[int]
    id: bytes
    def __init__(self, id: _Optional[bytes] = ...) -> None: ...

class GetCeremonyResponse(_message.Message):
    __slots__ = ["ceremony"]
    CEREMONY_FIELD_NUMBER: _ClassVar[int]
    ceremony: Ceremony
    def __init__(self, ceremony: _Optional[_Union[Ceremony, _Mapping]] = ...) -> None: ...

class GetRecoveryRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetRecoveryResponse(_message.Message):
    __slots__ = ["proof", "recovery"]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_FIELD_NUMBER: _ClassVar[int]
    proof: _common_pb2.ClusterProof
    recovery: Recovery
    def __init__(self, recovery: _Optional[_Union[Recovery, _Mapping]] = ..., proof: _Optional[_Union[_common_pb2.ClusterProof, _Mapping]] = ...) -> None: ...

class GetResharingRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetResharingResponse(_message.Message):
    __slots__ = ["custodians", "proof", "resharing"]
    CUSTODIANS_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    RESHARING_FIELD_NUMBER: _ClassVar[int]
    custodians: bytes
    proof: _common_pb2.ClusterProof
    resharing: Resharing
    def __init__(self, resharing: _Optional[_Union[Resharing, _Mapping]] = ..., custodians: _Optional[bytes] = ..., proof: _Optional[_Union[_common_pb2.ClusterProof, _Mapping]] = ...) -> None: ...

class GetSealStatusRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class GetSealStatusResponse(_message.Message):
    __slots__ = ["auto_unseal", "caller_certificates", "ceremony", "certificate_expire_time", "certificates", "cluster", "commit", "database_bytes", "disk_free_bytes", "generation", "has_recovery", "has_resharing", "held", "hsm", "lineage", "needed_hsm_probe_us", "node", "not_serving_reason", "region", "rehearsal", "seal_epoch", "sealed_by_operator", "serving", "share_epoch", "shares", "slot_kind", "state", "stays_sealed", "threshold", "version", "waits_for", "witness"]
    AUTO_UNSEAL_FIELD_NUMBER: _ClassVar[int]
    CALLER_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    CEREMONY_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    DATABASE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    HAS_RECOVERY_FIELD_NUMBER: _ClassVar[int]
    HAS_RESHARING_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    HSM_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    NEEDED_HSM_PROBE_US_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NOT_SERVING_REASON_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REHEARSAL_FIELD_NUMBER: _ClassVar[int]
    SEALED_BY_OPERATOR_FIELD_NUMBER: _ClassVar[int]
    SEAL_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SERVING_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    SHARE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SLOT_KIND_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    STAYS_SEALED_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    WITNESS_FIELD_NUMBER: _ClassVar[int]
    auto_unseal: str
    caller_certificates: _containers.RepeatedCompositeFieldContainer[CertificateValidity]
    ceremony: Ceremony
    certificate_expire_time: _timestamp_pb2.Timestamp
    certificates: _containers.RepeatedCompositeFieldContainer[CertificateValidity]
    cluster: str
    commit: str
    database_bytes: int
    disk_free_bytes: int
    generation: int
    has_recovery: bool
    has_resharing: bool
    held: HeldShare
    hsm: str
    lineage: bytes
    needed_hsm_probe_us: int
    node: int
    not_serving_reason: str
    region: str
    rehearsal: bool
    seal_epoch: int
    sealed_by_operator: bool
    serving: bool
    share_epoch: int
    shares: int
    slot_kind: str
    state: SealState
    stays_sealed: str
    threshold: int
    version: str
    waits_for: str
    witness: bool
    def __init__(self, node: _Optional[int] = ..., state: _Optional[_Union[SealState, str]] = ..., cluster: _Optional[str] = ..., region: _Optional[str] = ..., lineage: _Optional[bytes] = ..., generation: _Optional[int] = ..., seal_epoch: _Optional[int] = ..., threshold: _Optional[int] = ..., shares: _Optional[int] = ..., slot_kind: _Optional[str] = ..., ceremony: _Optional[_Union[Ceremony, _Mapping]] = ..., version: _Optional[str] = ..., waits_for: _Optional[str] = ..., share_epoch: _Optional[int] = ..., held: _Optional[_Union[HeldShare, _Mapping]] = ..., hsm: _Optional[str] = ..., auto_unseal: _Optional[str] = ..., stays_sealed: _Optional[str] = ..., commit: _Optional[str] = ..., rehearsal: bool = ..., serving: bool = ..., not_serving_reason: _Optional[str] = ..., certificate_expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., disk_free_bytes: _Optional[int] = ..., database_bytes: _Optional[int] = ..., has_recovery: bool = ..., has_resharing: bool = ..., certificates: _Optional[_Iterable[_Union[CertificateValidity, _Mapping]]] = ..., caller_certificates: _Optional[_Iterable[_Union[CertificateValidity, _Mapping]]] = ..., witness: bool = ..., sealed_by_operator: bool = ..., needed_hsm_probe_us: _Optional[int] = ...) -> None: ...

class HeldShare(_message.Message):
    __slots__ = ["checksum", "index"]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    checksum: bytes
    index: int
    def __init__(self, index: _Optional[int] = ..., checksum: _Optional[bytes] = ...) -> None: ...

class InitializeRequest(_message.Message):
    __slots__ = ["administrators", "approvals", "custodians", "few_spares", "shares_may_be_unproven", "threshold"]
    ADMINISTRATORS_FIELD_NUMBER: _ClassVar[int]
    APPROVALS_FIELD_NUMBER: _ClassVar[int]
    CUSTODIANS_FIELD_NUMBER: _ClassVar[int]
    FEW_SPARES_FIELD_NUMBER: _ClassVar[int]
    SHARES_MAY_BE_UNPROVEN_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    administrators: _containers.RepeatedScalarFieldContainer[str]
    approvals: _approvals_pb2.ApprovalPolicy
    custodians: _containers.RepeatedCompositeFieldContainer[CustodianKeys]
    few_spares: bool
    shares_may_be_unproven: bool
    threshold: int
    def __init__(self, threshold: _Optional[int] = ..., custodians: _Optional[_Iterable[_Union[CustodianKeys, _Mapping]]] = ..., administrators: _Optional[_Iterable[str]] = ..., shares_may_be_unproven: bool = ..., few_spares: bool = ..., approvals: _Optional[_Union[_approvals_pb2.ApprovalPolicy, _Mapping]] = ...) -> None: ...

class InitializeResponse(_message.Message):
    __slots__ = ["lineage", "revision", "shares"]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    lineage: bytes
    revision: int
    shares: _containers.RepeatedCompositeFieldContainer[ShareFile]
    def __init__(self, lineage: _Optional[bytes] = ..., shares: _Optional[_Iterable[_Union[ShareFile, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class ListSharesRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListSharesResponse(_message.Message):
    __slots__ = ["custodians", "proof", "shares", "threshold", "time_ms"]
    CUSTODIANS_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    custodians: bytes
    proof: _common_pb2.ClusterProof
    shares: _containers.RepeatedCompositeFieldContainer[Share]
    threshold: int
    time_ms: int
    def __init__(self, shares: _Optional[_Iterable[_Union[Share, _Mapping]]] = ..., threshold: _Optional[int] = ..., time_ms: _Optional[int] = ..., custodians: _Optional[bytes] = ..., proof: _Optional[_Union[_common_pb2.ClusterProof, _Mapping]] = ...) -> None: ...

class ListSlotsRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListSlotsResponse(_message.Message):
    __slots__ = ["slots"]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    slots: _containers.RepeatedCompositeFieldContainer[Slot]
    def __init__(self, slots: _Optional[_Iterable[_Union[Slot, _Mapping]]] = ...) -> None: ...

class ListTranscriptsRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ListTranscriptsResponse(_message.Message):
    __slots__ = ["transcripts"]
    TRANSCRIPTS_FIELD_NUMBER: _ClassVar[int]
    transcripts: bytes
    def __init__(self, transcripts: _Optional[bytes] = ...) -> None: ...

class MemberAnswer(_message.Message):
    __slots__ = ["address", "answer", "node"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    address: str
    answer: str
    node: int
    def __init__(self, node: _Optional[int] = ..., address: _Optional[str] = ..., answer: _Optional[str] = ...) -> None: ...

class OfferShareRequest(_message.Message):
    __slots__ = ["ceremony", "index", "presence", "proof", "sealed_share", "stays"]
    CEREMONY_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PRESENCE_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    SEALED_SHARE_FIELD_NUMBER: _ClassVar[int]
    STAYS_FIELD_NUMBER: _ClassVar[int]
    ceremony: bytes
    index: int
    presence: bytes
    proof: bytes
    sealed_share: bytes
    stays: bool
    def __init__(self, ceremony: _Optional[bytes] = ..., index: _Optional[int] = ..., sealed_share: _Optional[bytes] = ..., proof: _Optional[bytes] = ..., presence: _Optional[bytes] = ..., stays: bool = ...) -> None: ...

class OfferShareResponse(_message.Message):
    __slots__ = ["ceremony", "opened", "opened_nodes"]
    CEREMONY_FIELD_NUMBER: _ClassVar[int]
    OPENED_FIELD_NUMBER: _ClassVar[int]
    OPENED_NODES_FIELD_NUMBER: _ClassVar[int]
    ceremony: Ceremony
    opened: bool
    opened_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, ceremony: _Optional[_Union[Ceremony, _Mapping]] = ..., opened: bool = ..., opened_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class ProveShareRequest(_message.Message):
    __slots__ = ["proof", "time_ms"]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    proof: ShareSignature
    time_ms: int
    def __init__(self, time_ms: _Optional[int] = ..., proof: _Optional[_Union[ShareSignature, _Mapping]] = ...) -> None: ...

class ProveShareResponse(_message.Message):
    __slots__ = ["revision", "shares", "threshold"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    revision: int
    shares: _containers.RepeatedCompositeFieldContainer[Share]
    threshold: int
    def __init__(self, shares: _Optional[_Iterable[_Union[Share, _Mapping]]] = ..., threshold: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class Recovery(_message.Message):
    __slots__ = ["answers", "given", "mandate", "missing", "missing_entries", "revision", "signed", "snapshot", "threshold", "time", "unasked"]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    GIVEN_FIELD_NUMBER: _ClassVar[int]
    MANDATE_FIELD_NUMBER: _ClassVar[int]
    MISSING_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SIGNED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    UNASKED_FIELD_NUMBER: _ClassVar[int]
    answers: _containers.RepeatedCompositeFieldContainer[MemberAnswer]
    given: bool
    mandate: bytes
    missing: _containers.RepeatedScalarFieldContainer[str]
    missing_entries: int
    revision: int
    signed: _containers.RepeatedCompositeFieldContainer[Signer]
    snapshot: bytes
    threshold: int
    time: _timestamp_pb2.Timestamp
    unasked: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, mandate: _Optional[bytes] = ..., threshold: _Optional[int] = ..., signed: _Optional[_Iterable[_Union[Signer, _Mapping]]] = ..., missing: _Optional[_Iterable[str]] = ..., given: bool = ..., snapshot: _Optional[bytes] = ..., unasked: _Optional[_Iterable[int]] = ..., revision: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., missing_entries: _Optional[int] = ..., answers: _Optional[_Iterable[_Union[MemberAnswer, _Mapping]]] = ...) -> None: ...

class RemoveSlotRequest(_message.Message):
    __slots__ = ["node", "request_id", "slot"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    node: int
    request_id: bytes
    slot: int
    def __init__(self, slot: _Optional[int] = ..., request_id: _Optional[bytes] = ..., node: _Optional[int] = ...) -> None: ...

class RemoveSlotResponse(_message.Message):
    __slots__ = ["revision"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class RequireSlotsRequest(_message.Message):
    __slots__ = ["request_id", "required"]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    required: SlotsRequired
    def __init__(self, required: _Optional[_Union[SlotsRequired, str]] = ..., request_id: _Optional[bytes] = ...) -> None: ...

class RequireSlotsResponse(_message.Message):
    __slots__ = ["revision", "root"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    root: int
    def __init__(self, root: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class Resharing(_message.Message):
    __slots__ = ["agreed", "done", "missing", "proven", "resharing", "threshold", "unproven"]
    AGREED_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    PROVEN_FIELD_NUMBER: _ClassVar[int]
    RESHARING_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    UNPROVEN_FIELD_NUMBER: _ClassVar[int]
    agreed: _containers.RepeatedCompositeFieldContainer[Signer]
    done: bool
    missing: _containers.RepeatedScalarFieldContainer[str]
    proven: _containers.RepeatedCompositeFieldContainer[Signer]
    resharing: bytes
    threshold: int
    unproven: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, resharing: _Optional[bytes] = ..., proven: _Optional[_Iterable[_Union[Signer, _Mapping]]] = ..., unproven: _Optional[_Iterable[str]] = ..., threshold: _Optional[int] = ..., agreed: _Optional[_Iterable[_Union[Signer, _Mapping]]] = ..., missing: _Optional[_Iterable[str]] = ..., done: bool = ...) -> None: ...

class RotateBarrierRequest(_message.Message):
    __slots__ = ["request_id"]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    def __init__(self, request_id: _Optional[bytes] = ...) -> None: ...

class RotateBarrierResponse(_message.Message):
    __slots__ = ["revision", "term"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    revision: int
    term: int
    def __init__(self, term: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class RotateRootRequest(_message.Message):
    __slots__ = ["request_id"]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    request_id: bytes
    def __init__(self, request_id: _Optional[bytes] = ...) -> None: ...

class RotateRootResponse(_message.Message):
    __slots__ = ["revision", "root"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    root: int
    def __init__(self, root: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class SealAllRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class SealAllResponse(_message.Message):
    __slots__ = ["revision", "seal_epoch"]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SEAL_EPOCH_FIELD_NUMBER: _ClassVar[int]
    revision: int
    seal_epoch: int
    def __init__(self, seal_epoch: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class SealNodeRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class SealNodeResponse(_message.Message):
    __slots__ = ["node"]
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: int
    def __init__(self, node: _Optional[int] = ...) -> None: ...

class Share(_message.Message):
    __slots__ = ["barred", "holder", "index", "proven_time"]
    BARRED_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PROVEN_TIME_FIELD_NUMBER: _ClassVar[int]
    barred: bool
    holder: str
    index: int
    proven_time: _timestamp_pb2.Timestamp
    def __init__(self, index: _Optional[int] = ..., holder: _Optional[str] = ..., proven_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., barred: bool = ...) -> None: ...

class ShareFile(_message.Message):
    __slots__ = ["content", "custodian"]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    CUSTODIAN_FIELD_NUMBER: _ClassVar[int]
    content: str
    custodian: str
    def __init__(self, custodian: _Optional[str] = ..., content: _Optional[str] = ...) -> None: ...

class ShareSignature(_message.Message):
    __slots__ = ["index", "own_signature", "signature"]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    OWN_SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    index: int
    own_signature: bytes
    signature: bytes
    def __init__(self, index: _Optional[int] = ..., signature: _Optional[bytes] = ..., own_signature: _Optional[bytes] = ...) -> None: ...

class Signer(_message.Message):
    __slots__ = ["identity", "time"]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    identity: str
    time: _timestamp_pb2.Timestamp
    def __init__(self, identity: _Optional[str] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class Slot(_message.Message):
    __slots__ = ["kind", "node", "number", "opens", "share_epoch", "together"]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    OPENS_FIELD_NUMBER: _ClassVar[int]
    SHARE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    TOGETHER_FIELD_NUMBER: _ClassVar[int]
    kind: str
    node: int
    number: int
    opens: bool
    share_epoch: int
    together: bool
    def __init__(self, number: _Optional[int] = ..., kind: _Optional[str] = ..., node: _Optional[int] = ..., opens: bool = ..., share_epoch: _Optional[int] = ..., together: bool = ...) -> None: ...

class SealState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class SlotsRequired(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
