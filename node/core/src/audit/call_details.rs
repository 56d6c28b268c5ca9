//! The fields that format 3 adds to an audit record: where a call came from, and what it used.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::keys::ciphertext::EncryptionContext;
use crate::name::RequestId;
use crate::record::TenantTag;
use crate::time::UnixMs;
use core::net::IpAddr;
use std::sync::Arc;

/// Maximum number of names that a node records from an encryption context. `AUDITED_NAMES_BYTES_MAX` limits their total length.
pub const AUDITED_NAMES_MAX: usize = 8;
pub const AUDITED_NAMES_BYTES_MAX: usize = 128;
/// Maximum total length of the names and values of the recorded pairs.
const CONTEXT_BYTES_MAX: usize = 256;
/// Appended to a value that was truncated.
const CUT_MARK: &str = "…";
const REQUEST_ID_BYTES_MAX: usize = 64;
/// The tag bytes that precede an encoded IP address and give its version.
const ADDRESS_V4: u8 = 4;
const ADDRESS_V6: u8 = 6;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallDetails {
    /// The remote address of the connection. Behind a proxy, this is the proxy's address.
    pub address: Option<IpAddr>,
    /// When the caller's certificate expires.
    pub certificate_end: Option<UnixMs>,
    /// The key version that was used, followed by the key version of the new ciphertext for a `ReEncrypt`. 0 means none.
    pub key_versions: [u32; 2],
    /// The tenants of `resource` and of `destination`.
    pub tenants: [Option<TenantTag>; 2],
    pub request_id: Option<AuditedRequestId>,
    pub context: Option<AuditedContext>,
    /// True if the node answered from its own records, without a leader. This flag is encoded in the record's format number.
    pub is_cut_off: bool,
}

/// The encoding is a bitmap of the fields that are set, followed by those fields. Most records set four of the eight fields.
impl Canonical for CallDetails {
    fn write(&self, w: &mut Writer) {
        let CallDetails { address, certificate_end, key_versions, tenants, request_id, context, is_cut_off: _ } = self;
        let present = [
            address.is_some(),
            certificate_end.is_some(),
            key_versions[0] != 0,
            key_versions[1] != 0,
            tenants[0].is_some(),
            tenants[1].is_some(),
            request_id.is_some(),
            context.is_some(),
        ];
        w.u8(present.iter().rev().fold(0, |bits, is_set| bits << 1 | u8::from(*is_set)));

        match address {
            Some(IpAddr::V4(address)) => _ = w.u8(ADDRESS_V4).raw(&address.octets()),
            Some(IpAddr::V6(address)) => _ = w.u8(ADDRESS_V6).raw(&address.octets()),
            None => {}
        }
        if let Some(end) = certificate_end {
            end.write(w);
        }
        for version in key_versions.iter().filter(|version| **version != 0) {
            w.u32(*version);
        }
        for tenant in tenants.iter().flatten() {
            w.raw(&tenant.0);
        }
        if let Some(id) = request_id {
            w.len_prefixed(id.0.as_bytes());
        }
        if let Some(context) = context {
            context.write(w);
        }
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        // One bit for each field, in the order of the fields, from the lowest bit up.
        let present = r.u8()?;
        let has = |bit: u8| present & 1 << bit != 0;

        let address = |r: &mut Reader<'_>| match r.u8()? {
            ADDRESS_V4 => r.array::<4>().map(IpAddr::from),
            ADDRESS_V6 => r.array::<16>().map(IpAddr::from),
            _ => Err(Malformed::Unknown("an audit record has an unknown kind of address")),
        };
        let version = |r: &mut Reader<'_>, bit| match has(bit).then(|| r.u32()).transpose()? {
            Some(0) => Err(Malformed::Invalid("an audit record names key version 0")),
            version => Ok(version.unwrap_or(0)),
        };
        let tenant = |r: &mut Reader<'_>, bit| has(bit).then(|| r.array().map(TenantTag)).transpose();
        let request_id = |r: &mut Reader<'_>| {
            AuditedRequestId::new(r.len_prefixed(REQUEST_ID_BYTES_MAX)?)
                .ok_or(Malformed::Invalid("an audit record has an invalid request id"))
        };

        Ok(CallDetails {
            address: has(0).then(|| address(r)).transpose()?,
            certificate_end: has(1).then(|| UnixMs::read(r)).transpose()?,
            key_versions: [version(r, 2)?, version(r, 3)?],
            tenants: [tenant(r, 4)?, tenant(r, 5)?],
            request_id: has(6).then(|| request_id(r)).transpose()?,
            context: has(7).then(|| AuditedContext::read(r)).transpose()?,
            is_cut_off: false,
        })
    }
}

/// The caller's own id for a request: 1 to 64 bytes of printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedRequestId(Arc<str>);

impl AuditedRequestId {
    /// Returns None unless `id` is 1 to 64 bytes of printable ASCII.
    pub fn new(id: &[u8]) -> Option<Self> {
        let is_valid = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.iter().all(|b| (b' '..=b'~').contains(b));
        std::str::from_utf8(id).ok().filter(|_| is_valid).map(|id| AuditedRequestId(id.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<RequestId> for AuditedRequestId {
    fn from(id: RequestId) -> Self {
        AuditedRequestId(id.to_string().into())
    }
}

/// Selected pairs of an encryption context, unencrypted and sorted by name. The values come from a caller, so escape them for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedContext(Arc<[(String, String)]>);

impl AuditedContext {
    /// Returns the pairs of `context` that have one of these names, or None if there are none. If the pairs exceed the size limit,
    /// each value gets an equal share of the space, so that a long value cannot push out another value.
    pub fn select(context: &EncryptionContext, names: &[String]) -> Option<Self> {
        if names.is_empty() {
            return None;
        }

        let is_named = |(name, _): &(&str, &str)| names.iter().any(|wanted| wanted == name);
        let pairs: Vec<(&str, &str)> = context.pairs().filter(is_named).take(AUDITED_NAMES_MAX).collect();

        let room = CONTEXT_BYTES_MAX.checked_sub(pairs.iter().map(|(name, _)| name.len()).sum())?;
        let all_values_fit = pairs.iter().map(|(_, value)| value.len()).sum::<usize>() <= room;
        let room_per_value = room.checked_div(pairs.len())?;

        let cut = |&(name, value): &(&str, &str)| {
            if all_values_fit || value.len() <= room_per_value {
                return Some((name.to_owned(), value.to_owned()));
            }
            let kept = &value[..value.floor_char_boundary(room_per_value.checked_sub(CUT_MARK.len())?)];
            Some((name.to_owned(), format!("{kept}{CUT_MARK}")))
        };
        pairs.iter().map(cut).collect::<Option<_>>().map(AuditedContext)
    }

    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }
}

impl Canonical for AuditedContext {
    fn write(&self, w: &mut Writer) {
        w.u8(self.0.len() as u8);
        for (name, value) in self.0.iter() {
            w.len_prefixed(name.as_bytes()).len_prefixed(value.as_bytes());
        }
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = usize::from(r.u8()?);
        let pair = |_| Ok((r.text(CONTEXT_BYTES_MAX)?.to_owned(), r.text(CONTEXT_BYTES_MAX)?.to_owned()));
        let pairs: Arc<[(String, String)]> = (0..count).map(pair).collect::<Result<_, Malformed>>()?;

        let bytes: usize = pairs.iter().map(|(name, value)| name.len() + value.len()).sum();
        let is_bounded = (1..=AUDITED_NAMES_MAX).contains(&count) && bytes <= CONTEXT_BYTES_MAX;
        if is_bounded { Ok(AuditedContext(pairs)) } else { Err(Malformed::Oversize) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{AUDIT_RECORD_BYTES_MAX, AuditRecord, OutcomeCode, ResourceTag};
    use crate::error::InvalidRequestKind;
    use crate::name::{Digest, IDENTITY_BYTES_MAX, KeyHash, NodeId, TxnId};
    use crate::policy::Operation;

    fn select(pairs: &[(&str, &str)], names: &[&str]) -> Option<AuditedContext> {
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        AuditedContext::select(&EncryptionContext::new(pairs).unwrap(), &names)
    }

    #[test]
    fn context_keeps_only_the_named_pairs() {
        let pairs = [("table", "orders"), ("email", "a@example.org"), ("row", "7")];
        let expected = [("row".to_owned(), "7".to_owned()), ("table".to_owned(), "orders".to_owned())];
        assert_eq!(select(&pairs, &["table", "row"]).unwrap().pairs(), expected);
        assert_eq!((select(&pairs, &[]), select(&pairs, &["Table"])), (None, None));
    }

    #[test]
    fn long_value_is_cut_between_characters_and_hides_no_other() {
        let context = select(&[("a", &"ü".repeat(500)), ("b", "7")], &["a", "b"]).unwrap();
        assert_eq!(context.pairs()[0].1, "ü".repeat(62) + CUT_MARK);
        assert_eq!(context.pairs()[1].1, "7");
    }

    #[test]
    fn request_id_is_short_printable_ascii() {
        assert!(AuditedRequestId::new(&[b'a'; 64]).is_some());
        for bad in [&[b'a'; 65][..], b"", b"a\nb", b"\x7f", "ü".as_bytes()] {
            assert_eq!(AuditedRequestId::new(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn longest_record_fits_into_a_frame() {
        let (names, value) = (["a", "b", "c", "d", "e", "f", "g", "h"], "x".repeat(900));
        let tag = Some(ResourceTag { key: 1, tag: [1; 32] });
        let record = AuditRecord {
            caller: Some(format!("spiffe://d/{}", "a".repeat(IDENTITY_BYTES_MAX - 11)).parse().unwrap()),
            key_hash: Some(KeyHash([2; 32])),
            operation: Some(Operation::ReEncrypt),
            resource: tag,
            destination: tag,
            txn: Some(TxnId([3; 16])),
            intent: Some(Digest([4; 32])),
            details: CallDetails {
                address: Some("2001:db8::1".parse().unwrap()),
                certificate_end: Some(UnixMs(5)),
                key_versions: [6, 7],
                tenants: [Some(TenantTag([8; 16])), Some(TenantTag([9; 16]))],
                request_id: AuditedRequestId::new(&[b'a'; REQUEST_ID_BYTES_MAX]),
                context: select(&names.map(|name| (name, value.as_str())), &names),
                is_cut_off: true,
            },
            ..AuditRecord::new(NodeId(1), UnixMs(1), OutcomeCode::Refused(InvalidRequestKind::Disabled))
        };
        let bytes = record.to_bytes();
        assert!((900..=AUDIT_RECORD_BYTES_MAX).contains(&bytes.len()), "{}", bytes.len());
        assert_eq!(AuditRecord::from_bytes(&bytes), Ok(record));
    }
}
