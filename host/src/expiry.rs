//! When a certificate is due for renewal. Nodes and the command line warn by the same rule.

/// True in the last sixth of a certificate's life: 15 days of 90. Tools that renew by themselves do so earlier, cert-manager after
/// two thirds and SPIRE after half. All times have one unit.
pub fn is_renewal_due(valid_from: u64, expires_at: u64, now: u64) -> bool {
    expires_at.saturating_sub(now) < expires_at.saturating_sub(valid_from) / 6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_of_90_days_is_due_in_its_last_15() {
        assert_eq!(
            [100, 175, 176, 190, 200].map(|now| is_renewal_due(100, 190, now)),
            [false, false, true, true, true]
        );
    }
}
