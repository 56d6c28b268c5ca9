//! Recognizes the retries of one call, so that they do not create a second key or version.

use crate::AwsRequest;
use crate::reply::{ReplyFormat, format_uuid};
use claviger_core::codec::Writer;
use claviger_core::crypto::sha256;
use claviger_core::decide::IdempotencyKey;
use claviger_core::name::RequestId;
use claviger_core::policy::Caller;

/// The AWS SDKs send the same value with each attempt of a call.
const INVOCATION_HEADER: &str = "amz-sdk-invocation-id";
const DOMAIN: &[u8] = b"claviger/v1/aws-invocation\0";

pub struct Invocation {
    /// None if the request lacks the invocation header. A retry then counts as a new call, as in AWS.
    pub idempotency_key: Option<IdempotencyKey>,
    name_bytes: [u8; 16],
}

impl Invocation {
    pub fn new(request: &AwsRequest<'_>, format: &ReplyFormat, caller: &Caller, tenant: &str) -> Invocation {
        let header = request.headers.get(INVOCATION_HEADER).filter(|value| !value.is_empty());
        let mut fields = Writer::with_capacity(256);
        fields.len_prefixed(header.map_or(format.request_id().as_bytes(), |value| value.as_bytes()));
        fields.len_prefixed(caller.id().to_string().as_bytes()).len_prefixed(tenant.as_bytes());

        let digest = sha256(&[DOMAIN, fields.as_slice(), request.body]).0;
        let [id, name_bytes] = [digest.first_chunk(), digest.last_chunk()].map(|half| *half.expect("half of a digest"));
        Invocation { idempotency_key: header.map(|_| IdempotencyKey::new(RequestId(id), request.body)), name_bytes }
    }

    /// Returns a UUID as the key name, because Terraform expects that format. The UUID starts with `0000` so that it does not match
    /// prefix grants by accident: with a random start, a grant for `db*` would match one in 256 new keys.
    pub fn generate_key_name(&self) -> String {
        let mut bytes = self.name_bytes;
        bytes[..2].fill(0);
        format_uuid(bytes)
    }
}

/// True for the names that [`Invocation::generate_key_name`] returns.
pub fn is_generated_key_name(name: &str) -> bool {
    let is_uuid =
        name.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && name.chars().all(|c| c == '-' || c.is_ascii_hexdigit());
    name.starts_with("0000") && is_uuid
}
