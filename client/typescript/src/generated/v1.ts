// Generated from the .proto files by `make generate`. Do not edit.

import type { CallOptions, Input, Inputs } from "../types.js";

export type RetryPolicy =
  | "RETRY_POLICY_UNSPECIFIED"
  | "RETRY_POLICY_ALWAYS"
  | "RETRY_POLICY_SEQUENTIAL"
  | "RETRY_POLICY_ONLY_IF_UNSENT";

/** Sets how fresh the data behind a response must be. By default, reads are linearizable: they see every completed change, as if the cluster were a single node. */
export interface ReadOptions {
  /** The node waits until it has reached at least this revision. 0 means no minimum. The call fails with INVALID_ARGUMENT if the cluster never had this revision. After a recovery or a restore, new revisions are higher than all earlier ones. An earlier revision then counts as reached, even if its change was lost. */
  minRevision: bigint;
  /** Allows the node to use data that is up to this many milliseconds old. The age counts from the start of the node's last successful check that its data is current. 0 means a linearizable read. The node treats values above 2,000 as 2,000. */
  allowStaleMs: number;
}

/** One name and value of an encryption context. The context is authenticated together with the ciphertext, so you must pass the same pairs to decrypt. The order of the pairs does not matter, and each name must be unique. A context can have up to 64 pairs and 8 KiB in total. */
export interface ContextPair {
  name: string;
  value: string;
}

/** Wraps an encryption context, so that an unset context differs from an empty one. */
export interface EncryptionContext {
  pairs: ContextPair[];
}

/** The error of one item in a batch or a pipeline. A separate call for that item would fail with the same error. */
export interface ItemError {
  /** The gRPC status code (google.rpc.Code). */
  code: number;
  /** The error reason, as in google.rpc.ErrorInfo. Examples are "disabled", "denied" and "overloaded". */
  reason: string;
  /** A human-readable description of the error. */
  message: string;
}

/** Proves the cluster's configuration to a client that knows the lineage. All fields use the canonical encoding (docs/formats.md, section 11). */
export interface ClusterProof {
  /** The genesis record, which the cluster wrote when it was initialized. The lineage is the hash of this record. */
  founding: Buffer;
  /** All links of the config chain. The signatures on each link are checked against the previous link. */
  links: Buffer[];
  /** The member list that the last link refers to. */
  roster: Buffer;
  /** The number of records in each node's audit log, signed by that node. If a number decreases, the cluster's disks were rolled back. */
  auditHeads: Buffer[];
}

export interface Duration {
  seconds: bigint;
  nanos: number;
}

export interface Timestamp {
  seconds: bigint;
  nanos: number;
}

/** Describes which JWTs belong to a credential. All values must match exactly. */
export interface Subject {
  /** The name of the issuer. */
  issuer: string;
  /** The required value of the issuer's subject claim, up to 512 bytes. From feature level 8, up to 32 credentials can have the same value if their `claims` differ. docs/tokens.md explains how the node chooses among them. */
  value: string;
  /** Up to 8 more claims that the JWT must contain, with their required values. See also `Credential.has_nested_claims`. */
  claims: Record<string, string>;
}

export interface Credential {
  /** The credential's ID: `CLAV`, followed by 16 letters or digits. */
  id: string;
  identity: string;
  /** Identifies the credential in audit records and in DenyCertificate. */
  keyHash: Buffer;
  /** The default tenant for the AWS KMS API. It applies to key names that contain no account ID. May be empty. */
  tenant: string;
  /** The 12-digit AWS account ID of `tenant`. */
  awsAccount: string;
  /** Unset for an access key. */
  subject?: Subject;
  /** Unset if the credential never expires. */
  expireTime?: Timestamp;
  createdBy: string;
  createTime?: Timestamp;
  /** The start of the day (UTC) on which the credential was last used. Unset if no use has been recorded yet. */
  lastUseTime?: Timestamp;
  /** True if the subject was created at feature level 8 or later. A required claim value then also matches an element of a list, and a claim name that starts with `/` is a JSON pointer (RFC 6901). If false, only top-level claims with a single value can match. */
  hasNestedClaims: boolean;
  /** How long a login with this access key lasts. Unset for the default of one hour. */
  loginLifetime?: Duration;
}

export interface CreateCredentialRequest {
  /** The identity that the credential acts as. It must be an identity of the kind `service`, or a workload. */
  identity: string;
  /** The default tenant for the AWS KMS API. It applies to key names that contain no account ID. May be empty. */
  tenant: string;
  subject?: Subject;
  /** How long the credential is valid, up to 100 years. If unset, an access key expires after 90 days, and a subject never expires. */
  lifetime?: Duration;
  /** If true, the credential never expires. You cannot combine this with `lifetime`. */
  neverExpires: boolean;
  requestId: Buffer;
}

export interface CreateCredentialResponse {
  credential?: Credential;
  /** The secret of an access key: 40 letters or digits. The token is `claviger_{id}_{secret}`. The only way to get the secret again is to retry the same request within ten minutes. Therefore, use a random `request_id`, and do not log it. */
  secret: string;
  revision: bigint;
}

export interface DeleteCredentialRequest {
  id: string;
  requestId: Buffer;
}

export interface DeleteCredentialResponse {
  revision: bigint;
}

export interface ListCredentialsRequest {
  /** The maximum number of credentials in a page, up to 256. 0 means 100. */
  pageSize: number;
  pageToken: Buffer;
}

export interface ListCredentialsResponse {
  /** The credentials, in no particular order. Expired credentials stay in the list until you delete them. */
  credentials: Credential[];
  /** Empty on the last page. */
  nextPageToken: Buffer;
  revision: bigint;
}

export interface Issuer {
  name: string;
  /** The required `iss` claim of the issuer's JWTs. If empty, a JWT can have any `iss` claim or none, which JWT-SVIDs need. Two issuers cannot have both the same `iss` and the same key ID. */
  iss: string;
  /** 1 to 8 accepted audiences. A JWT's `aud` claim must contain one of them. */
  audiences: string[];
  /** The name of the claim that identifies the subject. The default is `sub`. You cannot change it while the issuer has subjects. */
  subjectClaim: string;
  /** The maximum age of a JWT, counted from its `iat` claim. Nodes reject an older JWT even if its `exp` time has not passed. The default is 25 hours. */
  maxAge?: Duration;
  /** The identity that may call SetIssuerKeys. This identity can impersonate every subject of the issuer. If empty, the keys are pinned, and only SetIssuer can change them. */
  refresher: string;
  /** The `kid` of each stored key. This field is set only in responses. */
  keyIds: string[];
}

export interface SetIssuerRequest {
  issuer?: Issuer;
  /** A JSON Web Key Set (RFC 7517) of up to 64 KiB. The cluster stores the first 64 usable signing keys, or the first 16 below feature level 8. If empty, the issuer keeps its stored keys. You must send keys if you change `iss`, or if you replace or remove the refresher. A new issuer needs either keys or a refresher. */
  keys: string;
  requestId: Buffer;
}

export interface SetIssuerResponse {
  /** The number of entries in the key set that the cluster did not store. */
  skippedKeys: number;
  revision: bigint;
  /** The first 64 skipped entries. */
  skipped: SkippedKey[];
}

/** An entry of a key set that the cluster did not store. */
export interface SkippedKey {
  /** The entry's position in the key set's `keys` list. Positions start at 1. */
  position: number;
  /** Empty if the entry has no valid `kid`. */
  keyId: string;
  /** A human-readable reason. It is worded to follow the words "the key" in a sentence. */
  reason: string;
}

export interface DeleteIssuerRequest {
  name: string;
  requestId: Buffer;
}

export interface DeleteIssuerResponse {
  revision: bigint;
}

export interface ListIssuersRequest {
}

export interface ListIssuersResponse {
  /** The issuers, sorted by name. */
  issuers: Issuer[];
  revision: bigint;
}

export interface SetIssuerKeysRequest {
  name: string;
  /** A JSON Web Key Set, as in SetIssuerRequest. It must not be empty. */
  keys: string;
  requestId: Buffer;
}

export interface SetIssuerKeysResponse {
  /** False if the issuer already had these keys. In that case, the call changed nothing. */
  changed: boolean;
  /** The number of entries in the key set that the cluster did not store. */
  skippedKeys: number;
  revision: bigint;
  skipped: SkippedKey[];
  /** The `kid` of each key that is stored now. */
  keyIds: string[];
  /** The `kid` of each key that was stored before the call. */
  formerKeyIds: string[];
}

export interface LoginRequest {
  /** How long the login token is valid. The default and the limit is the credential's `login_lifetime`, or else one hour. */
  lifetime?: Duration;
}

export interface LoginResponse {
  token: string;
  /** The time when the login token expires. It is never later than the expiry of the credential. If the caller used a login token for this call, it is also never later than that token's expiry. */
  expireTime?: Timestamp;
}

/** Manages credentials, which let programs authenticate without a certificate. A credential is an access key, or a subject of a JWT issuer. A program that uses a credential acts as the credential's identity, and has that identity's grants. Credentials work only on the ports that are configured under `[tokens]`. A credential does not work while its identity has a cluster role or administers a tenant (docs/tokens.md). Needs feature level 7. */
export interface CredentialsStub {
  /** Creates a credential: an access key, or a subject of an issuer. A cluster can have up to 4,096 credentials. By default, custodians must approve this call. For an access key, the header `claviger-login-lifetime` sets how many seconds a login lasts, up to 32 days. That header needs feature level 10. */
  createCredential(request: Input<CreateCredentialRequest>, options?: CallOptions): Promise<CreateCredentialResponse>;
  /** Deletes a credential. The credential and all its tokens stop working immediately on every node. This call never needs approval. */
  deleteCredential(request: Input<DeleteCredentialRequest>, options?: CallOptions): Promise<DeleteCredentialResponse>;
  /** Lists all credentials, without their secrets. The list is paginated. */
  listCredentials(request: Input<ListCredentialsRequest>, options?: CallOptions): Promise<ListCredentialsResponse>;
  /** Creates an issuer, or replaces the settings of an existing issuer. A cluster can have up to 32 issuers. By default, custodians must approve this call. */
  setIssuer(request: Input<SetIssuerRequest>, options?: CallOptions): Promise<SetIssuerResponse>;
  /** Deletes an issuer. The call fails while the issuer has subjects. It never needs approval. */
  deleteIssuer(request: Input<DeleteIssuerRequest>, options?: CallOptions): Promise<DeleteIssuerResponse>;
  /** Lists all issuers, sorted by name. */
  listIssuers(request: Input<ListIssuersRequest>, options?: CallOptions): Promise<ListIssuersResponse>;
  /** Replaces the public keys of an issuer. Only the issuer's `refresher` can call it, and must authenticate with a certificate. */
  setIssuerKeys(request: Input<SetIssuerKeysRequest>, options?: CallOptions): Promise<SetIssuerKeysResponse>;
  /** Exchanges the caller's token for a login token. The cluster does not store the login token. */
  login(request: Input<LoginRequest>, options?: CallOptions): Promise<LoginResponse>;
}

export interface ApprovalPolicy {
  /** The number of custodians who must approve a call: from 1 up to the share threshold. It must be lower than the number of custodians. */
  approvals: number;
  /** The names of the RPCs that need approval, such as "SetRole". List both SetRole and DeleteRole, or neither. Adding CreateJoinTicket revokes all existing join tickets. You can list these RPCs: UpdateKey, EnableKey, EnableKeyVersion, DestroyKeyVersion, ImportKey, ExportKeyVersion, UpdateTenant, SetRole, DeleteRole, AddGrants, AllowCertificate, CreateCredential, SetIssuer, CreateJoinTicket, SetMemberRole, RetireMember, RotateRoot, AddSlot, RemoveSlot, RequireSlots, RotateBarrier, UpdateAlias and UpdateKeyPolicy. Some entries also cover other RPCs. EnableKey covers EnableKeyVersion. SetRole covers ImportKey, CreateCredential, SetIssuer and AddSecurityKey, and also AddGrants when a cluster administrator calls it. DeleteRole covers RemoveSecurityKey. AttachKey needs approval if ImportKey does. */
  operations: string[];
}

export interface Approval {
  custodian: string;
  /** An Ed25519 signature of the `petition`, created with the custodian's own key (docs/formats.md, "approval"). */
  signature: Buffer;
  time?: Timestamp;
}

export interface ApprovalRequest {
  /** The call, its caller and its expiry time, in the canonical encoding (docs/formats.md, "approval"). The custodian's tool displays and signs these bytes. */
  petition: Buffer;
  approvals: Approval[];
  /** The time when the cluster executed the call. Unset while the call is pending. */
  doneTime?: Timestamp;
  /** The number of approvals that the call needs. It is 0 if the call has already run, if it has expired, or if the custodians have changed. */
  wanted: number;
  /** The existing issuer that a pending SetIssuer call would replace. Only ListApprovals sets this field. The field is not signed. */
  replacedIssuer?: ReplacedIssuer;
}

/** An issuer's current settings and credentials. After the change, these credentials will accept JWTs that match the new settings. */
export interface ReplacedIssuer {
  /** The current settings, without `key_ids`. */
  issuer?: Issuer;
  /** The issuer's credentials. The list is truncated at 16 KiB. */
  credentials: Credential[];
  credentialCount: number;
}

export interface ListApprovalsRequest {
  /** The `next_page_token` of the previous response. */
  pageToken: Buffer;
}

export interface ListApprovalsResponse {
  /** Unset if the cluster has no approval policy. */
  policy?: ApprovalPolicy;
  /** Up to 32 requests per page. */
  requests: ApprovalRequest[];
  nextPageToken: Buffer;
  /** The record that lists the custodians, in the canonical encoding. */
  custodians: Buffer;
  proof?: ClusterProof;
  revision: bigint;
}

export interface ApproveRequestRequest {
  /** The ID of the pending call. It is the first 16 bytes of the SHA-256 hash of the signed bytes. */
  approvedId: Buffer;
  signature: Buffer;
}

export interface ApproveRequestResponse {
  request?: ApprovalRequest;
  revision: bigint;
}

export interface WithdrawRequestRequest {
  /** The ID of the pending call. */
  withdrawnId: Buffer;
  requestId: Buffer;
}

export interface WithdrawRequestResponse {
  revision: bigint;
}

export interface SetApprovalPolicyRequest {
  policy?: ApprovalPolicy;
  requestId: Buffer;
}

export interface SetApprovalPolicyResponse {
  revision: bigint;
}

/** Manages calls that custodians must approve. Such a call first fails with FAILED_PRECONDITION and the reason `unapproved`. After enough custodians have approved the call, send it again. The cluster then executes it once. The second request must be the same as the first, except for its `request_id`. A call must have a `request_id` to wait for approval. */
export interface ApprovalsStub {
  /** Returns the approval policy, the pending calls and the executed calls. Tenant administrators see only their own calls, and do not get the fields `custodians` and `proof`. */
  listApprovals(request: Input<ListApprovalsRequest>, options?: CallOptions): Promise<ListApprovalsResponse>;
  /** Approves one pending call. The custodian signs the approval with their own key. Custodians cannot approve their own requests, unless they appoint an administrator with SetRole. */
  approveRequest(request: Input<ApproveRequestRequest>, options?: CallOptions): Promise<ApproveRequestResponse>;
  /** Withdraws a pending call and discards its approvals. If the caller sends the call again, it needs new approvals. Tenant administrators can withdraw only their own calls. */
  withdrawRequest(request: Input<WithdrawRequestRequest>, options?: CallOptions): Promise<WithdrawRequestResponse>;
  /** Sets which calls need approval, and how many custodians must approve them. An administrator can make the policy stricter without approval. Custodians must approve a change that removes calls from the policy or lowers the number of approvals. */
  setApprovalPolicy(request: Input<SetApprovalPolicyRequest>, options?: CallOptions): Promise<SetApprovalPolicyResponse>;
}

export interface TailAuditRequest {
  /** The number of existing records to send, up to 1,000. */
  last: number;
  follow: boolean;
  /** Set this instead of `last` and `follow` to search the log. The last response has the field `searched`. If `searched` never arrives, the node does not support searches. */
  search?: AuditSearch;
}

/** A filter for records. An unset field matches every record. */
export interface AuditSearch {
  /** Matches records that were written at or after this time. */
  since?: Timestamp;
  /** Matches records that were written before this time. */
  until?: Timestamp;
  /** Matches records about this key, or about a right to use it. The format is `tenants/{tenant}/keys/{key}`. */
  key: string;
  /** Matches records about the roles of this identity. */
  role: string;
  caller: string;
  /** Matches records of any of these operations, such as `Encrypt`. */
  operations: string[];
  /** If true, matches only refused calls. Retryable failures do not count as refusals. */
  refused: boolean;
  /** The `next_page_token` of the previous response. Leave it empty in the first request. Keep all other fields the same in later requests. */
  pageToken: Buffer;
}

export interface TailAuditResponse {
  page?: AuditPage;
  /** Set only in the last message of a search. That message contains no record. */
  searched?: AuditSearched;
  /** Set only if the search has the header `claviger-repeats: 1`, which makes long exports faster. The node then sends about 10,000 records per call. After all `page` messages, it lists the other records here. Sort all records by number to restore their order. */
  repeats?: AuditRepeats;
}

/** Records that equal an earlier record of the same call, except for the fields below. Each list has one item per record. */
export interface AuditRepeats {
  /** The position of the earlier record among the `page` messages of this call, from 0. */
  like: number[];
  numbers: bigint[];
  /** Milliseconds since 1970. */
  timesMs: bigint[];
  counts: bigint[];
  revisions: bigint[];
  requestIds: string[];
}

/** The progress of a search. Each call scans only a part of the log. */
export interface AuditSearched {
  node: bigint;
  /** The number of records that this call scanned. */
  pages: bigint;
  /** Pass this as `page_token` to continue the search. Empty at the end of the log. */
  nextPageToken: Buffer;
  /** Set in the first and the last call of a search. Nodes before 0.5.0 do not set it. */
  logStart?: AuditLogStart;
}

/** The oldest record that the node still has. A search says nothing about earlier times. */
export interface AuditLogStart {
  /** 1 if the log is whole. Otherwise, older files were deleted, moved or compressed. */
  number: bigint;
  time?: Timestamp;
}

export interface AuditPage {
  number: bigint;
  time?: Timestamp;
  /** The caller's identity. Empty if the node did not recognize the caller. */
  caller: string;
  /** The name of the operation, such as `Encrypt`. */
  operation: string;
  /** "ok", or the error reason. */
  outcome: string;
  /** An HMAC of the name of the key or other resource, in hexadecimal. The node computes it with the audit key. Empty if the call has no resource. */
  resource: string;
  revision: bigint;
  /** The number of attempts that this record covers. The node merges a flood of calls into one record. It also merges batch items that would have identical records. */
  count: bigint;
  /** An HMAC like `resource`. For a re-encryption to another key, it identifies the destination key. For a change of rights, it identifies the right that was granted or revoked. Each destination key or right has its own record. */
  destination: string;
  /** The node that owns this audit log. */
  node: bigint;
  /** The SHA-256 hash of the public key in the caller's certificate, in hexadecimal. For a token, it is the credential's `key_hash`. Empty if the caller had neither. */
  keyHash: string;
  /** The name that the HMAC in `resource` identifies. Empty if the cluster no longer stores that name. */
  resourceName: string;
  /** The name that the HMAC in `destination` identifies. Empty if the cluster no longer stores that name. */
  destinationName: string;
  /** The caller's IP address. If the caller connects through a proxy, this is the proxy's address. This field and all fields below it are set only in records that were written at feature level 7 or later. */
  address: string;
  /** The time when the caller's certificate expires. */
  certificateExpireTime?: Timestamp;
  /** The key version that the call used, or 0 if it used none. */
  keyVersion: number;
  /** For a re-encryption, the key version of the new ciphertext. */
  destinationKeyVersion: number;
  /** The value of the header `x-request-id`. If a change has no such header, this is its `request_id` in hexadecimal. */
  requestId: string;
  /** Selected pairs of the encryption context. The node's setting `[audit] context` lists the names to record. A truncated value ends with "…". */
  context: ContextPair[];
  /** The tenant of the key, object or grant. */
  tenant: string;
  /** True if the node was cut off from the leader, and answered from its own records. If `outcome` is a refusal, the caller got UNAVAILABLE. */
  cutOff: boolean;
}

export interface ReadAuditRequest {
  /** If unset, the node sends every record. The filter's `page_token` must be empty. */
  filter?: AuditSearch;
  /** A tenant's name, such as `shop`. If set, the node sends only that tenant's records, and the tenant's administrators can also make the call. If empty, the node reads the whole log. */
  tenant: string;
  /** If true, the node waits for new records at the end of the log. It then sends a message at least every 10 seconds. */
  follow: boolean;
  /** The `cursor` from an earlier response of this node. If empty, the node starts at the oldest record. The node rejects a cursor that is damaged, comes from another node or cluster, or is not in its log. */
  cursor: Buffer;
  /** Set this instead of `cursor` to start with the newest matching records. The value is the number of records, up to 1,000. The node searches only its newest 100,000 records for them. */
  last?: number;
}

export interface ReadAuditResponse {
  /** The node that owns this audit log. */
  node: bigint;
  /** Set if records are missing between the previous cursor and `records`, because their files were deleted or moved. */
  gap?: AuditGap;
  /** The records, sorted by number. The list may be empty. */
  records: AuditPage[];
  /** The position after the last of `records`. Store the records first, and then save the cursor. */
  cursor: Buffer;
  /** The number of records that the node scanned for this message, including records that did not match. */
  scanned: bigint;
  /** True if `cursor` is at the end of the log. If you did not set `follow`, this is the last message. */
  atEnd: boolean;
  /** The nodes of the cluster, without witnesses. Each node has its own audit log. */
  members: bigint[];
  /** Where the log began when the call started. Nodes before 0.5.0 set neither this field nor the next. */
  logStart?: AuditLogStart;
  /** The nodes that have left the cluster. No member has their audit logs. */
  retiredMembers: bigint[];
}

/** The numbers of the first and the last deleted record. */
export interface AuditGap {
  first: bigint;
  last: bigint;
}

export interface GetAuditHeadRequest {
}

export interface GetAuditHeadResponse {
  node: bigint;
  pages: bigint;
  head: Buffer;
}

export interface AuditStub {
  /** Streams the newest records of this node's audit log. If you set `follow`, the node then sends each new record as it is written. If you set `search`, the node sends the matching records from the whole log instead. If you only count calls, add the header `claviger-merge-seconds` to the search, with a period such as 3600. The node may then merge similar records of each period into one. */
  tailAudit(request: Input<TailAuditRequest>, options?: CallOptions): AsyncGenerator<TailAuditResponse>;
  /** Streams the records of this node's audit log, starting at a saved position. You can filter the records, or read only the records of one tenant. The node sends only records that are synced to disk. Needs feature level 7. Without `follow` and `last`, you can add the header `claviger-merge-seconds`, as for `TailAudit`. */
  readAudit(request: Input<ReadAuditRequest>, options?: CallOptions): AsyncGenerator<ReadAuditResponse>;
  /** Returns the number of records in this node's audit log, and the head of the log's hash chain. */
  getAuditHead(request: Input<GetAuditHeadRequest>, options?: CallOptions): Promise<GetAuditHeadResponse>;
}

export type Algorithm =
  | "ALGORITHM_UNSPECIFIED"
  | "ALGORITHM_AES_256_GCM"
  | "ALGORITHM_HMAC_SHA256"
  | "ALGORITHM_HMAC_SHA384"
  | "ALGORITHM_HMAC_SHA512"
  | "ALGORITHM_EC_SIGN_ED25519"
  | "ALGORITHM_EC_SIGN_P256_SHA256"
  | "ALGORITHM_EC_SIGN_P384_SHA384"
  | "ALGORITHM_PQ_SIGN_ML_DSA_44"
  | "ALGORITHM_PQ_SIGN_ML_DSA_65"
  | "ALGORITHM_PQ_SIGN_ML_DSA_87"
  | "ALGORITHM_RSA_SIGN_PSS_2048_SHA256"
  | "ALGORITHM_RSA_SIGN_PSS_3072_SHA256"
  | "ALGORITHM_RSA_SIGN_PSS_4096_SHA256"
  | "ALGORITHM_RSA_SIGN_PSS_4096_SHA512"
  | "ALGORITHM_RSA_SIGN_PKCS1_2048_SHA256"
  | "ALGORITHM_RSA_SIGN_PKCS1_3072_SHA256"
  | "ALGORITHM_RSA_SIGN_PKCS1_4096_SHA256"
  | "ALGORITHM_RSA_SIGN_PKCS1_4096_SHA512"
  | "ALGORITHM_RSA_DECRYPT_OAEP_2048_SHA256"
  | "ALGORITHM_RSA_DECRYPT_OAEP_3072_SHA256"
  | "ALGORITHM_RSA_DECRYPT_OAEP_4096_SHA256"
  | "ALGORITHM_RSA_DECRYPT_OAEP_4096_SHA512"
  | "ALGORITHM_ML_KEM_768"
  | "ALGORITHM_ML_KEM_1024"
  | "ALGORITHM_KEM_XWING"
  | "ALGORITHM_ECDH_X25519"
  | "ALGORITHM_ECDH_P256"
  | "ALGORITHM_ECDH_P384"
  | "ALGORITHM_RSA_OAEP_4096_SHA256_AES_256"
  | "ALGORITHM_RSA_SIGN_2048"
  | "ALGORITHM_RSA_SIGN_3072"
  | "ALGORITHM_RSA_SIGN_4096"
  | "ALGORITHM_RSA_DECRYPT_OAEP_2048"
  | "ALGORITHM_RSA_DECRYPT_OAEP_3072"
  | "ALGORITHM_RSA_DECRYPT_OAEP_4096"
  | "ALGORITHM_EC_SIGN_P521_SHA512"
  | "ALGORITHM_EC_SIGN_SECP256K1_SHA256"
  | "ALGORITHM_TRANSIT_AES_128_GCM"
  | "ALGORITHM_TRANSIT_AES_128_GCM_DERIVED"
  | "ALGORITHM_TRANSIT_AES_128_GCM_CONVERGENT"
  | "ALGORITHM_TRANSIT_AES_256_GCM"
  | "ALGORITHM_TRANSIT_AES_256_GCM_DERIVED"
  | "ALGORITHM_TRANSIT_AES_256_GCM_CONVERGENT"
  | "ALGORITHM_TRANSIT_CHACHA20_POLY1305"
  | "ALGORITHM_TRANSIT_CHACHA20_POLY1305_DERIVED"
  | "ALGORITHM_TRANSIT_CHACHA20_POLY1305_CONVERGENT"
  | "ALGORITHM_TRANSIT_HMAC";

export type ProtectionLevel =
  | "PROTECTION_LEVEL_UNSPECIFIED"
  | "PROTECTION_LEVEL_SOFTWARE"
  | "PROTECTION_LEVEL_HSM";

export type KeyState =
  | "KEY_STATE_UNSPECIFIED"
  | "KEY_STATE_ENABLED"
  | "KEY_STATE_DISABLED";

export type KeyVersionState =
  | "KEY_VERSION_STATE_UNSPECIFIED"
  | "KEY_VERSION_STATE_ENABLED"
  | "KEY_VERSION_STATE_DISABLED"
  | "KEY_VERSION_STATE_DESTROY_SCHEDULED"
  | "KEY_VERSION_STATE_DESTROYED";

export type TransitMove =
  | "TRANSIT_MOVE_UNSPECIFIED"
  | "TRANSIT_MOVE_SHARED"
  | "TRANSIT_MOVE_FINISHED";

export interface Key {
  /** The key's name: `tenants/{tenant}/keys/{key}`. `{key}` matches `[A-Za-z0-9][A-Za-z0-9._-]{0,127}`, and is case-sensitive. */
  name: string;
  /** The key's 16-byte ID. It never changes, and every ciphertext in Claviger's format contains it. */
  id: Buffer;
  algorithm: Algorithm;
  state: KeyState;
  /** The version that encrypts and signs. */
  primaryVersion: number;
  /** The lowest version that can decrypt. */
  minDecryptVersion: number;
  versions: KeyVersion[];
  labels: Record<string, string>;
  createTime?: Timestamp;
  updateTime?: Timestamp;
  /** The revision at which the key was last changed. */
  revision: bigint;
  /** The time between automatic rotations. This field and `next_rotation_time` are unset if the key is not rotated automatically. */
  rotationPeriod?: Duration;
  nextRotationTime?: Timestamp;
  /** The time between DestroyKeyVersion and the deletion of the material. If the tenant's minimum is longer, that minimum applies. */
  destroyScheduledDuration?: Duration;
  deletionProtected: boolean;
  exportable: boolean;
  protectionLevel: ProtectionLevel;
  /** One entry for each version of a key in an HSM. The object of a destroyed version stays in the HSM until you delete it. */
  hsmObjects: HsmObject[];
  /** The time when the key was exempted from the rule `max_rotation_period`. Unset if it is not exempt. */
  exemptTime?: Timestamp;
}

export interface KeyVersion {
  number: number;
  createTime?: Timestamp;
  state: KeyVersionState;
  /** If destruction is scheduled, the earliest time at which it will happen. If the version is destroyed, the time at which it happened. */
  destroyTime?: Timestamp;
  imported: boolean;
  /** The start of the day (UTC) on which the version was last used. Only GetKey returns this field. */
  lastUseTime?: Timestamp;
  /** The start of the day (UTC) on which the version last made a signature or a MAC although a newer version was primary. Only GetKey and ListKeys return this field. */
  lastOldSignatureTime?: Timestamp;
}

/** The private or secret key of one version, in the HSM. */
export interface HsmObject {
  version: number;
  /** The CKA_ID. For an attached version, only GetKey returns this field, and only until the version is destroyed. */
  id: Buffer;
  /** The CKA_LABEL. Empty for an attached version. */
  label: string;
  /** True if the version comes from AttachKey. The cluster cannot know whether a copy of its object exists elsewhere. */
  attached: boolean;
  /** True if AttachKey accepted an object that the HSM may export under wrap. Only GetKey returns this field. */
  exportableUnderWrap: boolean;
  /** True if the version does not encrypt until ConfirmHsmBackup. */
  awaitsBackup: boolean;
}

export interface CreateKeyRequest {
  name: string;
  /** The default is AES-256-GCM. */
  algorithm: Algorithm;
  /** Up to 32 labels. Names and values must match `[a-z0-9][a-z0-9._-]{0,62}`. */
  labels: Record<string, string>;
  /** An optional 16-byte ID that makes retries safe. Choose a new ID for each call, and reuse it when you retry that call. A retry within 24 hours changes nothing and returns the same response. The node rejects a different request with the same ID. */
  requestId: Buffer;
  /** The time between automatic rotations, only for AES-256-GCM keys. It must be at least 24 hours, or 0 for no automatic rotation. If unset, the key gets the tenant's rotation period, or the longest one that the key policy allows. */
  rotationPeriod?: Duration;
  /** The time between DestroyKeyVersion and the deletion of the material. It must be at least 24 hours, and at least the tenant's minimum. The default is the tenant's value, or 30 days if the tenant has none. You cannot change it later. */
  destroyScheduledDuration?: Duration;
  /** While this is true, DestroyKeyVersion fails. */
  deletionProtected: boolean;
  /** If true, the key can be exported with ExportKeyVersion. You cannot change this later. */
  exportable: boolean;
}

export interface CreateKeyResponse {
  key?: Key;
  revision: bigint;
}

export interface GetKeyRequest {
  name: string;
  read?: ReadOptions;
}

export interface GetKeyResponse {
  key?: Key;
  revision: bigint;
  annotations?: KeyAnnotations;
}

export interface ListKeysRequest {
  /** The tenant: `tenants/{tenant}`. */
  parent: string;
  /** The maximum number of keys in a page, up to 256. 0 means 100. A short or empty page does not mean that the list has ended. */
  pageSize: number;
  /** The `next_page_token` of the previous response. Keep `parent` the same. */
  pageToken: Buffer;
  read?: ReadOptions;
}

export interface ListKeysResponse {
  keys: Key[];
  /** Empty on the last page. */
  nextPageToken: Buffer;
  revision: bigint;
  /** The number of keys that are missing from this page because the node cannot decrypt their records. */
  unreadableKeys: number;
  /** The names of the keys on this page whose rotation waits for a backup or for the second region. */
  waitingRotations: string[];
}

export interface UpdateKeyRequest {
  name: string;
  /** If set, replaces all labels. */
  labels?: Labels;
  /** If set, becomes the lowest version that can decrypt. It must be between 1 and the primary version. */
  minDecryptVersion?: number;
  /** The call fails with ABORTED if the key's `revision` differs from this value. 0 skips the check. */
  expectedRevision: bigint;
  requestId: Buffer;
  /** If set, becomes the time between automatic rotations. The period starts at the creation of the newest version. 0 turns automatic rotation off. Only AES-256-GCM and TRANSIT keys, and signing keys with a next version, can have a rotation period. */
  rotationPeriod?: Duration;
  deletionProtected?: boolean;
}

export interface Labels {
  labels: Record<string, string>;
}

export interface UpdateKeyResponse {
  key?: Key;
  revision: bigint;
}

export interface EnableKeyRequest {
  name: string;
  requestId: Buffer;
}

export interface EnableKeyResponse {
  key?: Key;
  revision: bigint;
}

export interface DisableKeyRequest {
  name: string;
  requestId: Buffer;
}

export interface DisableKeyResponse {
  key?: Key;
  revision: bigint;
}

export interface RotateKeyRequest {
  name: string;
  requestId: Buffer;
}

export interface ForceRotateKeyRequest {
  name: string;
  requestId: Buffer;
}

export interface RotateKeyResponse {
  key?: Key;
  revision: bigint;
}

export interface PrepareKeyVersionRequest {
  name: string;
  requestId: Buffer;
}

export interface PrepareKeyVersionResponse {
  /** The updated key. The last entry in its `versions` is the next version. */
  key?: Key;
  revision: bigint;
}

export interface GetPublicKeySetRequest {
  name: string;
  read?: ReadOptions;
}

export interface GetPublicKeySetResponse {
  /** The JWK Set as JSON, with the newest version first. Each `kid` is `{name}/versions/{number}`. */
  jwks: string;
  primaryVersion: number;
  revision: bigint;
}

export interface GetPublicKeyRequest {
  name: string;
  /** The key version. 0 means the primary version. */
  version: number;
  read?: ReadOptions;
}

export interface GetPublicKeyResponse {
  /** A PEM-encoded SubjectPublicKeyInfo, which starts with `-----BEGIN PUBLIC KEY-----`. */
  pem: string;
  algorithm: Algorithm;
  version: number;
  revision: bigint;
}

export interface EnableKeyVersionRequest {
  name: string;
  version: number;
  requestId: Buffer;
}

export interface EnableKeyVersionResponse {
  key?: Key;
  revision: bigint;
}

export interface DisableKeyVersionRequest {
  name: string;
  version: number;
  requestId: Buffer;
}

export interface DisableKeyVersionResponse {
  key?: Key;
  revision: bigint;
}

export interface DestroyKeyVersionRequest {
  name: string;
  version: number;
  requestId: Buffer;
  /** Set this instead of `version` to destroy all enabled and disabled versions. */
  allVersions: boolean;
}

export interface DestroyKeyVersionResponse {
  key?: Key;
  revision: bigint;
}

export interface RestoreKeyVersionRequest {
  name: string;
  version: number;
  requestId: Buffer;
  /** Set this instead of `version` to restore all versions that are scheduled for destruction. */
  allVersions: boolean;
}

export interface RestoreKeyVersionResponse {
  key?: Key;
  revision: bigint;
}

export interface ImportKeyRequest {
  name: string;
  algorithm: Algorithm;
  labels: Record<string, string>;
  /** The name of the key that unwraps `wrapped_key`. It must be in the same tenant, and have the algorithm RSA_OAEP_4096_SHA256_AES_256. Any enabled version of it can unwrap. */
  wrappingKey: string;
  /** The key material, wrapped with the PKCS #11 mechanism CKM_RSA_AES_KEY_WRAP. The first part is a one-time AES-256 key, encrypted with RSA-OAEP and SHA-256. The second part is the material, wrapped with that one-time key using AES-KWP (RFC 5649). The material is raw bytes for AES, HMAC and TRANSIT keys, and DER-encoded PKCS #8 for all other keys. */
  wrappedKey: Buffer;
  /** Optional: the `version_id` that ExportKeyVersion returned in another cluster. If you set it, the version keeps its number and can decrypt its existing ciphertexts. The ID has 36 bytes, and the last 8 bytes are a key check value. For an AES key that a recovery has lost, this field can hold a sample instead: see `AttachKeyRequest.sample`. */
  versionId: Buffer;
  requestId: Buffer;
}

export interface ImportKeyResponse {
  key?: Key;
  revision: bigint;
  /** The version that already held this material. 0 if the call added a version. */
  existingVersion: number;
}

export interface AttachKeyRequest {
  name: string;
  /** An EC_SIGN or RSA_SIGN algorithm that fits the object, or AES_256_GCM for a secret key that can compute HMAC-SHA256. */
  algorithm: Algorithm;
  labels: Record<string, string>;
  /** The CKA_ID of the private or secret key, up to 255 bytes. The object must be sensitive and not extractable. */
  hsmId: Buffer;
  /** Optional: the PEM-encoded public key that the object must match. Without it, the node reads the public key from the token. */
  publicKey: string;
  requestId: Buffer;
  /** Optional: the version's number, for an object whose version was lost in a recovery. 0 means the next number. */
  version: number;
  /** Accepts an extractable object, if it is sensitive. Some devices can back up no other keys. Needs feature level 9. */
  exportableUnderWrap: boolean;
  /** Optional, for an AES key: the first 112 bytes of a ciphertext of the lost version. If that is a stream whose key depends on its context, append the SHA-256 hash of the encoded context. The version gets the ciphertext's IDs and number. The call fails unless the key has made that ciphertext. Nodes before 0.6.0 refuse a sample. */
  sample: Buffer;
}

export interface AttachKeyResponse {
  key?: Key;
  revision: bigint;
}

export interface ConfirmHsmBackupRequest {
  name: string;
  version: number;
  requestId: Buffer;
}

export interface ConfirmHsmBackupResponse {
  key?: Key;
  revision: bigint;
}

export interface ExportKeyVersionRequest {
  name: string;
  version: number;
  /** A PEM-encoded RSA public key of at least 3072 bits. */
  publicKey: string;
  requestId: Buffer;
}

export interface ExportKeyVersionResponse {
  /** The wrapped key material. Pass it to ImportKey together with `algorithm` and `version_id`. */
  wrappedKey: Buffer;
  algorithm: Algorithm;
  versionId: Buffer;
  revision: bigint;
}

export interface Tenant {
  /** The tenant's name: `tenants/{tenant}`. */
  name: string;
  /** The default rotation period for new AES-256-GCM keys. */
  rotationPeriod?: Duration;
  /** The time between DestroyKeyVersion and the deletion of the material. It is the default for new keys, and the minimum for all keys. */
  destroyScheduledDuration?: Duration;
  /** The maximum number of keys. 0 means no quota. Destroyed keys also count, because their names stay reserved. */
  keysMax: number;
  /** The current number of keys. The cluster counts keys only while the tenant has a quota. */
  keys: number;
  /** The maximum number of objects. 0 means no quota. See SetObjectQuota. */
  objectsMax: number;
  /** The current number of objects. The cluster counts objects only while the tenant has an object quota. */
  objects: number;
  /** The tenant's own rules, which hold in addition to the cluster's. Unset if it has none. See UpdateKeyPolicy. */
  keyRules?: KeyRules;
  /** For the tenant's own rules: see KeyPolicy. */
  ruleChangeTimes: Record<string, Timestamp>;
  /** True if the tenant has opted out of the rule `serve_cut_off`. */
  stopsWhenCutOff: boolean;
  transitMove: TransitMove;
}

export interface ListTenantsRequest {
  /** The `next_page_token` of the previous response. */
  pageToken: Buffer;
}

export interface ListTenantsResponse {
  /** Up to 256 names of the form `tenants/{tenant}`, in no particular order. */
  names: string[];
  /** Empty on the last page. */
  nextPageToken: Buffer;
  revision: bigint;
  /** The tenants that have no keys, but have objects. Destroyed objects count while they can be restored. */
  namesWithOnlyObjects: string[];
}

export interface GetTenantRequest {
  name: string;
  read?: ReadOptions;
}

export interface GetTenantResponse {
  tenant?: Tenant;
  revision: bigint;
}

/** Leave a field unset to keep its value. Set a field to 0 to remove the setting. */
export interface UpdateTenantRequest {
  name: string;
  rotationPeriod?: Duration;
  destroyScheduledDuration?: Duration;
  /** The maximum number of keys, up to 100,000. */
  keysMax?: number;
  requestId: Buffer;
}

export interface UpdateTenantResponse {
  tenant?: Tenant;
  revision: bigint;
}

/** The rules for all keys of the cluster. */
export interface KeyPolicy {
  /** A new key version becomes primary only after a confirmed backup holds it, and also the second region if there is one. While these copies are minutes behind, nodes refuse new objects, except certificates and public keys. */
  rotateAfterBackup: boolean;
  /** Unset if there are none. */
  rules?: KeyRules;
  /** When each rule last changed, by its name. A rule that has not changed since feature level 10 is missing. */
  ruleChangeTimes: Record<string, Timestamp>;
  /** Until this time, `rotate_after_backup` refuses no new object. */
  allowObjectsWithoutBackupUntil?: Timestamp;
  /** How long an open learner keeps using keys after it has lost the leader. Unset if it stops at once. */
  serveCutOff?: Duration;
}

/** A call that breaks a rule fails with FAILED_PRECONDITION and the reason `key_policy`. Existing keys keep working. */
export interface KeyRules {
  /** The longest rotation period. Generated AES-256-GCM keys get this period, unless they have a shorter one or are exempt. The cluster gives no other key a period. */
  maxRotationPeriod?: Duration;
  /** The algorithms of new keys. Empty means all. */
  allowedAlgorithms: Algorithm[];
  /** New keys cannot be exportable. */
  forbidExportable: boolean;
  /** ImportKey and AttachKey fail, and so does RegisterObject for a secret key. */
  forbidImport: boolean;
  /** New keys must be in an HSM. */
  requireHsm: boolean;
  /** The shortest time between a request to destroy a key version or an object, and the deletion of its material. */
  minDestroyWait?: Duration;
}

/** Set at least one rule. KeyPolicy and KeyRules describe the rules. Leave a field unset to keep its rule. To remove a rule, set it to 0, false or an empty list. */
export interface UpdateKeyPolicyRequest {
  /** Only for the whole cluster. */
  rotateAfterBackup?: boolean;
  requestId: Buffer;
  /** `tenants/{tenant}`, or empty for the whole cluster. A tenant's rule cannot be looser than the cluster's. */
  tenant: string;
  maxRotationPeriod?: Duration;
  allowedAlgorithms?: AlgorithmList;
  forbidExportable?: boolean;
  forbidImport?: boolean;
  requireHsm?: boolean;
  minDestroyWait?: Duration;
  /** Overrides `rotate_after_backup` for new objects, for up to 7 days from now. 0 ends the override. Only for the whole cluster. This field and the next two need feature level 10. */
  allowObjectsWithoutBackup?: Duration;
  /** The name of a key that must not rotate. `max_rotation_period` no longer applies to it, and its schedule ends. Custodians must approve. Set no other field but `request_id`. */
  exemptKey: string;
  /** The name of a key whose exemption ends. Set no other field but `request_id`. */
  endExemption: string;
  /** Up to 12 hours. Custodians must approve a longer time. A tenant opts out with 0, and opts in again with the cluster's value. Needs feature level 10. */
  serveCutOff?: Duration;
  /** Only for a tenant. True while the Vault server that its keys come from still serves them. False finishes the move: see TransitMove. Needs feature level 10. */
  sharedWithOldServer?: boolean;
}

export interface AlgorithmList {
  algorithms: Algorithm[];
}

export interface UpdateKeyPolicyResponse {
  /** If the request names a tenant, `rules` has only that tenant's own rules. */
  policy?: KeyPolicy;
  revision: bigint;
}

/** Information about a key for people and tools. It does not affect rights, or how the key works. */
export interface KeyAnnotations {
  /** Up to 8,192 characters. */
  description: string;
  /** Up to 50 tags. A name has 1 to 128 characters, and cannot start with `aws:`. A value has up to 256 characters. */
  tags: Record<string, string>;
  /** The short names of the key's aliases, such as `shop/orders`. */
  aliases: string[];
}

export interface CreateKeyWithOptionsRequest {
  key?: CreateKeyRequest;
  /** KeyAnnotations describes the limits of `description` and `tags`. */
  description: string;
  tags: Record<string, string>;
  /** Used if `key.request_id` is empty. */
  requestId: Buffer;
  /** The default is software, and you cannot change it later. Only a cluster administrator can create a key in an HSM. Such a key needs AES_256_GCM, or an EC_SIGN or RSA_SIGN algorithm, and cannot be exportable. The call fails unless most voters can use the new key. An AES key encrypts only after ConfirmHsmBackup. */
  protectionLevel: ProtectionLevel;
}

export interface UpdateKeyAnnotationsRequest {
  name: string;
  /** If set, replaces the description. */
  description?: string;
  /** Tags to add or replace. All other tags stay. */
  setTags: Record<string, string>;
  /** The names of tags to remove. It is not an error if the key has no such tag. */
  removeTags: string[];
  requestId: Buffer;
}

export interface UpdateKeyAnnotationsResponse {
  revision: bigint;
}

export interface Alias {
  /** The alias's name: `tenants/{tenant}/aliases/{alias}`. `{alias}` matches `[A-Za-z0-9/_-]{1,250}`, and cannot start with `aws/`. */
  name: string;
  /** The full name of a key in the same tenant. */
  key: string;
  createTime?: Timestamp;
  updateTime?: Timestamp;
}

export interface CreateAliasRequest {
  /** The alias's name: `tenants/{tenant}/aliases/{alias}`. */
  name: string;
  /** The full name of a key in the same tenant. */
  key: string;
  requestId: Buffer;
}

export interface CreateAliasResponse {
  alias?: Alias;
  revision: bigint;
}

export interface UpdateAliasRequest {
  /** The alias's name: `tenants/{tenant}/aliases/{alias}`. */
  name: string;
  /** The full name of a key in the same tenant. */
  key: string;
  requestId: Buffer;
}

export interface UpdateAliasResponse {
  alias?: Alias;
  revision: bigint;
}

export interface DeleteAliasRequest {
  /** The alias's name: `tenants/{tenant}/aliases/{alias}`. */
  name: string;
  requestId: Buffer;
}

export interface DeleteAliasResponse {
  /** The alias as it was before the call. */
  alias?: Alias;
  revision: bigint;
}

export interface ListAliasesRequest {
  /** The tenant: `tenants/{tenant}`. To get the aliases of one key, use GetKey. */
  parent: string;
  /** The maximum number of aliases in a page, up to 256. 0 means 100. A short or empty page does not mean that the list has ended. */
  pageSize: number;
  /** The `next_page_token` of the previous response. Keep `parent` the same. */
  pageToken: Buffer;
}

export interface ListAliasesResponse {
  aliases: Alias[];
  /** Empty on the last page. */
  nextPageToken: Buffer;
  revision: bigint;
}

export interface KeysStub {
  /** Creates a key and its first version. Fails with ALREADY_EXISTS if the name is taken. */
  createKey(request: Input<CreateKeyRequest>, options?: CallOptions): Promise<CreateKeyResponse>;
  /** Returns a key's metadata, without the key material. */
  getKey(request: Input<GetKeyRequest>, options?: CallOptions): Promise<GetKeyResponse>;
  /** Lists the keys in a tenant that the caller is allowed to see. The list is paginated. */
  listKeys(request: Input<ListKeysRequest>, options?: CallOptions): Promise<ListKeysResponse>;
  /** Changes a key's labels, minimum decryption version, rotation period or deletion protection. */
  updateKey(request: Input<UpdateKeyRequest>, options?: CallOptions): Promise<UpdateKeyResponse>;
  /** Enables a disabled key. */
  enableKey(request: Input<EnableKeyRequest>, options?: CallOptions): Promise<EnableKeyResponse>;
  /** Disables a key. After this call returns, every node rejects new requests that use the key. */
  disableKey(request: Input<DisableKeyRequest>, options?: CallOptions): Promise<DisableKeyResponse>;
  /** Adds a key version and makes it the primary version. Older versions can still decrypt. Rotation works differently if the key has a next version (see PrepareKeyVersion). The next version then becomes primary, and the added version becomes the new next version. If the old next version is not enabled, the added version replaces it, and the primary version does not change. A key in an HSM must have an enabled next version that awaits no backup. That version becomes primary, and no version is added. Under the rule `rotate_after_backup`, the call waits up to 15 seconds until the new version is safe, so give it a long deadline. It then fails with FAILED_PRECONDITION, and repeating it adds no further version. */
  rotateKey(request: Input<RotateKeyRequest>, options?: CallOptions): Promise<RotateKeyResponse>;
  /** Works like RotateKey, but overrides the rule `rotate_after_backup`. Use it after a leak. Needs feature level 9. */
  forceRotateKey(request: Input<ForceRotateKeyRequest>, options?: CallOptions): Promise<RotateKeyResponse>;
  /** Adds a next version to an asymmetric signing key. A next version does not sign until a rotation makes it primary, so you can publish its public key in advance. The call does nothing if the key already has an enabled next version. It also works for an AES key in an HSM. Needs feature level 7. */
  prepareKeyVersion(request: Input<PrepareKeyVersionRequest>, options?: CallOptions): Promise<PrepareKeyVersionResponse>;
  /** Returns a key's public keys as a JWK Set (RFC 7517 section 5). The set contains the newest 16 versions that can verify, including the next version. Needs feature level 7. */
  getPublicKeySet(request: Input<GetPublicKeySetRequest>, options?: CallOptions): Promise<GetPublicKeySetResponse>;
  /** Returns the public key of an enabled key version. */
  getPublicKey(request: Input<GetPublicKeyRequest>, options?: CallOptions): Promise<GetPublicKeyResponse>;
  /** Works like CreateKey, and also sets the key's description, tags and protection level. */
  createKeyWithOptions(request: Input<CreateKeyWithOptionsRequest>, options?: CallOptions): Promise<CreateKeyResponse>;
  /** Changes a key's description, and sets or removes single tags. */
  updateKeyAnnotations(request: Input<UpdateKeyAnnotationsRequest>, options?: CallOptions): Promise<UpdateKeyAnnotationsResponse>;
  /** Gives a key a second name for the AWS KMS API. Other APIs do not resolve aliases, and an alias gives no right. Fails with ALREADY_EXISTS if a key or an alias of the tenant has that name. A key can have up to 50 aliases. */
  createAlias(request: Input<CreateAliasRequest>, options?: CallOptions): Promise<CreateAliasResponse>;
  /** Points an alias to another key of the same type and usage. After this call returns, no new request reaches the old key through the alias. */
  updateAlias(request: Input<UpdateAliasRequest>, options?: CallOptions): Promise<UpdateAliasResponse>;
  /** Deletes an alias, and keeps its key. The call needs approval if UpdateAlias does. */
  deleteAlias(request: Input<DeleteAliasRequest>, options?: CallOptions): Promise<DeleteAliasResponse>;
  /** Lists the aliases of the keys that the caller is allowed to see. The list is paginated. */
  listAliases(request: Input<ListAliasesRequest>, options?: CallOptions): Promise<ListAliasesResponse>;
  /** Enables a disabled key version. */
  enableKeyVersion(request: Input<EnableKeyVersionRequest>, options?: CallOptions): Promise<EnableKeyVersionResponse>;
  /** Disables one key version. Like DisableKey, it takes effect on every node. */
  disableKeyVersion(request: Input<DisableKeyVersionRequest>, options?: CallOptions): Promise<DisableKeyVersionResponse>;
  /** Schedules one or all versions of a key for destruction. The versions stop working immediately. The cluster deletes their material after the key's `destroy_scheduled_duration`. The call fails if the key has deletion protection. You can destroy the primary version only together with all other versions. */
  destroyKeyVersion(request: Input<DestroyKeyVersionRequest>, options?: CallOptions): Promise<DestroyKeyVersionResponse>;
  /** Cancels the scheduled destruction of one or all versions of a key. The restored versions are disabled. */
  restoreKeyVersion(request: Input<RestoreKeyVersionRequest>, options?: CallOptions): Promise<RestoreKeyVersionResponse>;
  /** Creates a key from material that you provide. If an imported key with this name already exists, the call adds a version to it. If the key already holds the material, the call changes nothing. With `version_id`, only the version that it names counts. The header `claviger-created` gives the version an earlier creation time, in seconds since 1970. */
  importKey(request: Input<ImportKeyRequest>, options?: CallOptions): Promise<ImportKeyResponse>;
  /** Creates a key from an object that the nodes' HSM already holds. If a key in the HSM has this name, the call adds the object as its next version. The call needs approval if ImportKey does. Needs feature level 8. */
  attachKey(request: Input<AttachKeyRequest>, options?: CallOptions): Promise<AttachKeyResponse>;
  /** Confirms that a backup of the HSM holds the object of an AES key's version. The version does not encrypt before that. The call fails unless most voters can use the object. Only cluster administrators can call it. Needs feature level 9. */
  confirmHsmBackup(request: Input<ConfirmHsmBackupRequest>, options?: CallOptions): Promise<ConfirmHsmBackupResponse>;
  /** Exports one version of an exportable key, wrapped with an RSA public key that you provide. If the cluster has custodians, they must approve each export. */
  exportKeyVersion(request: Input<ExportKeyVersionRequest>, options?: CallOptions): Promise<ExportKeyVersionResponse>;
  /** Lists the tenants that have keys or objects. The list is paginated. Only administrators and auditors can call it. Needs feature level 6. */
  listTenants(request: Input<ListTenantsRequest>, options?: CallOptions): Promise<ListTenantsResponse>;
  /** Returns a tenant's policy. Every tenant has a policy, which is empty at first. */
  getTenant(request: Input<GetTenantRequest>, options?: CallOptions): Promise<GetTenantResponse>;
  /** Changes a tenant's policy. Only the fields that you set are changed. */
  updateTenant(request: Input<UpdateTenantRequest>, options?: CallOptions): Promise<UpdateTenantResponse>;
  /** Changes the rules for the keys of the cluster, or of one tenant. GetBackupStatus and GetTenant return them. If the cluster has custodians, a threshold of them must approve a change that loosens a rule. Needs feature level 9. */
  updateKeyPolicy(request: Input<UpdateKeyPolicyRequest>, options?: CallOptions): Promise<UpdateKeyPolicyResponse>;
}

export type SealState =
  | "SEAL_STATE_UNSPECIFIED"
  | "SEAL_STATE_UNINITIALIZED"
  | "SEAL_STATE_SEALED"
  | "SEAL_STATE_OPEN";

export type SlotsRequired =
  | "SLOTS_REQUIRED_UNSPECIFIED"
  | "SLOTS_REQUIRED_EITHER"
  | "SLOTS_REQUIRED_BOTH";

export interface GetSealStatusRequest {
}

export interface GetSealStatusResponse {
  node: bigint;
  state: SealState;
  cluster: string;
  region: string;
  /** The 32-byte ID of the cluster. Empty before the cluster is initialized. */
  lineage: Buffer;
  generation: bigint;
  sealEpoch: bigint;
  /** The number of shares that are needed to open the cluster. 0 if the cluster has no custodians. */
  threshold: number;
  /** The total number of shares. 0 if the cluster has no custodians. */
  shares: number;
  /** How the cluster is opened: "custodians" or "static". In both cases, HSMs may also open nodes (see ListSlots). */
  slotKind: string;
  /** The running ceremony, if this node knows of one. */
  ceremony?: Ceremony;
  /** The Claviger version that the node runs. */
  version: string;
  /** Says why the node cannot take part in the cluster or be opened yet. Empty if the node is not waiting. "peers" means that the node is asking the other nodes whether its disk was rolled back. "checkpoint" means that the node received a snapshot, and the other nodes have not confirmed its state yet. */
  waitsFor: string;
  /** Starts at 1, and increases whenever new shares replace the old shares. 0 if the cluster has no custodians. */
  shareEpoch: number;
  /** Identifies the caller's share. Unset if the caller is not a custodian. The caller's share file opens the cluster only if it matches these values. */
  held?: HeldShare;
  /** The state of the node's HSM. It is "ready" if the HSM can use its key, and "away" if it cannot. "wrong_key" has the same meaning as in `auto_unseal`. Empty if the node has no HSM. */
  hsm: string;
  /** Says whether the node can open itself with its HSM or unwrap program. "ready" means that it can. "with_custodians" means that the HSM's key unlocks a slot, but shares are also needed. "needs_custodians" means that custodians must open the node, for example because a person sealed it. "hsm_away" means that the HSM does not work. "no_slot" means that the node has no slot, and the HSM's key unlocks no other slot. "wrong_key" means that the node has slots, but the HSM's key unlocks none of them. "no_hsm" means that the node has slots, but no HSM is configured. The field is empty before the first check, and if the node has neither an HSM nor a slot. */
  autoUnseal: string;
  /** A human-readable reason why the sealed node does not open automatically. Empty if the node is not set up to be opened by an HSM or by its peers. */
  staysSealed: string;
  /** The git commit that the node's program was built from. */
  commit: string;
  /** True if the node is only rehearsing a restore. */
  rehearsal: boolean;
  /** True if the node can serve calls that use keys. A cut-off node reports false, with the reason `cut_off`, although it uses keys and passes `grpc.health.v1`. */
  serving?: boolean;
  /** If the node is not serving, the error reason that calls would get. docs/errors.md lists the reasons. */
  notServingReason: string;
  /** The earliest expiry time among the node's certificates and CAs. */
  certificateExpireTime?: Timestamp;
  /** The free space on the node's data disk, measured every few seconds. Unset if the caller has no cluster role. */
  diskFreeBytes?: bigint;
  /** The size of the node's database, without the audit log. Set together with `disk_free_bytes`. */
  databaseBytes?: bigint;
  /** True if this node is collecting signatures for a recovery. See GetRecovery. */
  hasRecovery?: boolean;
  /** True if new shares are waiting to be proven. See GetResharing. Unset if the node is sealed, or the caller has no cluster role. */
  hasResharing?: boolean;
  /** The node's own certificates, and the CA that expires first in each CA file. */
  certificates: CertificateValidity[];
  /** The newest certificates of up to 1,024 callers that have connected since the node started, if they last less than 360 days or belong to a custodian. Workloads are left out. Only administrators and auditors get this list. */
  callerCertificates: CertificateValidity[];
  /** True if the node never gets the root key. */
  witness: boolean;
  /** True if the node is sealed because an operator has sealed it. A ceremony for a restarted node does not open it. */
  sealedByOperator: boolean;
  /** How long the HSM took to answer its last probe, in microseconds. Set only if the node seals itself without its HSM. */
  neededHsmProbeUs?: bigint;
}

export interface CertificateValidity {
  /** The node's setting, such as `tls.peers.ca`, or the caller's identity. */
  name: string;
  startTime?: Timestamp;
  expireTime?: Timestamp;
}

export interface HeldShare {
  /** The share's index (its x coordinate). */
  index: number;
  /** The 32-byte `checksum` from the share file. */
  checksum: Buffer;
}

export interface CustodianKeys {
  /** The custodian's identity: `spiffe://{domain}/claviger/custodian/{name}`. */
  identity: string;
  /** The custodian's age recipient: `age1...`. */
  recipient: string;
  /** The custodian's Ed25519 public key (32 bytes). */
  signingKey: Buffer;
  /** The custodian's 64-byte signature of the duties that they accept (docs/formats.md, "duties"). `signing_key` verifies it. */
  duties: Buffer;
}

export interface InitializeRequest {
  /** The number of shares that are needed to open the cluster: from 2 up to the number of custodians. If the node is configured with a static slot, send 0 and no custodians. */
  threshold: number;
  custodians: CustodianKeys[];
  /** The identities that become administrators. List at least one. */
  administrators: string[];
  /** Allows CreateKey before all custodians have proven that they have their shares. By default, CreateKey fails until then, so that you find an unusable share before you need it. */
  sharesMayBeUnproven: boolean;
  /** Allows fewer than two spare shares above `threshold`. If fewer than `threshold` shares remain, all data is lost permanently. */
  fewSpares: boolean;
  /** The initial approval policy. If unset, CreateJoinTicket, AddSlot and AllowCertificate need `threshold` approvals. From feature level 7, the cluster adds CreateCredential and SetIssuer to the policy. To turn approvals off, send a policy without operations. */
  approvals?: ApprovalPolicy;
}

export interface ShareFile {
  custodian: string;
  /** The content of the share file. The share is encrypted for the custodian's age recipient, and the rest of the file is plain text. */
  content: string;
}

export interface InitializeResponse {
  lineage: Buffer;
  shares: ShareFile[];
  revision: bigint;
}

export interface AbandonInitializeRequest {
}

export interface AbandonInitializeResponse {
  /** The node that answered. Nodes before 0.5.0 send 0. */
  node: bigint;
}

export interface Ceremony {
  /** The ceremony's ID (16 bytes). */
  id: Buffer;
  /** The node that hosts the ceremony. Custodians encrypt their shares with this node's one-time key. */
  host: bigint;
  threshold: number;
  /** The identity that started the ceremony. */
  opener: string;
  openTime?: Timestamp;
  expireTime?: Timestamp;
  accepted: AcceptedShare[];
  complete: boolean;
  /** The holders who have not offered their shares yet. */
  missing: string[];
}

export interface AcceptedShare {
  index: number;
  /** The custodian that the share belongs to. */
  holder: string;
  /** The identity in the certificate of the caller who submitted the share. */
  bearer: string;
  time?: Timestamp;
}

export interface BeginUnsealRequest {
}

export interface BeginUnsealResponse {
  ceremony?: Ceremony;
  /** Describes the ceremony in the canonical encoding (docs/formats.md, "ceremony key"). It contains the lineage, generation, seal epoch, ceremony ID, host and expiry time. It also contains the one-time public key for encrypting shares. */
  statement: Buffer;
  /** An Ed25519 signature of `statement`, created with the host's identity key. */
  signature: Buffer;
  /** The host's public identity key. The member list and the config chain prove that this key belongs to the lineage. */
  hostKey: Buffer;
  /** Proves that the host is a member of the cluster. */
  proof?: ClusterProof;
  /** The signed mandate, in the canonical encoding. It is set only during a recovery, until the config chain contains the mandate. During that time, a host that was restored from a snapshot is not in any member list. */
  mandate: Buffer;
}

export interface BeginRecoveryRequest {
  /** After a restore from a snapshot, lists up to 64 members that are permanently lost and whose addresses the node does not know. The node refuses to recover if it cannot query a member that is missing from this list. */
  unasked: bigint[];
  /** Up to 64 members that stay in the cluster as learners. All other members leave the cluster. Use this field only if the node recovers from its own disk. The list must include every member that still responds. Each listed member must respond to this node, and must not have a longer log. Needs feature level 3. */
  stay: bigint[];
  /** If true, the node only rehearses the restore of a snapshot, and marks the mandate as a rehearsal. The node then ignores `unasked`. The call fails if the node can reach any node of the snapshot's cluster. A node that does not know this field creates a real mandate, so check the response. */
  rehearsal: boolean;
}

/** A custodian who has signed. Lists of signers are sorted in the order of signing. */
export interface Signer {
  identity: string;
  /** The time of signing, according to the node that received the signature. */
  time?: Timestamp;
}

/** A mandate and the signatures that it has collected so far. */
export interface Recovery {
  /** The mandate, in the canonical encoding (docs/formats.md, "mandate"). It contains the lineage, the new generation and the expiry time. It also identifies the surviving node, its disk and its state. */
  mandate: Buffer;
  /** The number of signatures that the mandate needs. */
  threshold: number;
  /** The custodians who have signed. */
  signed: Signer[];
  /** The custodians who have not signed yet. */
  missing: string[];
  /** True if the mandate has enough signatures. The node then exits. After a restart, it is the only voter. */
  given: boolean;
  /** The snapshot's header, in the canonical encoding (docs/formats.md, "snapshot"). It is set only in a recovery from a snapshot. The mandate contains the header's SHA-256 hash. */
  snapshot: Buffer;
  /** The members in the snapshot whose addresses the node did not know. The node has not checked whether they are still running. Changing this list changes the mandate and its digest. */
  unasked: bigint[];
  /** The last revision in the node's log. Later revisions are lost. It is set only in a recovery from the node's own disk. */
  revision: bigint;
  /** The cluster time of `revision`. */
  time?: Timestamp;
  /** The number of committed log entries that the node knows it is missing. More entries may be lost. */
  missingEntries: bigint;
  /** The results of the node's last attempt to contact the other members. */
  answers: MemberAnswer[];
}

export interface MemberAnswer {
  node: bigint;
  address: string;
  /** A human-readable description of the result. */
  answer: string;
}

export interface BeginRecoveryResponse {
  recovery?: Recovery;
  proof?: ClusterProof;
}

export interface GetRecoveryRequest {
}

export interface GetRecoveryResponse {
  recovery?: Recovery;
  proof?: ClusterProof;
}

export interface ConsentToRecoveryRequest {
  /** The mandate's 32-byte digest (docs/formats.md, "mandate"). */
  mandate: Buffer;
  consent?: ShareSignature;
}

export interface ConsentToRecoveryResponse {
  recovery?: Recovery;
}

export interface GetCeremonyRequest {
  id: Buffer;
}

export interface GetCeremonyResponse {
  ceremony?: Ceremony;
}

export interface OfferShareRequest {
  ceremony: Buffer;
  /** The share's index (its x coordinate). */
  index: number;
  /** The share, encrypted with the ceremony's one-time key. */
  sealedShare: Buffer;
  /** An Ed25519 signature of the ceremony's `statement` and the caller's identity, created with the share's proof key. You need the share to create this signature. */
  proof: Buffer;
  /** An Ed25519 signature of the same data, created with the custodian's own key (docs/formats.md, "presence"). The host decrypts the share, but cannot forge this signature. */
  presence: Buffer;
  /** If true, only this ceremony may use the share. If false, the host may forward the share when custodians have offered their shares to different ceremonies. The signature in `presence` covers this flag. */
  stays: boolean;
}

export interface OfferShareResponse {
  ceremony?: Ceremony;
  /** True if this share completed the ceremony and opened the region. */
  opened: boolean;
  /** The nodes that now have the root key. */
  openedNodes: bigint[];
}

export interface SealNodeRequest {
}

export interface SealNodeResponse {
  /** The node that is now sealed. Nodes before 0.5.0 send 0. */
  node: bigint;
}

export interface RotateRootRequest {
  requestId: Buffer;
}

export interface RotateRootResponse {
  /** The number of the new root key. Numbers start at 1. */
  root: number;
  revision: bigint;
}

export interface Slot {
  /** The slot's number. Numbers start at 1. */
  number: number;
  /** The kind of slot: "custodians", "static", "hsm" or "program". A "program" slot uses an unwrap program instead of an HSM. */
  kind: string;
  /** For an HSM slot, the node whose HSM created the slot. The slot also opens any other node whose HSM has the same key. */
  node: bigint;
  /** True if the slot can open a node now. After SealAll, this is false for HSM slots until custodians have opened the cluster. */
  opens: boolean;
  /** For the custodians' slot, the epoch of the shares that unlock it. Epochs start at 1. */
  shareEpoch: number;
  /** True if this slot cannot open a node alone, because both custodians and an HSM are required. See RequireSlots. */
  together: boolean;
}

export interface AddSlotRequest {
  requestId: Buffer;
  /** The node that owns the HSM. You must send the call to this node. The field shows approving custodians which node gets the slot. */
  node: bigint;
}

export interface AddSlotResponse {
  /** The number of the new slot. */
  slot: number;
  revision: bigint;
}

export interface ListSlotsRequest {
}

export interface ListSlotsResponse {
  /** The slots, sorted by number. */
  slots: Slot[];
}

export interface RemoveSlotRequest {
  slot: number;
  requestId: Buffer;
  /** The node that owns the HSM, as ListSlots reports it. Slot numbers can be reused, so this field shows approving custodians which HSM loses its slot. */
  node: bigint;
}

export interface RemoveSlotResponse {
  revision: bigint;
}

export interface RequireSlotsRequest {
  required: SlotsRequired;
  requestId: Buffer;
}

export interface RequireSlotsResponse {
  /** The number of the new root key. */
  root: number;
  revision: bigint;
}

export interface RotateBarrierRequest {
  requestId: Buffer;
}

export interface RotateBarrierResponse {
  /** The number of the new barrier key, called its term. Numbers start at 1. */
  term: number;
  revision: bigint;
}

export interface Share {
  /** The share's index (its x coordinate). */
  index: number;
  holder: string;
  /** The last time that the holder proved that they have the share. ProveShare, an unseal ceremony and the confirmation of a new share all count as proof. Unset if the holder has never proven it. */
  provenTime?: Timestamp;
  /** True if the holder cannot offer the share. This happens when the holder loses the custodian role, and lasts until new shares replace the old ones. */
  barred: boolean;
}

export interface ListTranscriptsRequest {
}

export interface ListTranscriptsResponse {
  /** A file in the canonical encoding (docs/formats.md, "transcripts"). You need only the lineage to verify it. */
  transcripts: Buffer;
}

export interface ListSharesRequest {
}

export interface ListSharesResponse {
  /** The shares, sorted by index. */
  shares: Share[];
  /** The number of shares that are needed to open the cluster. */
  threshold: number;
  /** The node's current time, in milliseconds since 1970. Pass it to ProveShare. */
  timeMs: bigint;
  /** The record that lists the custodians, in the canonical encoding. */
  custodians: Buffer;
  proof?: ClusterProof;
}

export interface ProveShareRequest {
  /** The time that `proof` signs. It must be within ten minutes of the cluster time. */
  timeMs: bigint;
  /** An Ed25519 signature, created with the share's proof key. It covers the cluster, the current set of shares, the time and the holder (docs/formats.md, "rehearsal"). */
  proof?: ShareSignature;
}

export interface ProveShareResponse {
  /** The updated shares, as ListShares returns them. */
  shares: Share[];
  threshold: number;
  revision: bigint;
}

export interface BeginResharingRequest {
  /** The new threshold: from 2 up to the number of custodians. 0 keeps the current threshold. */
  threshold: number;
  /** The new holders, in the order of their share indexes. An empty list keeps the current holders. */
  custodians: CustodianKeys[];
  /** Allows fewer than two spare shares above `threshold`. If fewer than `threshold` shares remain, all data is lost permanently. */
  fewSpares: boolean;
}

/** The progress of a resharing, which replaces the old shares with new shares. */
export interface Resharing {
  /** The resharing, in the canonical encoding (docs/formats.md, "resharing"). It contains the lineage, the generation, the new holders and the expiry time. */
  resharing: Buffer;
  /** The new holders who have proven that they have their shares. */
  proven: Signer[];
  /** The new holders who have not sent that proof yet. */
  unproven: string[];
  /** The number of current holders who must consent. */
  threshold: number;
  /** The current holders who have consented. */
  agreed: Signer[];
  /** The current holders who have not consented yet. */
  missing: string[];
  /** True once the new shares have replaced the old ones. */
  done: boolean;
}

export interface BeginResharingResponse {
  resharing?: Resharing;
  shares: ShareFile[];
  revision: bigint;
}

export interface GetResharingRequest {
}

export interface GetResharingResponse {
  resharing?: Resharing;
  /** The record that lists the current custodians, in the canonical encoding. */
  custodians: Buffer;
  proof?: ClusterProof;
}

/** A custodian signs each consent with two keys (docs/formats.md, "consent"). */
export interface ShareSignature {
  /** The share's index (its x coordinate). */
  index: number;
  /** An Ed25519 signature, created with the share's proof key. It covers the holder's identity and the action that the holder consents to. You need the share to create this signature. */
  signature: Buffer;
  /** An Ed25519 signature of the same data, created with the custodian's own key. A node cannot forge this signature, even if it has seen the share. */
  ownSignature: Buffer;
}

export interface ConsentToResharingRequest {
  /** The 32-byte digest of the resharing (docs/formats.md, "resharing"). */
  resharing: Buffer;
  /** A signature with the new share. It proves that the holder has the new share. */
  proof?: ShareSignature;
  /** A signature with the old share. It proves that the holder consents. */
  consent?: ShareSignature;
  /** Completes a resharing without some of the proofs. Use it if the old shares are lost. An administrator sets this field instead of `proof` and `consent`, and lists all new holders who have not proven their shares. The new shares then replace the old shares, even after the one-day limit. Three conditions apply. The consents of the old holders must reach the old threshold. The number of proven new shares must reach the new threshold. Custodians must also approve this call, and the approvals must reach the old threshold. */
  unproven: string[];
  /** 16 random bytes that make retries safe, as in CreateKeyRequest. Set this field only together with `unproven`. */
  requestId: Buffer;
}

export interface ConsentToResharingResponse {
  resharing?: Resharing;
  revision: bigint;
}

export interface SealAllRequest {
}

export interface SealAllResponse {
  sealEpoch: bigint;
  revision: bigint;
}

export interface SealStub {
  /** Returns the status of this node. The caller needs a trusted certificate, but no role. The call works without a quorum. */
  getSealStatus(request: Input<GetSealStatusRequest>, options?: CallOptions): Promise<GetSealStatusResponse>;
  /** Initializes a new cluster. The call creates the shares and returns them, each encrypted for its custodian. It succeeds only once. */
  initialize(request: Input<InitializeRequest>, options?: CallOptions): Promise<InitializeResponse>;
  /** Cleans up after an interrupted Initialize. The call fails if the Raft log already contains the initialization. */
  abandonInitialize(request: Input<AbandonInitializeRequest>, options?: CallOptions): Promise<AbandonInitializeResponse>;
  /** Starts an unseal ceremony with this node as the host. If a ceremony is already running, the call returns that ceremony. */
  beginUnseal(request: Input<BeginUnsealRequest>, options?: CallOptions): Promise<BeginUnsealResponse>;
  /** Returns the progress of a ceremony. You can send this call to any node. */
  getCeremony(request: Input<GetCeremonyRequest>, options?: CallOptions): Promise<GetCeremonyResponse>;
  /** Submits one share, encrypted with the ceremony's one-time key. The node verifies the share immediately, without waiting for other shares. */
  offerShare(request: Input<OfferShareRequest>, options?: CallOptions): Promise<OfferShareResponse>;
  /** Starts a recovery, and creates a mandate for the custodians to sign. The mandate allows this node to start the cluster's next generation from its own data, alone or with the members in `stay`. Use this call if most voters are lost, or if you have only a snapshot and have restored it to this node. The call works without a quorum. It fails if a majority of the voters responds, or if another surviving node has a longer log. Send the call again to get the mandate's progress. */
  beginRecovery(request: Input<BeginRecoveryRequest>, options?: CallOptions): Promise<BeginRecoveryResponse>;
  /** Returns the pending mandate, so that custodians can sign it. */
  getRecovery(request: Input<GetRecoveryRequest>, options?: CallOptions): Promise<GetRecoveryResponse>;
  /** Adds one custodian's signature to the mandate. The node exits when it has enough signatures. After you restart the node, it is the only voter, and you open it like any other sealed node. */
  consentToRecovery(request: Input<ConsentToRecoveryRequest>, options?: CallOptions): Promise<ConsentToRecoveryResponse>;
  /** Replaces the root key. The existing slots protect the new root key, so the existing shares still open the cluster. No ceremony is needed, and all nodes keep serving. Keys and ciphertexts do not change. The call fails with UNAVAILABLE if an open node does not accept the new root key. */
  rotateRoot(request: Input<RotateRootRequest>, options?: CallOptions): Promise<RotateRootResponse>;
  /** Adds a slot in which this node's HSM protects the root key. The HSM then opens the node automatically when the node starts. After SealNode or SealAll, custodians must open the node once before the HSM can open it again. */
  addSlot(request: Input<AddSlotRequest>, options?: CallOptions): Promise<AddSlotResponse>;
  /** Lists all slots that protect the root key. */
  listSlots(request: Input<ListSlotsRequest>, options?: CallOptions): Promise<ListSlotsResponse>;
  /** Removes an HSM's slot. The call also rotates the root key, because that HSM may have seen the old root key. */
  removeSlot(request: Input<RemoveSlotRequest>, options?: CallOptions): Promise<RemoveSlotResponse>;
  /** Sets whether custodians and an HSM must open the cluster together, or whether either is enough. The call also rotates the root key. */
  requireSlots(request: Input<RequireSlotsRequest>, options?: CallOptions): Promise<RequireSlotsResponse>;
  /** Rotates the barrier key, which encrypts the stored records. The cluster re-encrypts existing records in the background. It also rotates the barrier key automatically every 90 days, and whenever the root key changes. */
  rotateBarrier(request: Input<RotateBarrierRequest>, options?: CallOptions): Promise<RotateBarrierResponse>;
  /** Lists the holder of each share, and when the holder last proved that they have it. */
  listShares(request: Input<ListSharesRequest>, options?: CallOptions): Promise<ListSharesResponse>;
  /** Proves with a signature that a custodian still has their share. The call does not send the share, and does not open any node. */
  proveShare(request: Input<ProveShareRequest>, options?: CallOptions): Promise<ProveShareResponse>;
  /** Returns the signed records of what custodians did. They cover the last 64 unseal ceremonies, and the custodians' consents to new shares and to recoveries. */
  listTranscripts(request: Input<ListTranscriptsRequest>, options?: CallOptions): Promise<ListTranscriptsResponse>;
  /** Creates new shares, optionally for other holders or with another threshold. Within one day, every new holder must prove that they have their share, and enough current holders must consent to reach the current threshold. The new shares then replace the old shares atomically, and the root key changes. Until then, only the old shares open the cluster. If you send the call again, it invalidates the pending shares. */
  beginResharing(request: Input<BeginResharingRequest>, options?: CallOptions): Promise<BeginResharingResponse>;
  /** Returns the pending resharing. The caller must have a role or be one of the new holders. */
  getResharing(request: Input<GetResharingRequest>, options?: CallOptions): Promise<GetResharingResponse>;
  /** Submits a custodian's signatures for a resharing. The custodian can prove that they have the new share, consent with the old share, or do both. A signature counts only once, even if you send it again. */
  consentToResharing(request: Input<ConsentToResharingRequest>, options?: CallOptions): Promise<ConsentToResharingResponse>;
  /** Seals this node. The node erases its keys from memory before it responds. */
  sealNode(request: Input<SealNodeRequest>, options?: CallOptions): Promise<SealNodeResponse>;
  /** Seals every node in the region. After this call returns, no node serves new requests, with one exception. A node that has not yet learned of the seal can still serve stale reads, until the `allow_stale_ms` of the request or of the node has passed. */
  sealAll(request: Input<SealAllRequest>, options?: CallOptions): Promise<SealAllResponse>;
}

export type MemberRole =
  | "MEMBER_ROLE_UNSPECIFIED"
  | "MEMBER_ROLE_VOTER"
  | "MEMBER_ROLE_LEARNER"
  | "MEMBER_ROLE_RETIRED";

export type BackupProblem =
  | "BACKUP_PROBLEM_UNSPECIFIED"
  | "BACKUP_PROBLEM_LOST_CHANGES"
  | "BACKUP_PROBLEM_EARLIER_BACKUPS_GONE";

export interface GetClusterStatusRequest {
}

export interface GetClusterStatusResponse {
  lineage: Buffer;
  /** The node that sent this response. */
  node: bigint;
  /** The leader, according to the responding node. 0 if that node knows of no leader. */
  leader: bigint;
  term: bigint;
  nodes: NodeStatus[];
  /** The number of transactions that the responding node has applied. */
  revision: bigint;
  /** The epoch of the newest member list. 0 before the cluster is initialized. */
  rosterEpoch: bigint;
  /** True while Raft is changing the set of voters. */
  moving: boolean;
  /** The cluster's feature level, which determines the data formats that nodes may write. It increases automatically when all members run a release that supports the next level. */
  featureLevel: number;
  /** Unset if the cluster has only one region. */
  secondRegion?: SecondRegion;
  /** Unset if the caller has no cluster role. */
  diskBudget?: DiskBudget;
  /** The key policy's rule `serve_cut_off`, by the responding node's records. Unset if the rule is off. */
  serveCutOff?: Duration;
}

/** How the audit log uses the disk of the responding node. */
export interface DiskBudget {
  /** The free space that the node keeps for Raft and for callers with a cluster role. */
  reserveBytes: bigint;
  /** True while only the reserve is left, so that the node refuses the use of keys. */
  reserveInUse: boolean;
  /** The days until only the reserve is left, at the recent rate. Unset if the growth stops before that. */
  daysUntilFull?: number;
  /** The size of the audit files, without their summaries. */
  auditBytes: bigint;
  /** How much the node has recently written to its audit log. */
  auditBytesPerDay: bigint;
  /** The age of the oldest audit record. */
  historyDays: number;
  /** The identity that caused most of the recent audit records. Only administrators and auditors get it. */
  topCaller: string;
  /** That caller's estimated part of the recent audit records, from 0 to 1. */
  topCallerRatio: number;
  /** The node's `[audit] keep_bytes`, or 0 for no limit. */
  keepBytes: bigint;
  /** The node's `[audit] keep_days`, or 0 for no limit. */
  keepDays: bigint;
  /** The node's `[audit] keep_days_min`. */
  keepDaysMin: bigint;
}

/** The members that would take over if most voters were lost. */
export interface SecondRegion {
  nodes: bigint[];
  /** The highest revision that one of them has applied. 0 if none responds. */
  revision: bigint;
}

/** The status of one node. The fields `address`, `pid`, `key_hash` and `disk` are empty if the caller is a workload or has no role. */
export interface NodeStatus {
  node: bigint;
  /** The node's address, from the configuration or as the node announced it. */
  address: string;
  reachable: boolean;
  state: SealState;
  /** Has the same meaning as in GetSealStatusResponse. Empty if the caller has no role. */
  autoUnseal: string;
  /** The slots that the node's HSM or unwrap program has unlocked successfully. Empty if the caller has no role. */
  unlockedSlots: number[];
  /** The number of key versions that the node's HSM should hold, but lacks. Unset if the node is sealed or has not checked yet, and if the caller has no role. */
  hsmKeysMissing?: number;
  /** The node's setting `[protocols] allow_stale_ms`. 0 if the setting is off, or if the node is unreachable. */
  allowStaleMs: number;
  /** The node's Raft role: "leader", "follower", "candidate" or "learner". It is "unknown" if the node is unreachable. */
  role: string;
  term: bigint;
  lastLogIndex: bigint;
  appliedIndex: bigint;
  revision: bigint;
  version: string;
  /** The node's process ID on its host. */
  pid: number;
  /** The node's role in the newest member list. Unspecified before the cluster is initialized. */
  wanted: MemberRole;
  /** True if the node is in the Raft membership. */
  seated: boolean;
  /** True if the node is a voter in the Raft membership. */
  votes: boolean;
  /** The highest log index that is known to match the leader's log, or 0 if unknown. Only the leader knows this value. */
  matchedIndex: bigint;
  /** The SHA-256 hash of the node's identity key. */
  keyHash: Buffer;
  /** The ID of the disk that the node was enrolled with. */
  disk: Buffer;
  /** The number of config chain links that the node has applied. */
  links: bigint;
  /** The highest feature level that the node's release supports. 0 if the node has not responded. */
  featureLevel: number;
  /** The node's configured location, or empty if it has none. If the node is unreachable, this is its last known location. */
  location: string;
  /** True if the node is running, but rejects requests from the node that you called. For example, the node that you called may no longer be a member. `reachable` is then false. */
  refuses: boolean;
  /** The git commit that the node's program was built from. Empty if the node is unreachable. */
  commit: string;
  /** True if the node could not load its newest certificate files. The node keeps running with the old certificates, but a restart would fail. */
  reloadFailed: boolean;
  /** Has the same meaning as in GetSealStatusResponse. Unset if the node is unreachable. */
  serving?: boolean;
  /** Has the same meaning as in GetSealStatusResponse, with one more reason. "diverged" means that the node has missed a change that the responding node has applied. This reason overrides the node's own report. */
  notServingReason: string;
  /** The time on the node's clock when it responded. Unset if the node is unreachable. */
  clockTime?: Timestamp;
  /** The number of records that the node has skipped since it was opened, because it cannot decrypt them. */
  unreadableRecords: bigint;
  /** The node's setting `[node] feature_level_max`, above which the cluster's feature level does not rise. 0 if it is not set. */
  featureLevelMax: number;
  /** How long the node's disk has recently taken for a sync, in microseconds. Unset if the node is unreachable, or older than 0.5.0. */
  diskSyncUs?: bigint;
  /** How long the node may use keys without a leader, from now on. Set for a learner that holds a lease under the rule `serve_cut_off`, also if the learner is unreachable or retired. */
  cutOffTimeLeft?: Duration;
  /** True if the node never gets the root key. */
  witness: boolean;
  /** Why the node that you called cannot connect to this node, in words. Empty if it can, or if it does not know why. */
  unreachableCause: string;
}

export interface TransferLeaderRequest {
}

export interface TransferLeaderResponse {
  /** The node that was the leader. Nodes before 0.5.0 send 0. */
  node: bigint;
}

export interface CreateJoinTicketRequest {
  /** The number for the new node. It must never have been used in this cluster. */
  node: bigint;
  /** How long the ticket is valid, in seconds. The maximum is one week. */
  goodForSeconds: number;
  requestId: Buffer;
}

export interface CreateJoinTicketResponse {
  /** The ticket, as one line of text. A node can use it once, to join with the requested number. */
  ticket: string;
  /** The cluster time at which the ticket expires, in milliseconds since 1970. */
  expiresMs: bigint;
  revision: bigint;
}

export interface SetMemberRoleRequest {
  node: bigint;
  /** The new role: voter or learner. */
  role: MemberRole;
  /** A voter that becomes a learner in the same step, or 0 for none. */
  inPlaceOf: bigint;
  requestId: Buffer;
  /** Set this instead of `node` to change several nodes in one step. List each node only once. */
  nodes: bigint[];
  /** Set this instead of `in_place_of` to make several voters learners in the same step. The list can be longer or shorter than `nodes`. */
  inPlaceOfNodes: bigint[];
}

export interface SetMemberRoleResponse {
  rosterEpoch: bigint;
  revision: bigint;
}

export interface RetireMemberRequest {
  node: bigint;
  requestId: Buffer;
}

export interface RetireMemberResponse {
  rosterEpoch: bigint;
  /** The members that did not confirm the removal within a few seconds. Until they confirm it, they may still accept messages from the retired node. */
  unconfirmed: bigint[];
  revision: bigint;
}

export interface SaveSnapshotRequest {
}

export interface SaveSnapshotResponse {
  /** The next bytes of the file. docs/formats.md describes the format under "Snapshots". */
  data: Buffer;
}

export interface ConfirmSnapshotRequest {
  /** The 32-byte lineage from the stored snapshot's header. The call fails with INVALID_ARGUMENT if it belongs to another cluster. */
  lineage: Buffer;
  /** The state in the snapshot. Without it, the backup makes no key version safe. The call fails with INVALID_ARGUMENT if the cluster's current generation cannot have had this state. Nodes of 0.4.0 refuse this field. */
  point?: BackupPoint;
  /** What is wrong in the backups' destination. The audit log records it for `claviger doctor`. Nodes before 0.6.0 refuse this field. */
  problem: BackupProblem;
}

export interface ConfirmSnapshotResponse {
  /** True if the cluster has recorded this point, or a later one. False on a sealed node, and below feature level 9. */
  recorded: boolean;
}

/** The state that a backup holds. */
export interface BackupPoint {
  generation: bigint;
  revision: bigint;
  /** The epoch of the shares that open the backup. 0 in a cluster without custodians. */
  shareEpoch: number;
}

export interface GetBackupStatusRequest {
}

export interface GetBackupStatusResponse {
  /** The confirmed backup with the highest revision. Unset if there is none. */
  confirmed?: BackupPoint;
  /** The last revision that added material of a key or an object. A backup with a lower revision lacks that material. */
  materialRevision: bigint;
  /** The epoch of the current shares. */
  shareEpoch: number;
  generation: bigint;
  keyPolicy?: KeyPolicy;
  revision: bigint;
  /** The last revision that changed a slot. A backup with a lower revision may need other HSMs to open. 0 from nodes before 0.6.0. */
  slotsRevision: bigint;
}

export interface RestoreSnapshotRequest {
  /** The next bytes of the file. */
  data: Buffer;
}

export interface RestoreSnapshotResponse {
  /** The 32-byte ID of the snapshot's cluster. */
  lineage: Buffer;
  generation: bigint;
  /** The revision of the last change in the snapshot. */
  revision: bigint;
  /** The SHA-256 hash of the snapshot's header. The mandate contains this hash. */
  image: Buffer;
  /** The node that holds the snapshot. Nodes before 0.5.0 send 0. */
  node: bigint;
}

export interface ClusterStub {
  /** Returns the status of all nodes, as this node sees it. The call works without a quorum. */
  getClusterStatus(request: Input<GetClusterStatusRequest>, options?: CallOptions): Promise<GetClusterStatusResponse>;
  /** Transfers leadership to the most up-to-date follower. Fails with FAILED_PRECONDITION if this node is not the leader. */
  transferLeader(request: Input<TransferLeaderRequest>, options?: CallOptions): Promise<TransferLeaderResponse>;
  /** Creates a single-use ticket that lets one node join the cluster with a given node number. The node joins as a learner. */
  createJoinTicket(request: Input<CreateJoinTicketRequest>, options?: CallOptions): Promise<CreateJoinTicketResponse>;
  /** Makes a node a voter or a learner. The cluster then updates the Raft membership automatically, and GetClusterStatus shows when it has finished. A new voter starts to vote after it has caught up. The call fails with UNAVAILABLE while the previous change is in progress. */
  setMemberRole(request: Input<SetMemberRoleRequest>, options?: CallOptions): Promise<SetMemberRoleResponse>;
  /** Removes a learner from the cluster permanently. The other nodes ignore the retired node, and you cannot reuse its number, disk or key. The cluster also replaces its transaction key and its audit key. */
  retireMember(request: Input<RetireMemberRequest>, options?: CallOptions): Promise<RetireMemberResponse>;
  /** Streams a snapshot of the cluster's state as a file. The file contains the encrypted data, the config chain, and proofs for both. The call fails with UNAVAILABLE if this node is already sending two snapshots. You must start again if the download is interrupted or takes more than an hour. */
  saveSnapshot(request: Input<SaveSnapshotRequest>, options?: CallOptions): AsyncGenerator<SaveSnapshotResponse>;
  /** Reports that the caller has stored a snapshot, read it back and verified it. The node writes an audit record, also while it is sealed. An open node also records `point`. The call fails with FAILED_PRECONDITION below feature level 8. */
  confirmSnapshot(request: Input<ConfirmSnapshotRequest>, options?: CallOptions): Promise<ConfirmSnapshotResponse>;
  /** Returns the newest confirmed backup, and what a backup must hold. Backup programs poll this call, so a successful call leaves no audit record. Needs feature level 9. */
  getBackupStatus(request: Input<GetBackupStatusRequest>, options?: CallOptions): Promise<GetBackupStatusResponse>;
  /** Uploads a snapshot file to a node that does not belong to a cluster. The node verifies the whole file before it responds. It uses the snapshot only after the custodians have signed a mandate (see BeginRecovery). If the node exits before then, you must upload the snapshot again. */
  restoreSnapshot(requests: Inputs<RestoreSnapshotRequest>, options?: CallOptions): Promise<RestoreSnapshotResponse>;
}

export type SignatureFormat =
  | "SIGNATURE_FORMAT_UNSPECIFIED"
  | "SIGNATURE_FORMAT_DER"
  | "SIGNATURE_FORMAT_JWS";

export type SignaturePadding =
  | "SIGNATURE_PADDING_UNSPECIFIED"
  | "SIGNATURE_PADDING_PKCS1"
  | "SIGNATURE_PADDING_PSS";

export type SignatureHash =
  | "SIGNATURE_HASH_UNSPECIFIED"
  | "SIGNATURE_HASH_SHA256"
  | "SIGNATURE_HASH_SHA384"
  | "SIGNATURE_HASH_SHA512";

export type SaltLength =
  | "SALT_LENGTH_UNSPECIFIED"
  | "SALT_LENGTH_DIGEST"
  | "SALT_LENGTH_MAX";

export interface EncryptRequest {
  /** The key's name: `tenants/{tenant}/keys/{key}`. */
  name: string;
  plaintext: Buffer;
  context: ContextPair[];
  /** Leave this unset in a batch item. The batch's own `read` applies to all items. */
  read?: ReadOptions;
}

export interface EncryptResponse {
  ciphertext: Buffer;
  /** The key version that encrypted the data. */
  version: number;
  /** The revision of the cluster's state that the node used for this response. */
  revision: bigint;
}

export interface DecryptRequest {
  name: string;
  ciphertext: Buffer;
  context: ContextPair[];
  /** Leave this unset in a batch item. The batch's own `read` applies to all items. */
  read?: ReadOptions;
  /** The key version to decrypt with. Set it only for RSA and TRANSIT keys, whose ciphertexts do not contain a version number. 0 means the primary version. */
  version: number;
}

export interface DecryptResponse {
  plaintext: Buffer;
  /** The key version that encrypted the data. */
  version: number;
  revision: bigint;
}

export interface ReEncryptRequest {
  /** The source key, which encrypted `ciphertext`. */
  name: string;
  ciphertext: Buffer;
  /** The context that was used to encrypt the data. */
  context: ContextPair[];
  /** The key to encrypt with. If empty, the node uses the source key. */
  destination: string;
  /** The context of the new ciphertext. It may have no pairs. If unset, the context does not change. */
  newContext?: EncryptionContext;
  /** Leave this unset in a batch item. The batch's own `read` applies to all items. */
  read?: ReadOptions;
  /** The version of the source key. Set it only for RSA and TRANSIT keys. 0 means the primary version. */
  sourceVersion: number;
}

export interface ReEncryptResponse {
  ciphertext: Buffer;
  /** The key version that encrypted the new ciphertext. */
  version: number;
  /** The key version that encrypted the old ciphertext. */
  sourceVersion: number;
  revision: bigint;
}

export interface BatchEncryptRequest {
  requests: EncryptRequest[];
  read?: ReadOptions;
}

export interface BatchEncryptResponse {
  /** One result for each request, in the same order as the requests. */
  results: BatchEncryptResult[];
  /** The revision of the cluster's state that the node used for all results. */
  revision: bigint;
}

export interface BatchEncryptResult {
  response?: EncryptResponse;
  error?: ItemError;
}

export interface BatchDecryptRequest {
  requests: DecryptRequest[];
  read?: ReadOptions;
}

export interface BatchDecryptResponse {
  /** One result for each request, in the same order as the requests. */
  results: BatchDecryptResult[];
  /** The revision of the cluster's state that the node used for all results. */
  revision: bigint;
}

export interface BatchDecryptResult {
  response?: DecryptResponse;
  error?: ItemError;
}

export interface BatchReEncryptRequest {
  requests: ReEncryptRequest[];
  read?: ReadOptions;
}

export interface BatchReEncryptResponse {
  /** One result for each request, in the same order as the requests. */
  results: BatchReEncryptResult[];
  /** The revision of the cluster's state that the node used for all results. */
  revision: bigint;
}

export interface BatchReEncryptResult {
  response?: ReEncryptResponse;
  error?: ItemError;
}

export interface PipelineRequest {
  /** Any number that helps you match the response to this request. The node only copies it into the response. */
  id: bigint;
  encrypt?: EncryptRequest;
  decrypt?: DecryptRequest;
  reEncrypt?: ReEncryptRequest;
}

export interface PipelineResponse {
  /** The `id` of the request. */
  id: bigint;
  encrypt?: EncryptResponse;
  decrypt?: DecryptResponse;
  reEncrypt?: ReEncryptResponse;
  error?: ItemError;
  /** True if the node is cut off from the leader. Other calls report this with the header `claviger-cut-off`. */
  cutOff: boolean;
}

export interface EncryptStreamRequest {
  /** Set this in the first request, and in no other. */
  start?: EncryptStreamStart;
  /** The next 1 to 131,072 bytes of the plaintext. */
  plaintext?: Buffer;
}

export interface EncryptStreamStart {
  name: string;
  context: ContextPair[];
  /** The node waits until it has reached at least this revision. */
  minRevision: bigint;
}

export interface EncryptStreamResponse {
  /** Only the first response has this field. */
  started?: EncryptStreamStarted;
  /** The next bytes of the ciphertext. */
  ciphertext?: Buffer;
}

export interface EncryptStreamStarted {
  /** The first 112 bytes of the ciphertext. */
  header: Buffer;
  /** The key version that encrypts the data. */
  version: number;
  revision: bigint;
}

export interface DecryptStreamRequest {
  /** Set this in the first request, and in no other. */
  start?: DecryptStreamStart;
  /** The next 1 to 131,072 bytes of the ciphertext, starting after the header. */
  ciphertext?: Buffer;
}

export interface DecryptStreamStart {
  name: string;
  /** The context that was used to encrypt the data. */
  context: ContextPair[];
  /** The first 112 bytes of the ciphertext. */
  header: Buffer;
  minRevision: bigint;
}

export interface DecryptStreamResponse {
  /** Only the first response has this field. */
  started?: DecryptStreamStarted;
  /** The next bytes of the plaintext. */
  plaintext?: Buffer;
}

export interface DecryptStreamStarted {
  /** The key version that encrypted the data. */
  version: number;
  revision: bigint;
}

export interface GenerateDataKeyRequest {
  name: string;
  context: ContextPair[];
  /** The length of the data key: 16 to 1,024 bytes. 0 means 32. */
  lengthBytes: number;
  /** If true, the response has no `plaintext`. Use this if your program only stores the data key for other programs. */
  withoutPlaintext: boolean;
  read?: ReadOptions;
}

export interface GenerateDataKeyResponse {
  plaintext: Buffer;
  ciphertext: Buffer;
  /** The key version that encrypted the data key. */
  version: number;
  revision: bigint;
}

export interface GenerateRandomBytesRequest {
  /** The number of bytes to return: 1 to 1,024. */
  lengthBytes: number;
}

export interface GenerateRandomBytesResponse {
  data: Buffer;
}

export interface GenerateFileKeyRequest {
  name: string;
  context: ContextPair[];
  read?: ReadOptions;
}

/** The fields have the same meaning as in GenerateMessageKeyResponse. */
export interface GenerateFileKeyResponse {
  header: Buffer;
  messageKey: Buffer;
  associatedData: Buffer;
  version: number;
  revision: bigint;
}

export interface GenerateMessageKeyRequest {
  name: string;
  context: ContextPair[];
  read?: ReadOptions;
}

export interface GenerateMessageKeyResponse {
  /** The first 112 bytes of the ciphertext. */
  header: Buffer;
  /** The AES-256-GCM key for the chunks of this file. */
  messageKey: Buffer;
  /** The associated data to use for every chunk. */
  associatedData: Buffer;
  /** The key version that encrypts the data. */
  version: number;
  revision: bigint;
}

export interface OpenMessageKeyRequest {
  name: string;
  context: ContextPair[];
  /** The first 112 bytes of the ciphertext. */
  header: Buffer;
  read?: ReadOptions;
}

export interface OpenMessageKeyResponse {
  messageKey: Buffer;
  associatedData: Buffer;
  /** The key version that encrypted the data. */
  version: number;
  revision: bigint;
}

export interface SignRequest {
  name: string;
  /** The data to sign, up to 64 KiB. Set either `data` or `digest`, but not both. */
  data?: Buffer;
  /** The digest of the data, computed with the hash function in the algorithm's name. Only ECDSA and RSA keys accept a digest. */
  digest?: Buffer;
  read?: ReadOptions;
}

export interface SignVersionRequest {
  name: string;
  /** Set either `data` or `digest`, as in SignRequest. */
  data?: Buffer;
  digest?: Buffer;
  /** The key version to sign with. 0 means the primary version. */
  version: number;
  format: SignatureFormat;
  /** Leave this unset in a batch item. The batch's own `read` applies to all items. */
  read?: ReadOptions;
}

export interface SignResponse {
  /** The signature or HMAC. ECDSA signatures are DER-encoded, unless you chose another format in SignVersion. */
  signature: Buffer;
  version: number;
  revision: bigint;
}

export interface BatchSignRequest {
  requests: SignVersionRequest[];
  read?: ReadOptions;
}

export interface BatchSignResponse {
  /** One result for each request, in the same order as the requests. */
  results: BatchSignResult[];
  /** The revision of the cluster's state that the node used for all results. */
  revision: bigint;
}

export interface BatchSignResult {
  response?: SignResponse;
  error?: ItemError;
}

export interface VerifyRequest {
  name: string;
  /** Set either `data` or `digest`, as in SignRequest. */
  data?: Buffer;
  digest?: Buffer;
  signature: Buffer;
  /** The key version that created the signature. 0 means the primary version. */
  version: number;
  read?: ReadOptions;
}

export interface VerifyResponse {
  version: number;
  revision: bigint;
}

export interface DecapsulateRequest {
  name: string;
  /** The encapsulation. For ECDH, pass the other party's public key, either raw or as a DER-encoded SubjectPublicKeyInfo. */
  ciphertext: Buffer;
  /** The key version to use. 0 means the primary version. */
  version: number;
  read?: ReadOptions;
}

export interface DecapsulateResponse {
  /** The raw shared secret. Do not use an ECDH secret directly as a key. Derive keys from it, for example with HKDF. */
  sharedSecret: Buffer;
  version: number;
  revision: bigint;
}

/** How a signature is made. An unset field means the key's default. RSA_SIGN_2048, _3072 and _4096 keys accept every scheme. Other RSA keys accept only the scheme in the name of their algorithm. ECDSA keys accept every hash. */
export interface SignatureScheme {
  /** Only for RSA keys. */
  padding: SignaturePadding;
  /** With PSS, MGF1 uses the same hash. */
  hash: SignatureHash;
  /** Only for PSS. */
  saltLength: SaltLength;
}

export interface SignWithOptionsRequest {
  request?: SignVersionRequest;
  scheme?: SignatureScheme;
}

export interface VerifyWithOptionsRequest {
  request?: VerifyRequest;
  scheme?: SignatureScheme;
}

export interface CryptoStub {
  /** Encrypts up to 64 KiB with the key's primary version. The ciphertext is 128 bytes longer than the plaintext. An RSA key encrypts only a few hundred bytes, accepts no context, and returns a standard RSA-OAEP ciphertext. */
  encrypt(request: Input<EncryptRequest>, options?: CallOptions): Promise<EncryptResponse>;
  /** Decrypts a ciphertext from Encrypt. Pass the same key and context that you used to encrypt. The call fails with INVALID_ARGUMENT if the ciphertext is damaged, or if the key or the context is wrong. The error does not say which of these happened. */
  decrypt(request: Input<DecryptRequest>, options?: CallOptions): Promise<DecryptResponse>;
  /** Decrypts a ciphertext and encrypts it again with the primary version of the same key or of another key. The plaintext never leaves the node. The caller needs the right `decrypt` for the source key and the right `encrypt` for the destination key. If the key and the context stay the same, the right `reencrypt` is enough. The call returns the same errors as Decrypt and Encrypt. */
  reEncrypt(request: Input<ReEncryptRequest>, options?: CallOptions): Promise<ReEncryptResponse>;
  /** Encrypts 1 to 100 messages, with up to 3 MiB of plaintext in total. Each message has its own key and context. The results are in the same order as the requests. A failed item does not affect the other items. The whole call fails with INVALID_ARGUMENT if the batch exceeds a limit, and with PERMISSION_DENIED if the caller has no right to any key. In both cases, the node processes no items. */
  batchEncrypt(request: Input<BatchEncryptRequest>, options?: CallOptions): Promise<BatchEncryptResponse>;
  /** Decrypts 1 to 100 ciphertexts, with up to 3 MiB in total. Results and errors work as in BatchEncrypt. */
  batchDecrypt(request: Input<BatchDecryptRequest>, options?: CallOptions): Promise<BatchDecryptResponse>;
  /** Re-encrypts 1 to 100 ciphertexts, with up to 3 MiB in total. Results and errors work as in BatchEncrypt. */
  batchReEncrypt(request: Input<BatchReEncryptRequest>, options?: CallOptions): Promise<BatchReEncryptResponse>;
  /** Encrypts, decrypts and re-encrypts many items over one long-lived stream. You choose an `id` for each request, and the node sends one response with the same `id`. Responses can arrive in any order. For every item, the node checks the caller's rights, the key's state and the freshness of its data. If an item fails, its response contains the error, and the stream continues. The node keeps up to 256 items or 4 MiB in flight for each stream. At that limit, it stops reading requests until you read responses. If all streams of one caller together have 32 MiB in flight, the node reads one item at a time from each stream. When you half-close the stream, the node answers all requests that it has received, and ends the stream with OK. In three other cases, the node also answers all received requests, but ends the stream with an error. The error is INVALID_ARGUMENT if the node cannot parse a request. It is PERMISSION_DENIED if the caller's certificate is denied, or if the caller has lost all rights to keys. It is UNAVAILABLE (reason `stopping`) if the node shuts down. The node has not processed the requests that got no response, so you can send them to another node. The stream ends with RESOURCE_EXHAUSTED (reason `too_many`) if responses are waiting and you read none for 30 seconds. */
  pipeline(requests: Inputs<PipelineRequest>, options?: CallOptions): AsyncGenerator<PipelineResponse>;
  /** Encrypts a plaintext of any size as a stream. The node uses the key version that is primary when the stream opens. Send `start` in the first request, and then the plaintext in pieces of up to 128 KiB. Half-close the stream after the last piece. The first response contains the header, and the later responses contain the rest of the ciphertext. Concatenate them to get the full ciphertext. The ciphertext is complete only if the stream ends with OK. You cannot resume an interrupted stream, so you must start again. The node keeps checking the caller's rights and the key's state. If a check fails, the stream ends at the next chunk with PERMISSION_DENIED or FAILED_PRECONDITION. A key rotation does not end the stream. The stream ends with DEADLINE_EXCEEDED if you neither send nor read for 5 minutes. It ends with UNAVAILABLE (reason `stopping`) if the node shuts down. A node allows 256 of these streams in total, and 64 per caller. Further streams fail with RESOURCE_EXHAUSTED (reason `overloaded`). */
  encryptStream(requests: Inputs<EncryptStreamRequest>, options?: CallOptions): AsyncGenerator<EncryptStreamResponse>;
  /** Decrypts a ciphertext from EncryptStream. Pass the same key and context that you used to encrypt. The node verifies each piece before it returns it, but the plaintext is complete only if the stream ends with OK. Do not use the plaintext before then. The call fails with INVALID_ARGUMENT if the ciphertext was modified, truncated, reordered or extended, or if the key or the context is wrong. The error does not say which of these happened. The limits and the other errors are the same as for EncryptStream. */
  decryptStream(requests: Inputs<DecryptStreamRequest>, options?: CallOptions): AsyncGenerator<DecryptStreamResponse>;
  /** Generates a data key: a random key for encrypting data in your own program. The call returns the data key twice: as plaintext, and encrypted with the key's primary version. Store the encrypted data key with your data. To get the plaintext again, pass the encrypted data key to Decrypt. */
  generateDataKey(request: Input<GenerateDataKeyRequest>, options?: CallOptions): Promise<GenerateDataKeyResponse>;
  /** Returns random bytes that the node generates. You can use them for any purpose. */
  generateRandomBytes(request: Input<GenerateRandomBytesRequest>, options?: CallOptions): Promise<GenerateRandomBytesResponse>;
  /** Returns a header and a message key, so that you can encrypt a file without sending it to a node. The file has the same format as the output of EncryptStream. You can decrypt it in your own program or with DecryptStream. The message key decrypts only this one file. Use each message key only once. If you have to start again, request a new message key, even for the same file. From feature level 7, the message key depends on the context, and OpenMessageKey returns it only for the same context. */
  generateFileKey(request: Input<GenerateFileKeyRequest>, options?: CallOptions): Promise<GenerateFileKeyResponse>;
  /** Works like GenerateFileKey, but the message key never depends on the context. A caller with the right `decrypt` can therefore read the file without knowing the context. New programs should call GenerateFileKey. */
  generateMessageKey(request: Input<GenerateMessageKeyRequest>, options?: CallOptions): Promise<GenerateMessageKeyResponse>;
  /** Returns the message key of an encrypted file, so that you can decrypt the file in your own program. The call fails in the same cases in which DecryptStream rejects a header. */
  openMessageKey(request: Input<OpenMessageKeyRequest>, options?: CallOptions): Promise<OpenMessageKeyResponse>;
  /** Signs data or computes an HMAC with the key's primary version. Store the version number with the signature. */
  sign(request: Input<SignRequest>, options?: CallOptions): Promise<SignResponse>;
  /** Works like Sign, but lets you choose the key version and the signature format. You can choose any enabled version from `min_decrypt_version` up to the primary version. Needs feature level 7. */
  signVersion(request: Input<SignVersionRequest>, options?: CallOptions): Promise<SignResponse>;
  /** Computes 1 to 100 HMACs or signatures, over up to 3 MiB of data in total. Each item works like SignVersion, and needs the right `sign`. Results and errors work as in BatchEncrypt. An item whose key is in an HSM fails with FAILED_PRECONDITION: use SignVersion for such a key. Needs feature level 10. */
  batchSign(request: Input<BatchSignRequest>, options?: CallOptions): Promise<BatchSignResponse>;
  /** Verifies a signature or an HMAC. The call returns OK only if the signature or HMAC is valid. An invalid one fails with INVALID_ARGUMENT and the reason `bad_signature`. */
  verify(request: Input<VerifyRequest>, options?: CallOptions): Promise<VerifyResponse>;
  /** Works like SignVersion, but lets you choose the hash and the padding. */
  signWithOptions(request: Input<SignWithOptionsRequest>, options?: CallOptions): Promise<SignResponse>;
  /** Works like Verify, but lets you choose the hash and the padding. */
  verifyWithOptions(request: Input<VerifyWithOptionsRequest>, options?: CallOptions): Promise<VerifyResponse>;
  /** Returns the shared secret of a key encapsulation or of an ECDH key agreement. Needs the right `decrypt`. */
  decapsulate(request: Input<DecapsulateRequest>, options?: CallOptions): Promise<DecapsulateResponse>;
}

export type ObjectKind =
  | "OBJECT_KIND_UNSPECIFIED"
  | "OBJECT_KIND_CERTIFICATE"
  | "OBJECT_KIND_SYMMETRIC_KEY"
  | "OBJECT_KIND_PUBLIC_KEY"
  | "OBJECT_KIND_PRIVATE_KEY"
  | "OBJECT_KIND_SPLIT_KEY"
  | "OBJECT_KIND_SECRET_DATA"
  | "OBJECT_KIND_OPAQUE";

export type ObjectState =
  | "OBJECT_STATE_UNSPECIFIED"
  | "OBJECT_STATE_PRE_ACTIVE"
  | "OBJECT_STATE_ACTIVE"
  | "OBJECT_STATE_DEACTIVATED"
  | "OBJECT_STATE_COMPROMISED"
  | "OBJECT_STATE_DESTROYED";

export type CipherMode =
  | "CIPHER_MODE_UNSPECIFIED"
  | "CIPHER_MODE_GCM"
  | "CIPHER_MODE_CBC_PKCS7"
  | "CIPHER_MODE_CBC";

export interface Object {
  /** The object's name: `tenants/{tenant}/objects/{id}`. The ID has 32 hexadecimal digits. KMIP calls it the Unique Identifier. */
  name: string;
  kind: ObjectKind;
  state: ObjectState;
  /** The KMIP algorithm number: 3 for AES, 9 for HMAC-SHA256, 10 for HMAC-SHA384, 11 for HMAC-SHA512, or 0 for none. */
  algorithm: number;
  lengthBits: number;
  /** A bit mask of the allowed operations: 4 to encrypt, 8 to decrypt, 128 to compute MACs, and 256 to verify MACs. 0 allows all operations. */
  usageMask: number;
  /** Up to 8 names, each 1 to 255 bytes long. Each name must be unique within the tenant. */
  names: string[];
  /** Up to 64 attributes, with up to 16 KiB in total. */
  attributes: ObjectAttribute[];
  createTime?: Timestamp;
  updateTime?: Timestamp;
}

export interface ObjectAttribute {
  name: string;
  /** Up to 1 KiB. KMIP clients see the attribute only if this is a TTLV-encoded Attribute Value. */
  value: Buffer;
}

export interface CreateObjectRequest {
  /** The tenant: `tenants/{tenant}`. */
  parent: string;
  /** The object to create. Its state can be pre-active (the default) or active. The node ignores `name` and the timestamps. */
  object?: Object;
  requestId: Buffer;
}

export interface CreateObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface RegisterObjectRequest {
  parent: string;
  /** The object to create, as in CreateObjectRequest. Its kind must be symmetric key, secret data or opaque. */
  object?: Object;
  /** The key or secret: 1 byte to 32 KiB. */
  material: Buffer;
  requestId: Buffer;
}

export interface RegisterObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface UpdateObjectRequest {
  name: string;
  names: string[];
  attributes: ObjectAttribute[];
  requestId: Buffer;
}

export interface UpdateObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface ActivateObjectRequest {
  name: string;
  requestId: Buffer;
}

export interface ActivateObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface RevokeObjectRequest {
  name: string;
  compromised: boolean;
  requestId: Buffer;
}

export interface RevokeObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface DestroyObjectRequest {
  name: string;
  requestId: Buffer;
}

export interface DestroyObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface RestoreObjectRequest {
  name: string;
  requestId: Buffer;
}

export interface RestoreObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface ListRestorableObjectsRequest {
  parent: string;
  pageToken: Buffer;
}

export interface ListRestorableObjectsResponse {
  objects: RestorableObject[];
  nextPageToken: Buffer;
  revision: bigint;
}

export interface RestorableObject {
  /** The object as it was before it was destroyed. */
  object?: Object;
  /** The earliest time at which the cluster deletes the material. */
  deleteTime?: Timestamp;
}

export interface SetObjectQuotaRequest {
  parent: string;
  /** The maximum number of objects, up to 100,000. 0 means no quota. From feature level 8, the total of live and restorable objects is also limited, to ten times this number. */
  objectsMax: number;
  requestId: Buffer;
}

export interface SetObjectQuotaResponse {
  tenant?: Tenant;
  revision: bigint;
}

export interface GetObjectRequest {
  name: string;
}

export interface GetObjectResponse {
  object?: Object;
  revision: bigint;
}

export interface ListObjectsRequest {
  parent: string;
  /** The maximum number of objects in a page, up to 256. 0 means 100. */
  pageSize: number;
  pageToken: Buffer;
  /** If set, the call returns only the object that has this name in its `names`. */
  named: string;
}

export interface ListObjectsResponse {
  objects: Object[];
  nextPageToken: Buffer;
  revision: bigint;
  /** The number of objects that are missing from this page because the node cannot decrypt their records. */
  unreadableObjects: number;
}

export interface ExportObjectRequest {
  name: string;
}

export interface ExportObjectResponse {
  object?: Object;
  material: Buffer;
  revision: bigint;
}

export interface EncryptRawRequest {
  name: string;
  mode: CipherMode;
  /** If empty, the node generates a random IV. */
  iv: Buffer;
  associatedData: Buffer;
  data: Buffer;
}

export interface EncryptRawResponse {
  data: Buffer;
  iv: Buffer;
  revision: bigint;
}

export interface DecryptRawRequest {
  name: string;
  mode: CipherMode;
  iv: Buffer;
  associatedData: Buffer;
  data: Buffer;
}

export interface DecryptRawResponse {
  data: Buffer;
  revision: bigint;
}

export interface MacRawRequest {
  name: string;
  /** The KMIP algorithm number. 0 means the object's own algorithm. */
  algorithm: number;
  data: Buffer;
  /** Set this to verify a MAC. The call fails with the reason `bad_signature` if the computed MAC is different. */
  expected?: Buffer;
}

export interface MacRawResponse {
  mac: Buffer;
  revision: bigint;
}

/** Manages objects: the raw keys and secrets of KMIP clients. Objects are stored separately from keys, and have their own rights. All reads are linearizable. Algorithm numbers and usage masks follow KMIP 1.4, section 9.1.3. New programs should use the services `Keys` and `Crypto` instead. With those services, key material stays in the cluster, and ciphertexts are harder to misuse. */
export interface ObjectsStub {
  /** Generates a symmetric key and stores it as an object. Needs the right `create`. */
  createObject(request: Input<CreateObjectRequest>, options?: CallOptions): Promise<CreateObjectResponse>;
  /** Stores a key or a secret that the caller provides. Needs the right `create`. */
  registerObject(request: Input<RegisterObjectRequest>, options?: CallOptions): Promise<RegisterObjectResponse>;
  /** Replaces all names and attributes of an object. Needs the right `create`. */
  updateObject(request: Input<UpdateObjectRequest>, options?: CallOptions): Promise<UpdateObjectResponse>;
  /** Activates a pre-active object, so that you can encrypt with it. Needs the right `create`. */
  activateObject(request: Input<ActivateObjectRequest>, options?: CallOptions): Promise<ActivateObjectResponse>;
  /** Returns one object without its material, even if the object is destroyed. Administrators, auditors and callers with any right to objects can call it. */
  getObject(request: Input<GetObjectRequest>, options?: CallOptions): Promise<GetObjectResponse>;
  /** Lists the objects of a tenant, except for destroyed objects. */
  listObjects(request: Input<ListObjectsRequest>, options?: CallOptions): Promise<ListObjectsResponse>;
  /** Revokes an object permanently. After that, nodes use the object only to decrypt and verify. Clients can still export the object, and the cluster cannot stop them from encrypting with the exported key. Needs the right `destroy`, or an administrator of the cluster or of the tenant. */
  revokeObject(request: Input<RevokeObjectRequest>, options?: CallOptions): Promise<RevokeObjectResponse>;
  /** Destroys an object. The object stops working immediately, and its names become available again. The call fails if the object is active. Needs the right `destroy`. The cluster deletes the material after the tenant's `destroy_scheduled_duration`, which defaults to 30 days. Below feature level 7, it deletes the material immediately. */
  destroyObject(request: Input<DestroyObjectRequest>, options?: CallOptions): Promise<DestroyObjectResponse>;
  /** Restores a destroyed object to its previous state. If another object has taken one of its names, the restored object loses that name. Only administrators can call it. Needs feature level 7. */
  restoreObject(request: Input<RestoreObjectRequest>, options?: CallOptions): Promise<RestoreObjectResponse>;
  /** Lists the destroyed objects whose material is not deleted yet. The list is paginated. Only administrators and auditors can call it. Needs feature level 7. */
  listRestorableObjects(request: Input<ListRestorableObjectsRequest>, options?: CallOptions): Promise<ListRestorableObjectsResponse>;
  /** Sets the maximum number of objects in a tenant. Only cluster administrators can call it. Needs feature level 7. */
  setObjectQuota(request: Input<SetObjectQuotaRequest>, options?: CallOptions): Promise<SetObjectQuotaResponse>;
  /** Returns an object's material in plaintext. Needs the right `export`. For a public key, `use` is enough. */
  exportObject(request: Input<ExportObjectRequest>, options?: CallOptions): Promise<ExportObjectResponse>;
  /** Encrypts up to 64 KiB with standard AES, without Claviger's ciphertext format. Needs the right `use`. */
  encryptRaw(request: Input<EncryptRawRequest>, options?: CallOptions): Promise<EncryptRawResponse>;
  /** Decrypts the output of EncryptRaw. Needs the right `use`. */
  decryptRaw(request: Input<DecryptRawRequest>, options?: CallOptions): Promise<DecryptRawResponse>;
  /** Computes or verifies an HMAC. Needs the right `use`. */
  macRaw(request: Input<MacRawRequest>, options?: CallOptions): Promise<MacRawResponse>;
}

export type RoleKind =
  | "ROLE_KIND_UNSPECIFIED"
  | "ROLE_KIND_ADMINISTRATOR"
  | "ROLE_KIND_OPERATOR"
  | "ROLE_KIND_CUSTODIAN"
  | "ROLE_KIND_AUDITOR"
  | "ROLE_KIND_KEY_USER";

export type Right =
  | "RIGHT_UNSPECIFIED"
  | "RIGHT_ENCRYPT"
  | "RIGHT_DECRYPT"
  | "RIGHT_SIGN"
  | "RIGHT_VERIFY"
  | "RIGHT_MANAGE"
  | "RIGHT_CREATE_OBJECTS"
  | "RIGHT_USE_OBJECTS"
  | "RIGHT_EXPORT_OBJECTS"
  | "RIGHT_DESTROY_OBJECTS"
  | "RIGHT_REENCRYPT"
  | "RIGHT_ADMINISTER";

export interface Role {
  /** The identity: `spiffe://{domain}/claviger/{kind}/{name}`. For a key user, it can also be a workload or a pattern (see GranteeGrants). */
  identity: string;
  kinds: RoleKind[];
  /** The rights of a key user, in up to 256 entries. Each entry's `key` has the same format as `resource` in Grant. */
  keys: KeyGrant[];
  revision: bigint;
}

export interface KeyGrant {
  key: string;
  encrypt: boolean;
  decrypt: boolean;
  sign: boolean;
  verify: boolean;
  /** Allows the grantee to create, update, rotate and disable these keys, and to schedule their destruction. */
  manage: boolean;
  /** The four rights to objects require `key` to be `tenants/{tenant}/objects/*`. No other right can be used with that value. */
  createObjects: boolean;
  useObjects: boolean;
  exportObjects: boolean;
  destroyObjects: boolean;
}

export interface SetRoleRequest {
  role?: Role;
  requestId: Buffer;
  /** If set, the call fails with ABORTED unless the role's `revision` equals this value. Use 0 to require that the identity has no role. */
  expectedRevision?: bigint;
}

export interface SetRoleResponse {
  role?: Role;
  revision: bigint;
}

export interface GetRoleRequest {
  identity: string;
}

export interface GetRoleResponse {
  role?: Role;
  revision: bigint;
}

export interface ListRolesRequest {
  /** The maximum number of roles in a page, up to 256. 0 means 100. A short or empty page does not mean that the list has ended. */
  pageSize: number;
  pageToken: Buffer;
}

export interface ListRolesResponse {
  roles: Role[];
  nextPageToken: Buffer;
  revision: bigint;
}

export interface DeleteRoleRequest {
  identity: string;
  requestId: Buffer;
  /** If set, the call fails with ABORTED unless the role's `revision` equals this value. Use 0 to require that the identity has no role. */
  expectedRevision?: bigint;
}

export interface DeleteRoleResponse {
  revision: bigint;
}

export interface DenyCertificateRequest {
  /** The SHA-256 hash of the certificate's SubjectPublicKeyInfo (32 bytes). */
  keyHash: Buffer;
  requestId: Buffer;
}

export interface DenyCertificateResponse {
  revision: bigint;
}

export interface AllowCertificateRequest {
  keyHash: Buffer;
  requestId: Buffer;
}

export interface AllowCertificateResponse {
  revision: bigint;
}

export interface ListDeniedCertificatesRequest {
}

export interface ListDeniedCertificatesResponse {
  keyHashes: Buffer[];
  revision: bigint;
  /** The details for each entry of `key_hashes`. */
  certificates: DeniedCertificate[];
}

export interface DeniedCertificate {
  keyHash: Buffer;
  /** The URI of the administrator who denied the certificate. */
  deniedBy: string;
  denyTime?: Timestamp;
}

export interface Grant {
  /** The keys or objects that the rights apply to. Use `tenants/{tenant}/keys/{key}` for one key, and `tenants/{tenant}/keys/{prefix}*` for all keys with a prefix. Use `tenants/{tenant}/keys/*` for all keys, and `tenants/{tenant}/objects/*` for all objects. */
  resource: string;
  rights: Right[];
}

export interface GranteeGrants {
  /** An identity, a workload or a pattern. An identity has the form `spiffe://{domain}/claviger/{kind}/{name}`. A workload has any other SPIFFE ID. A pattern, such as `spiffe://{domain}/ns/shop/*`, matches all workloads below a path. That path can have one to six segments. */
  grantee: string;
  grants: Grant[];
}

export interface AddGrantsRequest {
  /** The tenant's name, without the prefix `tenants/`. All grants must belong to this tenant. */
  tenant: string;
  /** An identity, a workload or a pattern, as in GranteeGrants. */
  grantee: string;
  /** 1 to 256 grants. A grantee can have 256 grants in total, and a tenant's administrators can add up to 64 of them. */
  grants: Grant[];
  requestId: Buffer;
}

export interface AddGrantsResponse {
  /** The grantee's grants in this tenant after the change. */
  grants: Grant[];
  revision: bigint;
}

/** The fields have the same meaning as in AddGrantsRequest. */
export interface RemoveGrantsRequest {
  tenant: string;
  grantee: string;
  grants: Grant[];
  requestId: Buffer;
}

export interface RemoveGrantsResponse {
  /** The grantee's grants in this tenant after the change. The grantee may have more rights through a pattern. */
  grants: Grant[];
  revision: bigint;
}

export interface ListGrantsRequest {
  /** If set, the call lists only the grants in this tenant. If empty, it lists all tenants, and the caller must be a cluster administrator or an auditor. */
  tenant: string;
  /** If set, the call returns a single page: first this grantee, then the patterns that match it. */
  grantee: string;
  /** The maximum number of grantees in a page, up to 256. 0 means 100. A short or empty page does not mean that the list has ended. */
  pageSize: number;
  pageToken: Buffer;
}

export interface ListGrantsResponse {
  /** Each grantee in the list has at least one grant. */
  grantees: GranteeGrants[];
  nextPageToken: Buffer;
  revision: bigint;
}

export interface GetCallerRequest {
}

export interface GetCallerResponse {
  /** The URI in the caller's certificate, or the identity of the caller's token. */
  identity: string;
  /** The SHA-256 hash of the certificate's SubjectPublicKeyInfo. */
  keyHash: Buffer;
  /** The caller's roles. This list never contains ROLE_KIND_KEY_USER. See `grantees` for the rights to keys. */
  kinds: RoleKind[];
  /** The caller's own grants, followed by the grants of the patterns that match the caller. */
  grantees: GranteeGrants[];
  revision: bigint;
  /** The longest time that a learner would keep using keys if it were cut off now. Unset if no learner would. */
  cutOffTimeLeft?: Duration;
}

export interface RolesStub {
  /** Replaces the roles and key rights of an identity. This call cannot set the rights `reencrypt` and `administer`. The identity keeps those two rights, unless the call makes it an administrator. From feature level 9 on, the holder of a share can also make this call, with only the administrator's role in it. The identity then keeps its other roles, which the response does not show. The call waits until a threshold of custodians approves it. */
  setRole(request: Input<SetRoleRequest>, options?: CallOptions): Promise<SetRoleResponse>;
  /** Returns the roles and rights of one identity. The response omits the rights `reencrypt` and `administer`. Use ListGrants to see them. */
  getRole(request: Input<GetRoleRequest>, options?: CallOptions): Promise<GetRoleResponse>;
  /** Lists identities with their roles and rights. Identities that are only key users come last. The response omits the rights `reencrypt` and `administer`. */
  listRoles(request: Input<ListRolesRequest>, options?: CallOptions): Promise<ListRolesResponse>;
  /** Removes all roles and rights from an identity. If you set `expected_revision`, the call removes only the roles and rights that GetRole returns. The identity then keeps `reencrypt` and `administer`. */
  deleteRole(request: Input<DeleteRoleRequest>, options?: CallOptions): Promise<DeleteRoleResponse>;
  /** Blocks a certificate, identified by the SHA-256 hash of its public key. This also blocks renewed certificates that have the same key. */
  denyCertificate(request: Input<DenyCertificateRequest>, options?: CallOptions): Promise<DenyCertificateResponse>;
  /** Allows a denied certificate again. */
  allowCertificate(request: Input<AllowCertificateRequest>, options?: CallOptions): Promise<AllowCertificateResponse>;
  /** Lists the key hashes of all denied certificates. */
  listDeniedCertificates(request: Input<ListDeniedCertificatesRequest>, options?: CallOptions): Promise<ListDeniedCertificatesResponse>;
  /** Grants rights in one tenant. The grantee's other rights do not change. Cluster administrators and the tenant's administrators can call it, but only cluster administrators can grant `administer`. Needs feature level 7. */
  addGrants(request: Input<AddGrantsRequest>, options?: CallOptions): Promise<AddGrantsResponse>;
  /** Revokes rights in one tenant. The `resource` must match an existing grant exactly. Otherwise, the call skips that right without an error, so check the response. Needs feature level 7. */
  removeGrants(request: Input<RemoveGrantsRequest>, options?: CallOptions): Promise<RemoveGrantsResponse>;
  /** Lists the grants in one tenant, in all tenants, or for one grantee. The list is paginated. Needs feature level 7. */
  listGrants(request: Input<ListGrantsRequest>, options?: CallOptions): Promise<ListGrantsResponse>;
  /** Returns the caller's own identity, roles and rights. The caller needs no role. Needs feature level 7. */
  getCaller(request: Input<GetCallerRequest>, options?: CallOptions): Promise<GetCallerResponse>;
}

export interface SecurityKey {
  /** The administrator who owns the security key. */
  identity: string;
  /** The public key in the format of an OpenSSH `.pub` file, without the comment. */
  publicKey: string;
  /** The fingerprint, as `ssh-keygen -l` prints it: `SHA256:...`. */
  fingerprint: string;
  addedBy: string;
  addTime?: Timestamp;
}

export interface ListSecurityKeysRequest {
}

export interface ListSecurityKeysResponse {
  /** Up to 1,024 security keys, oldest first. */
  keys: SecurityKey[];
  /** The time when the cluster started to require security keys. Unset if it does not require them. */
  requiredTime?: Timestamp;
  revision: bigint;
}

export interface AddSecurityKeyRequest {
  identity: string;
  /** The content of an OpenSSH `.pub` file. The key type must be `sk-ssh-ed25519@openssh.com` or `sk-ecdsa-sha2-nistp256@openssh.com`. */
  publicKey: string;
  requestId: Buffer;
}

export interface AddSecurityKeyResponse {
  revision: bigint;
}

export interface RemoveSecurityKeyRequest {
  identity: string;
  /** The fingerprint, as `ssh-keygen -l` prints it: `SHA256:...`. */
  fingerprint: string;
  requestId: Buffer;
}

export interface RemoveSecurityKeyResponse {
  revision: bigint;
}

export interface ReplaceSecurityKeysRequest {
  identity: string;
  /** The new public key, in the same format as in AddSecurityKeyRequest. */
  publicKey: string;
  requestId: Buffer;
}

export interface ReplaceSecurityKeysResponse {
  revision: bigint;
}

export interface SetSecurityKeyPolicyRequest {
  /** You must set this field. It is declared `optional` only so that custodians see the value `false` in the request. */
  required?: boolean;
  requestId: Buffer;
}

export interface SetSecurityKeyPolicyResponse {
  revision: bigint;
}

/** Manages the FIDO2 security keys of administrators. If the cluster requires security keys, an administrator's dangerous calls first fail with FAILED_PRECONDITION and the reason `unconfirmed`. Sign the call with a security key. Then send the same request again, with the signature in the gRPC metadata (docs/security-keys.md). Needs feature level 6. */
export interface SecurityKeysStub {
  /** Lists all registered security keys, and says whether the cluster requires them. */
  listSecurityKeys(request: Input<ListSecurityKeysRequest>, options?: CallOptions): Promise<ListSecurityKeysResponse>;
  /** Registers a security key for an administrator. Each administrator can have up to 8 security keys. The cluster removes them when the identity loses the administrator role. */
  addSecurityKey(request: Input<AddSecurityKeyRequest>, options?: CallOptions): Promise<AddSecurityKeyResponse>;
  /** Removes one security key of an administrator. */
  removeSecurityKey(request: Input<RemoveSecurityKeyRequest>, options?: CallOptions): Promise<RemoveSecurityKeyResponse>;
  /** Replaces all security keys of an administrator with one new key. This call needs no security key. Instead, custodians must approve it. The number of approvals must reach the share threshold. If the cluster has no spare custodians, one approval less is enough. */
  replaceSecurityKeys(request: Input<ReplaceSecurityKeysRequest>, options?: CallOptions): Promise<ReplaceSecurityKeysResponse>;
  /** Sets whether the cluster requires security keys. To turn the requirement on, the cluster must have custodians, and you must confirm the call with a security key. To turn it off, custodians must approve the call, as for ReplaceSecurityKeys. */
  setSecurityKeyPolicy(request: Input<SetSecurityKeyPolicyRequest>, options?: CallOptions): Promise<SetSecurityKeyPolicyResponse>;
}

export interface Stubs {
  credentials: CredentialsStub;
  approvals: ApprovalsStub;
  audit: AuditStub;
  keys: KeysStub;
  seal: SealStub;
  cluster: ClusterStub;
  crypto: CryptoStub;
  objects: ObjectsStub;
  roles: RolesStub;
  securityKeys: SecurityKeysStub;
}
