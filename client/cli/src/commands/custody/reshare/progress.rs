//! Shows the progress of a resharing, and says which shares open the cluster until the new shares take effect.

use crate::display::{join_short_names, signers_json, signers_text};
use claviger_client::v1;
use serde_json::{Value, json};

/// The person who reads the text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// A custodian who holds one of the current shares.
    Holder,
    /// A custodian who holds only a new share.
    NewHolder,
    /// An operator, who tells the holders what to do.
    Operator,
    /// An operator, after the new shares have expired.
    TooLate,
}

const VERIFY_HINT: &str =
    "`claviger custodian verify NEW_SHARE_FILE --private-file FILE --online` shows whether the new share is in force";

/// Shown to the custodian who signed last. The other holders were told to keep their old shares, so this custodian must tell
/// them that the resharing is complete.
const DONE_TEXT: &str = "\
From now on the new shares open the cluster, and the old ones do not. Tell the other holders.
Destroy the old ones only when a new snapshot is saved (`claviger operator snapshot save`): older snapshots open only with them.";

/// The advice for an expired resharing. Such a resharing is shown only if enough old holders have agreed to it.
const EXPIRED_TEXT: &str = "\
The new shares have expired: no more proofs are accepted, and only the old shares open the cluster.
Ask each holder whether they still have their old share. If enough do, deal new ones (--discard). If too few do, follow \
deploy/runbooks/shares-lost.md before anything restarts.";

/// Lists who has signed and who is missing, and says which shares open the cluster.
pub fn to_text(state: &v1::Resharing, reader: Audience) -> String {
    if state.done {
        return DONE_TEXT.to_owned();
    }

    let list = |who: &[String]| who.iter().map(|who| format!("\n  {who}")).collect::<String>();
    let section = |heading: &str, who: &[v1::Signer]| {
        if who.is_empty() { String::new() } else { format!("{heading}:{}\n", signers_text(who)) }
    };

    let proven = section("have proven their new shares", &state.proven);
    let unproven = if state.unproven.is_empty() {
        "every new share is proven\n".to_owned()
    } else {
        format!("have not proven theirs yet:{}\n", list(&state.unproven))
    };

    let agreed = section("agree, with their old shares", &state.agreed);
    let missing = match missing_consent_count(state) {
        0 => "enough old holders agree\n".to_owned(),
        needed => format!("{needed} more must agree, any of:{}\n", list(&state.missing)),
    };
    format!("{proven}{unproven}{agreed}{missing}\n{}", keep_old_share_advice(state, reader))
}

/// Returns a reminder for an old holder who has signed only with their new share. They may think that they are done, but their
/// consent with the old share is still needed.
pub fn consent_reminder(state: &v1::Resharing, holder: &str) -> &'static str {
    let needed = !state.done && missing_consent_count(state) > 0 && state.missing.iter().any(|one| one == holder);
    if needed { CONSENT_REMINDER } else { "" }
}

const CONSENT_REMINDER: &str =
    "\nYou have not agreed to the new shares yet: name your old share file, too, and add --resharing DIGEST";

/// Returns the number of old holders who must still agree.
fn missing_consent_count(state: &v1::Resharing) -> usize {
    usize::try_from(state.threshold).unwrap_or_default().saturating_sub(state.agreed.len())
}

/// Says what to do with the old share. This advice is printed last, because people stop reading once they have found the part that
/// concerns them.
fn keep_old_share_advice(state: &v1::Resharing, reader: Audience) -> String {
    let until = describe_remaining_steps(state);
    match reader {
        Audience::Holder => format!("KEEP your old share: only it opens the cluster until {until}.\n{VERIFY_HINT}"),
        Audience::NewHolder => format!("Your new share cannot open the cluster until {until}. Keep it.\n{VERIFY_HINT}"),
        Audience::Operator => {
            format!("Everybody must KEEP their old share: only the old ones open the cluster until {until}.")
        }
        Audience::TooLate => EXPIRED_TEXT.to_owned(),
    }
}

/// Describes what must happen before the new shares take effect.
pub fn describe_remaining_steps(state: &v1::Resharing) -> String {
    let needed = missing_consent_count(state);
    let late = &state.unproven;
    let has = if late.len() == 1 { "has" } else { "have" };

    match (late.is_empty(), needed) {
        (false, 0) => format!("{} {has} proven theirs", join_short_names(late)),
        (false, _) => format!("{} {has} proven theirs, and {}", join_short_names(late), missing_consents_text(needed)),
        (true, 0) => "the new ones have replaced them, within a minute".to_owned(),
        (true, _) => missing_consents_text(needed),
    }
}

fn missing_consents_text(needed: usize) -> String {
    match needed {
        1 => "one more holder of an old share has agreed".to_owned(),
        _ => format!("{needed} more holders of old shares have agreed"),
    }
}

pub fn to_json(state: &v1::Resharing) -> Value {
    json!({
        "proven": signers_json(&state.proven), "unproven": state.unproven, "threshold": state.threshold,
        "agreed": signers_json(&state.agreed), "missing": state.missing, "done": state.done,
    })
}

/// Describes what is lost if the pending shares are discarded. Returns None if no custodian has signed for them.
pub fn describe_discard_loss(state: &v1::Resharing) -> Option<String> {
    let who =
        |signers: &[v1::Signer]| join_short_names(&signers.iter().map(|one| one.identity.clone()).collect::<Vec<_>>());
    match (state.proven.is_empty(), state.agreed.is_empty()) {
        (true, true) => None,
        (false, true) => Some(format!("{} proved new shares, which become worthless", who(&state.proven))),
        (true, false) => Some(format!("{} agreed with old shares, and must do so again", who(&state.agreed))),
        (false, false) => Some(format!(
            "{} proved new shares, which become worthless; {} agreed with old shares, and must do so again",
            who(&state.proven),
            who(&state.agreed)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn custodian_uri(name: &str) -> String {
        format!("spiffe://example.org/claviger/custodian/{name}")
    }

    /// New shares for ada, ben, cleo and dan. Any two of the old ones open the cluster.
    fn resharing_state(proven: &[&str], agreed: &[&str]) -> v1::Resharing {
        let signer = |name: &&str| v1::Signer { identity: custodian_uri(name), time: None };
        let others = |have: &[&str]| {
            ["ada", "ben", "cleo", "dan"]
                .iter()
                .filter(|name| !have.contains(name))
                .map(|name| custodian_uri(name))
                .collect()
        };
        v1::Resharing {
            proven: proven.iter().map(signer).collect(),
            unproven: others(proven),
            threshold: 2,
            agreed: agreed.iter().map(signer).collect(),
            missing: others(agreed),
            ..Default::default()
        }
    }

    #[test]
    fn everybody_is_told_to_keep_the_old_share_until_the_new_ones_count() {
        for (proven, agreed, until) in [
            (
                &["ada"][..],
                &["ada"][..],
                "until ben, cleo and dan have proven theirs, and one more holder of an old share has agreed.",
            ),
            (&["ada", "ben", "cleo"], &["ada", "ben"], "until dan has proven theirs."),
            (&["ada", "ben", "cleo", "dan"], &["ada"], "until one more holder of an old share has agreed."),
            (&["ada", "ben", "cleo", "dan"], &["ada", "ben"], "until the new ones have replaced them"),
        ] {
            let shown = to_text(&resharing_state(proven, agreed), Audience::Holder);
            let last = shown.split("\n\n").last().unwrap();
            assert!(last.starts_with("KEEP your old share: only it opens the cluster"), "{shown}");
            assert!(last.contains(until), "{shown}");
            assert!(!shown.contains("destroy"), "{shown}");
        }
        let done = v1::Resharing { done: true, ..resharing_state(&[], &[]) };
        assert!(to_text(&done, Audience::Holder).contains("Destroy the old ones only when"));
    }

    #[test]
    fn old_holder_who_signs_only_with_the_new_share_is_reminded_to_consent() {
        assert_eq!(consent_reminder(&resharing_state(&["ada"], &[]), &custodian_uri("ada")), CONSENT_REMINDER);
        assert_eq!(
            consent_reminder(&resharing_state(&["ada"], &["ada"]), &custodian_uri("ada")),
            "",
            "it was done before"
        );
        assert_eq!(
            consent_reminder(&resharing_state(&["ada"], &["ben", "cleo"]), &custodian_uri("ada")),
            "",
            "enough others agree"
        );
        assert_eq!(
            consent_reminder(&resharing_state(&["eve"], &[]), &custodian_uri("eve")),
            "",
            "eve holds no old share"
        );
    }

    #[test]
    fn discard_warning_names_the_custodians_whose_signatures_are_lost() {
        assert_eq!(describe_discard_loss(&resharing_state(&[], &[])), None);
        let lost = describe_discard_loss(&resharing_state(&["ada", "ben"], &["cleo"])).unwrap();
        assert!(lost.contains("ada and ben proved") && lost.contains("cleo agreed"), "{lost}");
    }
}
