//! Formats values of the API as text and JSON.

use crate::clock;
use crate::period;
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::error::InvalidRequestKind;
use claviger_core::name::{Digest, KeyHash};
use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::fmt::Display;
use std::str::FromStr;

/// Parses an id of 32 hexadecimal digits that was read aloud to the user. Ignores case and spaces.
pub fn parse_spoken_id<T: FromStr>(typed: &str) -> Result<T, String> {
    let digits: String = typed.chars().filter(|c| !c.is_whitespace()).collect();
    let wrong = |_| {
        format!(
            "the number has 32 digits, 0 to 9 and a to f, but you typed {}",
            pluralize(digits.chars().count(), "character")
        )
    };
    digits.to_lowercase().parse().map_err(wrong)
}

/// A timestamp in RFC 3339; empty if there is none.
pub fn format_timestamp(stamp: Option<&prost_types::Timestamp>) -> String {
    stamp.map(|stamp| to_unix_ms(Some(stamp)).to_string()).unwrap_or_default()
}

/// Like [`format_timestamp`], but omits the milliseconds.
pub fn format_timestamp_seconds(stamp: Option<&prost_types::Timestamp>) -> String {
    stamp.map(|stamp| format_time_to_the_second(to_unix_ms(Some(stamp)))).unwrap_or_default()
}

/// Formats the name of the node that answered. Nodes before 0.5.0 do not always send their number.
pub fn name_node(number: u64) -> String {
    if number == 0 { "one node".to_owned() } else { format!("node {number}") }
}

pub fn format_time_to_the_second(at: UnixMs) -> String {
    UnixMs(at.0 - at.0 % 1_000).to_string().replace(".000Z", "Z")
}

/// Converts a timestamp to milliseconds since 1970. Returns 0 if there is no timestamp.
pub fn to_unix_ms(stamp: Option<&prost_types::Timestamp>) -> UnixMs {
    let stamp = stamp.copied().unwrap_or_default();
    let seconds = u64::try_from(stamp.seconds).unwrap_or_default();
    let ms = u64::try_from(stamp.nanos).unwrap_or_default() / 1_000_000;
    UnixMs(seconds.saturating_mul(1_000).saturating_add(ms))
}

pub fn to_timestamp(at: UnixMs) -> prost_types::Timestamp {
    prost_types::Timestamp { seconds: (at.0 / 1_000).cast_signed(), nanos: (at.0 % 1_000 * 1_000_000) as i32 }
}

/// Formats a count with its noun, such as `1 key` or `2 keys`.
pub fn pluralize<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", if count == N::from(1) { "" } else { "s" })
}

/// `node 2`, or `nodes 1, 2 and 3`.
pub fn format_nodes<'a>(nodes: impl Iterator<Item = &'a u64>) -> String {
    let nodes: Vec<String> = nodes.map(u64::to_string).collect();
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, join_short_names(&nodes))
}

/// Formats nodes as a command-line argument: `4,5,6`.
pub fn join_with_commas(nodes: &[u64]) -> String {
    Vec::from_iter(nodes.iter().map(u64::to_string)).join(",")
}

/// Returns the words that follow "There" in a sentence: `is 1 key`, `are 2 keys`.
pub fn pluralize_with_is_or_are(count: usize, noun: &str) -> String {
    format!("{} {}", if count == 1 { "is" } else { "are" }, pluralize(count, noun))
}

/// Quotes one word of a command that people copy into a shell. Valid names need no quotes, but a malicious node must
/// not be able to inject commands.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:+=,".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace(char::is_control, "?").replace('\'', "'\\''"))
}

/// Formats text that another caller chose. Adds quotes and escapes if the text could be misread.
pub fn quote_unless_plain(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"\\,=".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) { text.to_owned() } else { format!("{text:?}") }
}

/// True for the outcomes that `audit search --refused` finds.
pub fn is_refusal_outcome(outcome: &str) -> bool {
    outcome != "ok"
        && (matches!(outcome, "denied" | "unauthenticated") || InvalidRequestKind::from_label(outcome).is_some())
}

/// `open`, `sealed`, `uninitialized` or `unknown`.
pub fn seal_state_label(state: i32) -> &'static str {
    match v1::SealState::try_from(state) {
        Ok(v1::SealState::Open) => "open",
        Ok(v1::SealState::Sealed) => "sealed",
        Ok(v1::SealState::Uninitialized) => "uninitialized",
        Ok(v1::SealState::Unspecified) | Err(_) => "unknown",
    }
}

pub fn key_state_label(state: i32) -> &'static str {
    match v1::KeyState::try_from(state) {
        Ok(v1::KeyState::Enabled) => "enabled",
        Ok(v1::KeyState::Disabled) => "disabled",
        Ok(v1::KeyState::Unspecified) | Err(_) => "unknown",
    }
}

pub fn algorithm_label(number: i32) -> String {
    Algorithm::from_number(number).map_or("unknown", Algorithm::as_str).to_lowercase()
}

pub fn version_state_label(version: &v1::KeyVersion) -> &'static str {
    match v1::KeyVersionState::try_from(version.state) {
        Ok(v1::KeyVersionState::Unspecified | v1::KeyVersionState::Enabled) => "enabled",
        Ok(v1::KeyVersionState::Disabled) => "disabled",
        Ok(v1::KeyVersionState::DestroyScheduled) => "destroy_scheduled",
        Ok(v1::KeyVersionState::Destroyed) => "destroyed",
        Err(_) => "unknown",
    }
}

/// Returns the date (in UTC) on which the version was last used.
pub fn last_use_date(version: &v1::KeyVersion) -> Option<String> {
    Some(format_timestamp(Some(&version.last_use_time?)).split_once('T')?.0.to_owned())
}

/// The names of the roles on the command line.
pub const ROLES: [(v1::RoleKind, &str); 5] = [
    (v1::RoleKind::Administrator, "administrator"),
    (v1::RoleKind::Operator, "operator"),
    (v1::RoleKind::Custodian, "custodian"),
    (v1::RoleKind::Auditor, "auditor"),
    (v1::RoleKind::KeyUser, "key_user"),
];

pub fn key_json(key: &v1::Key) -> Value {
    let maybe = |stamp: Option<prost_types::Timestamp>| stamp.map(|stamp| format_timestamp(Some(&stamp)));
    let version = |v: &v1::KeyVersion| {
        json!({
            "number": v.number, "create_time": format_timestamp(v.create_time.as_ref()), "state": version_state_label(v), "imported": v.imported,
            "destroy_time": maybe(v.destroy_time), "last_use": last_use_date(v),
            "last_old_signature_time": maybe(v.last_old_signature_time),
        })
    };

    let hsm_object = |object: &v1::HsmObject| {
        // For an attached HSM object, only `GetKey` returns the object's ID and `exportable_under_wrap`. Without an ID, the flag is
        // unknown.
        let exportable_under_wrap = (!object.id.is_empty()).then_some(object.exportable_under_wrap);
        json!({
            "version": object.version, "id": hex::encode(&object.id), "label": object.label, "attached": object.attached,
            "exportable_under_wrap": exportable_under_wrap, "awaits_backup": object.awaits_backup,
        })
    };

    json!({
        "name": key.name, "id": hex::encode(&key.id), "algorithm": algorithm_label(key.algorithm), "state": key_state_label(key.state),
        "primary_version": key.primary_version, "min_decrypt_version": key.min_decrypt_version,
        "versions": key.versions.iter().map(version).collect::<Vec<_>>(), "labels": key.labels,
        "create_time": format_timestamp(key.create_time.as_ref()), "update_time": format_timestamp(key.update_time.as_ref()),
        "revision": key.revision, "deletion_protected": key.deletion_protected, "exportable": key.exportable,
        "rotation_period_seconds": period::to_seconds(key.rotation_period), "next_rotation_time": maybe(key.next_rotation_time),
        "destroy_scheduled_seconds": period::to_seconds(key.destroy_scheduled_duration),
        "exempt_time": maybe(key.exempt_time),
        "protection_level": if is_in_hsm(key) { "hsm" } else { "software" },
        "hsm_objects": key.hsm_objects.iter().map(hsm_object).collect::<Vec<_>>(),
    })
}

/// Returns text such as `default/0000c1a7 (alias payroll)`, because a generated name alone tells the reader nothing.
pub fn name_with_aliases(name: &str, aliases: &[String]) -> String {
    if aliases.is_empty() { name.to_owned() } else { format!("{name} (alias {})", aliases.join(", ")) }
}

pub fn is_in_hsm(key: &v1::Key) -> bool {
    key.protection_level() == v1::ProtectionLevel::Hsm
}

/// Describes the key versions that are missing from the node's HSM. Returns None if the node reports none.
pub fn describe_missing_hsm_keys(node: &v1::NodeStatus) -> Option<String> {
    let versions = pluralize(node.hsm_keys_missing.filter(|count| *count > 0)?, "key version");
    Some(format!(
        "The HSM of node {} lacks {versions}. The node's log has each ID and what is wrong. Copy a lost object from another HSM or a backup.",
        node.node
    ))
}

/// Formats the key's algorithm for a table, with a mark if the key is in an HSM.
pub fn algorithm_and_protection(key: &v1::Key) -> String {
    algorithm_label(key.algorithm) + if is_in_hsm(key) { " (HSM)" } else { "" }
}

/// Returns the primary version. This is not always the last version, because a signing key can have its next version prepared.
pub fn primary_version(key: &v1::Key) -> Option<&v1::KeyVersion> {
    key.versions.iter().find(|version| version.number == key.primary_version)
}

pub fn key_row(key: &v1::Key) -> Vec<String> {
    let labels: Vec<String> = key.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let signs =
        Algorithm::from_number(key.algorithm).is_some_and(|known| known.purposes().first() == Some(&Purpose::Sign));
    let verb = if signs { "verifies" } else { "decrypts" };
    let versions = format!("{} ({verb} from {})", key.primary_version, key.min_decrypt_version);

    // Show the state of the primary version if it is not enabled. Otherwise the key would look healthy although it does not work.
    let primary = primary_version(key).map(version_state_label).filter(|state| *state != "enabled");
    let state =
        primary.map_or(key_state_label(key.state).into(), |state| format!("version {} {state}", key.primary_version));

    vec![
        key.name.clone(),
        state,
        versions,
        format_timestamp(key.update_time.as_ref()),
        algorithm_and_protection(key),
        labels.join(" "),
    ]
}

/// Column names of [`key_row`].
pub const KEY_COLUMNS: [&str; 6] = ["key", "state", "version", "changed", "algorithm", "labels"];

pub fn format_key_hash(bytes: &[u8]) -> String {
    <[u8; 32]>::try_from(bytes).map_or_else(|_| hex::encode(bytes), |array| KeyHash(array).to_string())
}

/// Returns two texts for an audit record: the target of the call, and what the call changed or produced. Each text is a name or the first
/// digits of a hash.
pub fn audit_record_subjects(record: &v1::AuditPage) -> [String; 2] {
    const HASH_DIGITS_SHOWN: usize = 16;

    let name_or_hash = |name: &String, hash: &String| {
        if !name.is_empty() {
            return name.clone();
        }
        hash.get(..HASH_DIGITS_SHOWN).map(|digits| format!("#{digits}")).unwrap_or_default()
    };
    [name_or_hash(&record.resource_name, &record.resource), name_or_hash(&record.destination_name, &record.destination)]
}

/// True if `typed` is this digest. Ignores case and spaces, because users type the digest while it is read aloud to them.
pub fn matches_typed_digest(digest: &Digest, typed: &str) -> bool {
    let typed: String = typed.chars().filter(|c| !c.is_whitespace()).collect();
    typed.eq_ignore_ascii_case(&digest.to_string())
}

pub fn signers_json(signers: &[v1::Signer]) -> Vec<Value> {
    let signer_json =
        |one: &v1::Signer| json!({ "identity": one.identity, "time": format_timestamp(one.time.as_ref()) });
    signers.iter().map(signer_json).collect()
}

pub fn signers_text(signers: &[v1::Signer]) -> String {
    signers.iter().map(|one| format!("\n  {}, at {}", one.identity, format_timestamp(one.time.as_ref()))).collect()
}

/// Joins the last path segments of the identities, as in "ada, ben and cleo".
pub fn join_short_names(identities: &[String]) -> String {
    let short: Vec<&str> = identities.iter().map(|one| one.rsplit('/').next().unwrap_or(one)).collect();
    match &short[..] {
        [] => "nobody".to_owned(),
        [one] => (*one).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

pub fn ceremony_json(ceremony: &v1::Ceremony) -> Value {
    let share = |share: &v1::AcceptedShare| {
        json!({
            "index": share.index, "holder": share.holder, "bearer": share.bearer,
            "time": format_timestamp(share.time.as_ref()),
        })
    };

    json!({
        "id": hex::encode(&ceremony.id), "host": ceremony.host, "threshold": ceremony.threshold, "opener": ceremony.opener,
        "open_time": format_timestamp(ceremony.open_time.as_ref()), "expire_time": format_timestamp(ceremony.expire_time.as_ref()),
        "accepted": ceremony.accepted.iter().map(share).collect::<Vec<_>>(), "complete": ceremony.complete,
    })
}

/// The expiry time, with the time that is left.
pub fn format_expiry(expires: UnixMs) -> String {
    format!("{expires} ({})", format_time_left(expires, clock::now()))
}

/// The time that is left, in words. People read it more easily than a time in UTC.
pub fn format_time_left(until: UnixMs, now: UnixMs) -> String {
    let minutes = until.0.saturating_sub(now.0) / 60_000;
    match minutes {
        _ if until <= now => "over".to_owned(),
        0 => "less than a minute left".to_owned(),
        1 => "1 minute left".to_owned(),
        2..120 => format!("{minutes} minutes left"),
        _ => format!("{} hours left", minutes / 60),
    }
}

/// Formats `time` relative to `now`, such as "in 3 days" or "5 hours ago".
pub fn format_relative(time: UnixMs, now: UnixMs) -> String {
    let minutes = time.0.abs_diff(now.0) / 60_000;
    let span = match minutes {
        0 => "less than a minute".to_owned(),
        1..120 => pluralize(minutes, "minute"),
        120..2_880 => pluralize(minutes / 60, "hour"),
        _ => pluralize(minutes / 1_440, "day"),
    };
    if time > now { format!("in {span}") } else { format!("{span} ago") }
}

/// Shortens a Claviger identity to a form such as `operator/olga`. A workload's identity keeps its trust domain, because there can be
/// several domains.
pub fn short_identity(uri: &str) -> &str {
    let rest = uri.strip_prefix("spiffe://").unwrap_or(uri);
    rest.split_once('/').and_then(|(_, path)| path.strip_prefix("claviger/")).unwrap_or(rest)
}

/// Formats all digits in groups of four, for reading aloud. A prefix is not enough: an attacker could generate another number with
/// the same prefix.
pub fn group_digits_in_fours(digits: &str) -> String {
    let digits: Vec<char> = digits.chars().collect();
    digits.chunks(4).map(String::from_iter).collect::<Vec<_>>().join(" ")
}

/// The time at which an incomplete ceremony ends.
fn ceremony_expiry(ceremony: &v1::Ceremony) -> UnixMs {
    let stamp = ceremony.expire_time.unwrap_or_default();
    UnixMs(u64::try_from(stamp.seconds).unwrap_or_default().saturating_mul(1_000))
}

/// True while the ceremony accepts shares.
pub fn is_ceremony_running(ceremony: &v1::Ceremony) -> bool {
    !ceremony.complete && clock::now() < ceremony_expiry(ceremony)
}

/// Shows the progress of a ceremony, and who has offered which share.
pub fn ceremony_text(ceremony: &v1::Ceremony) -> String {
    // Show all digits: an attacker could start another ceremony whose number has the same prefix.
    let id = hex::encode(&ceremony.id);
    let have = ceremony.accepted.len();
    let mut text = format!("ceremony {id}: {have} of {} shares, on node {}", ceremony.threshold, ceremony.host);

    if ceremony.complete {
        text += ": all that are needed have come";
    } else {
        let until = format_timestamp(ceremony.expire_time.as_ref());
        let left = format_time_left(ceremony_expiry(ceremony), clock::now());
        text += &format!(", until {until} ({left})");
    }

    for share in &ceremony.accepted {
        text += &format!("\n  share {} of {}, at {}", share.index, share.holder, format_timestamp(share.time.as_ref()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_quote_yields_exactly_one_shell_word() {
        assert_eq!(shell_quote("spiffe://a.example/claviger/service/b-1"), "spiffe://a.example/claviger/service/b-1");
        for word in ["", "a b", "$(echo x)", "`echo x`", "a';echo x;'", "*", "<b>\"x\"", "~"] {
            let line = format!("set -- {}; printf '%s|%s' $# \"$1\"", shell_quote(word));
            let printed = std::process::Command::new("sh").args(["-c", &line]).output().unwrap().stdout;
            assert_eq!(String::from_utf8(printed).unwrap(), format!("1|{word}"));
        }
    }

    #[test]
    fn times_digits_and_enums_are_formatted_for_people() {
        let stamp = prost_types::Timestamp { seconds: 951_782_400, nanos: 123_000_000 };
        assert_eq!(format_timestamp(Some(&stamp)), "2000-02-29T00:00:00.123Z");
        assert_eq!(format_timestamp(None), "");
        let left = |ms: u64| format_time_left(UnixMs(60_000 + ms), UnixMs(60_000));
        assert_eq!(
            [0, 59_999, 3_599_000, 86_400_000].map(left),
            ["over", "less than a minute left", "59 minutes left", "24 hours left"]
        );
        assert_eq!(group_digits_in_fours("6f1c2a0b9d"), "6f1c 2a0b 9d");
        assert_eq!((seal_state_label(3), seal_state_label(77)), ("open", "unknown"));
    }
}
