//! Lists the other tenants in which a program with a token can decrypt. This matters because AWS's `Decrypt` without `KeyId` takes the
//! key from the ciphertext. Another team could grant the program the right to decrypt with that team's key, without being asked to. The
//! team could then make the program accept a plaintext that the team chose.

use super::evidence_line::{Controls, EvidenceLine};
use crate::display::pluralize_with_is_or_are;
use crate::rights::GranteeRights;
use claviger_client::v1;
use claviger_core::policy::GrantUse;
use claviger_core::spiffe::Grantee;
use std::collections::BTreeSet;

/// Maximum number of grants that the finding names. The details list all grants.
const NAMED_GRANTS_MAX: usize = 3;

pub fn evidence_line(credentials: &[v1::Credential], roles: &[GranteeRights]) -> EvidenceLine {
    let grants = find_grants(credentials, roles);
    let finding = if grants.is_empty() {
        "No identity with a credential can decrypt outside that credential's tenant.".to_owned()
    } else {
        let named = grants.iter().take(NAMED_GRANTS_MAX).map(|[identity, _, keys, _]| format!("{keys} for {identity}"));
        format!(
            "There {} to decrypt outside the tenant of a credential, such as {}. AWS's Decrypt without KeyId accepts ciphertexts of \
             those keys: pass KeyId, or revoke the grant.",
            pluralize_with_is_or_are(grants.len(), "grant"),
            named.collect::<Vec<_>>().join(", ")
        )
    };

    EvidenceLine::new(
        "other_tenants",
        "Programs with a token decrypt only in their own tenant",
        Controls { pci_dss: "7.2.5", iso_27001: "A.8.3", soc_2: "CC6.3", ..Controls::NONE },
    )
    .with_status_and_finding(grants.is_empty(), finding)
    .with_command("claviger credential list")
    .with_command("claviger role list")
    .with_details_table(&["identity", "own tenant", "keys", "granted to"], grants.into_iter().map(Vec::from))
}

/// Each result holds the identity, its credential's tenant, the keys, and the grantee, which may be a pattern.
fn find_grants(credentials: &[v1::Credential], roles: &[GranteeRights]) -> BTreeSet<[String; 4]> {
    let holders: Vec<(Grantee, &GranteeRights)> =
        roles.iter().filter_map(|role| Some((role.grantee.parse().ok()?, role))).collect();

    let mut found = BTreeSet::new();
    for credential in credentials {
        let Ok(identity) = credential.identity.parse::<Grantee>() else { continue };
        let tenant = if credential.tenant.is_empty() { "default" } else { credential.tenant.as_str() };
        let own_keys = format!("tenants/{tenant}/");

        for (_, role) in holders.iter().filter(|(grantee, _)| grantee.includes(&identity)) {
            for (keys, uses) in role.grants() {
                if uses.contains(&GrantUse::Decrypt) && !keys.starts_with(&own_keys) {
                    let row = [credential.identity.as_str(), tenant, keys, role.grantee.as_str()];
                    found.insert(row.map(str::to_owned));
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::evidence_line::EvidenceStatus;
    use super::*;

    #[test]
    fn lists_the_rights_to_decrypt_in_other_tenants_also_through_patterns() {
        let (pod, pods) = ("spiffe://example.org/ns/shop/sa/api", "spiffe://example.org/ns/shop/*");
        let role = |identity: &str, keys: &[(&str, bool)]| {
            let grant = |(key, decrypt): &(&str, bool)| v1::KeyGrant {
                key: format!("tenants/{key}"),
                encrypt: true,
                decrypt: *decrypt,
                ..Default::default()
            };
            let keys = keys.iter().map(grant).collect();
            GranteeRights::from_role(v1::Role { identity: identity.into(), keys, ..Default::default() })
        };
        let roles = [
            role(pod, &[("shop/keys/a", true), ("shop2/keys/a", true), ("bank/keys/only-encrypt", false)]),
            role(pods, &[("bank/keys/*", true)]),
            role("spiffe://example.org/ns/hr/sa/api", &[("bank/keys/b", true)]),
        ];
        let credential = v1::Credential { identity: pod.into(), tenant: "shop".into(), ..Default::default() };
        let line = evidence_line(&[credential.clone(), credential], &roles);
        assert_eq!(line.rows, [[pod, "shop", "tenants/bank/keys/*", pods], [pod, "shop", "tenants/shop2/keys/a", pod]]);
        assert_eq!((line.status, evidence_line(&[], &roles).status), (EvidenceStatus::Missing, EvidenceStatus::Shown));
    }
}
