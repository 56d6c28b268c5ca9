//! The checker `revocation`: a disabled key or a revoked right stops working within the node's `allow_stale_ms`. A usable key is
//! never refused.

use super::CheckerVerdict;
use crate::history::{Call, ClientKind, History, MILLISECOND, Outcome};

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    // A recovery may lose a key, a grant or a revocation.
    let precedes_recovery = |call: &&Call| history.recovery().is_none_or(|(fault, _)| call.ended < fault.began);
    let (mut stale, mut late) = (0, 0);
    for call in history.calls_of(ClientKind::Revocation).filter(precedes_recovery) {
        let describe = || (call.node.unwrap_or(0), &call.key, history.describe_time(call.ended));
        if call.outcome == Outcome::Refused && call.revocation.is_none() {
            let ((node, key, time), reason) = (describe(), &call.reason);
            verdict.add_violation(format!("Node {node} refused the usable key {key} as {reason}, at {time}."));
        }
        let Some(delay) = call.revocation.and_then(|revocation| call.began.checked_sub(revocation.acknowledged?))
        else {
            continue;
        };
        if delay <= u64::from(call.allow_stale_ms) * MILLISECOND {
            stale += usize::from(call.outcome == Outcome::Ok);
            continue;
        }
        late += 1;
        if call.outcome == Outcome::Ok {
            let ((node, key, time), delay_ms) = (describe(), delay / MILLISECOND);
            verdict.add_violation(format!(
                "Node {node} used the key {key} {delay_ms} ms after its revocation, at {time}."
            ));
        }
    }
    verdict.summary = format!("{late} calls had to fail; {stale} earlier calls got a stale answer");
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;
    use crate::history::{Operation, Revocation};

    /// Began at 900 ms, and was acknowledged at 1 s.
    const REVOKED: Option<Revocation> =
        Some(Revocation { began: 900 * MILLISECOND, acknowledged: Some(1_000 * MILLISECOND) });

    fn check_call(
        began_ms: u64,
        allow_stale_ms: u32,
        revocation: Option<Revocation>,
        outcome: Outcome,
    ) -> CheckerVerdict {
        let call = successful_call(ClientKind::Revocation, Operation::Encrypt, began_ms);
        check(&single_node_history([Call { allow_stale_ms, revocation, outcome, ..call }], Default::default()))
    }

    #[test]
    fn revoked_key_works_only_as_long_as_the_node_allows() {
        assert_valid(&check_call(2_990, 2_000, REVOKED, Outcome::Ok));
        assert_violation(&check_call(3_010, 2_000, REVOKED, Outcome::Ok), "2010 ms after its revocation");
        assert_valid(&check_call(995, 0, REVOKED, Outcome::Ok));
        assert_violation(&check_call(1_005, 0, REVOKED, Outcome::Ok), "5 ms after its revocation");
    }

    #[test]
    fn refusal_is_valid_only_after_a_revocation_has_begun() {
        assert_violation(&check_call(500, 2_000, None, Outcome::Refused), "refused the usable key");
        assert_valid(&check_call(500, 2_000, None, Outcome::Failed));
        let in_doubt = Some(Revocation { began: 900 * MILLISECOND, acknowledged: None });
        assert_valid(&check_call(5_000, 2_000, in_doubt, Outcome::Refused));
        assert_valid(&check_call(5_000, 2_000, in_doubt, Outcome::Ok));
    }
}
