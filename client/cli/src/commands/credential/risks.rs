//! Finds issuer and subject settings that accept more JWTs than users expect, or no JWTs at all. Each function returns warnings.

use super::describe_subject;
use crate::display::quote_unless_plain;
use claviger_client::v1;

/// Claims of GitHub, GitLab and Buildkite that have the same value in the JWTs of unrelated repositories.
const SHARED_CLAIMS: &str = "aud iss ref ref_path ref_type ref_protected base_ref head_ref branch build_branch environment \
    environment_protected deployment_tier workflow job_workflow_ref event_name pipeline_source pipeline_slug repository_visibility \
    project_visibility runner_environment user_access_level";
/// Claims that hold a name that another customer can register after a rename or a deletion. Each such claim is paired with a claim
/// whose value is never reused.
const REUSABLE_NAMES: [(&str, &str); 4] = [
    ("repository", "repository_id"),
    ("repository_owner", "repository_owner_id"),
    ("project_path", "project_id"),
    ("namespace_path", "namespace_id"),
];
const GITHUB_ISS: &str = "https://token.actions.githubusercontent.com";
const SERVICE_ACCOUNT_UID: &str = "/kubernetes.io/serviceaccount/uid";

fn is_shared_claim(name: &str) -> bool {
    SHARED_CLAIMS.split_whitespace().any(|shared| shared == name)
}

fn describe_shared_subject_claim(name: &str) -> String {
    format!(
        "the subject claim {name} does not name a repository: every repository of this issuer can get a JWT with the same value. \
         Use --subject-claim repository_id (GitHub) or project_id (GitLab), and give {name} with --claim"
    )
}

/// Returns warnings about an issuer's settings. `stored` holds all issuers of the cluster, if they are known.
pub fn check_issuer(issuer: &v1::Issuer, stored: &[v1::Issuer]) -> Vec<String> {
    let mut warnings = Vec::new();

    for audience in issuer.audiences.iter().filter(|audience| audience.contains(',')) {
        warnings
            .push(format!("{audience:?} is one audience with a comma in it. For several audiences, repeat --audience"));
    }
    for audience in issuer.audiences.iter().filter(|audience| audience.starts_with("https://kubernetes.default.svc")) {
        warnings.push(format!(
            "{audience:?} is the audience of every pod's default token, which other services see too. Use --audience claviger"
        ));
    }

    let claim = issuer.subject_claim.as_str();
    if is_shared_claim(claim) {
        warnings.push(describe_shared_subject_claim(claim));
    }
    if let Some((_, id)) = REUSABLE_NAMES.iter().find(|(name, _)| *name == claim) {
        warnings.push(format!(
            "the subject claim {claim} is a name, which a stranger can take after a rename or a deletion. Use --subject-claim {id}"
        ));
    }
    if claim.starts_with('/') {
        warnings.push("--subject-claim is the name of a top-level claim. Only --claim takes a JSON pointer".into());
    }

    let shares_refresher = |other: &&v1::Issuer| other.name != issuer.name && other.refresher == issuer.refresher;
    let others: Vec<&str> = stored.iter().filter(shares_refresher).map(|other| other.name.as_str()).collect();
    if !issuer.refresher.is_empty() && !others.is_empty() {
        warnings.push(format!(
            "{} is also the refresher of {}: it could upload one issuer's keys to the other issuer, and the cluster would then accept the wrong JWTs. Give \
             each issuer its own refresher",
            issuer.refresher,
            others.join(", ")
        ));
    }

    warnings
}

/// Returns warnings about a subject's settings. `issuer` is the subject's issuer, if it is known.
pub fn check_subject(subject: &v1::Subject, issuer: Option<&v1::Issuer>) -> Vec<String> {
    let mut warnings = Vec::new();
    let has = |name: &str| subject.claims.contains_key(name);
    let iss = issuer.map_or("", |issuer| issuer.iss.as_str());
    let claim = issuer.map_or("", |issuer| issuer.subject_claim.as_str());

    if is_shared_claim(claim) && subject.claims.keys().all(|name| is_shared_claim(name)) {
        warnings.push(describe_shared_subject_claim(claim));
    }

    let is_github = iss.starts_with(GITHUB_ISS) || claim.starts_with("repository");
    let is_gitlab = ["project_id", "project_path", "namespace_id", "namespace_path"].contains(&claim);
    let limits = ["sub", "ref", "ref_path", "ref_protected", "environment_protected", "workflow_ref"];
    let limits_branch = limits.into_iter().any(has) || subject.value.contains(":ref:");
    if (is_github || is_gitlab) && !limits_branch {
        let option = if is_github { "--claim ref=refs/heads/main" } else { "--claim ref_protected=true" };
        let names_environment = has("environment") || subject.value.contains(":environment:");
        warnings.push(if names_environment {
            format!(
                "a job of any branch can name this environment, unless the environment has a branch rule or is protected. \
                 Check that, or add {option}"
            )
        } else {
            format!("the jobs of every branch can use this credential. To limit it, add {option}")
        });
    }

    if subject.value.starts_with("system:serviceaccount:") && !has(SERVICE_ACCOUNT_UID) {
        warnings.push(format!(
            "if the namespace or the service account is deleted and created again, the new one inherits this credential. To \
             prevent that, add --claim {SERVICE_ACCOUNT_UID}=UID"
        ));
    }

    let looks_nested = |name: &&String| !name.starts_with('/') && name.contains(['.', '/']) && !name.contains("://");
    for name in subject.claims.keys().filter(looks_nested) {
        warnings.push(format!(
            "{} matches only a top-level claim of exactly that name. For a nested claim give a JSON pointer, as in \
             /realm_access/roles",
            quote_unless_plain(name)
        ));
    }

    for value in subject.claims.values().chain([&subject.value]).filter(|value| looks_like_list(value)) {
        warnings.push(format!(
            "{value:?} is one value, not a list: it matches only exactly this text. To accept several values, create one \
             credential for each"
        ));
    }

    warnings
}

/// Returns true if a claim value looks like a list of values. An LDAP name such as `cn=deploy,ou=groups` does not count as a list.
fn looks_like_list(value: &str) -> bool {
    value.starts_with('[') || (value.contains(',') && !value.contains('='))
}

/// Returns the other credentials that have the same issuer and subject as `new`.
pub fn find_siblings<'a>(new: &v1::Credential, all: &'a [v1::Credential]) -> Vec<&'a v1::Credential> {
    let name = |one: &v1::Credential| one.subject.as_ref().map(|one| (one.issuer.clone(), one.value.clone()));
    all.iter().filter(|other| other.id != new.id && new.subject.is_some() && name(other) == name(new)).collect()
}

/// Returns a warning for each credential that can match the same JWTs as `new`. Two credentials cannot match the same JWT if they
/// require different values for a claim.
pub fn check_overlaps(new: &v1::Credential, all: &[v1::Credential]) -> Vec<String> {
    let describe = |other: &v1::Credential| {
        let (ours, theirs) = new.subject.as_ref().zip(other.subject.as_ref())?;
        if ours.claims.iter().any(|(name, value)| theirs.claims.get(name).is_some_and(|other| other != value)) {
            return None;
        }

        let includes = |a: &v1::Subject, b: &v1::Subject| b.claims.keys().all(|name| a.claims.contains_key(name));
        let outcome = if includes(ours, theirs) {
            format!("acts as {}", new.identity)
        } else if includes(theirs, ours) || !other.has_nested_claims {
            format!("acts as {}", other.identity)
        } else {
            "is refused as ambiguous: give them different values in one claim".to_owned()
        };
        Some(format!(
            "{} also accepts JWTs of {}. A JWT that matches both {outcome}",
            other.id,
            describe_subject(theirs)
        ))
    };

    find_siblings(new, all).into_iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issuer(subject_claim: &str) -> v1::Issuer {
        v1::Issuer { name: "ci".into(), subject_claim: subject_claim.into(), ..Default::default() }
    }

    fn subject(value: &str, claims: &str) -> v1::Subject {
        let pairs = claims.split_whitespace().filter_map(|pair| pair.split_once('='));
        let claims = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        v1::Subject { issuer: "ci".into(), value: value.into(), claims }
    }

    /// An empty `expected` stands for no warning.
    #[track_caller]
    fn assert_warns(warnings: &[String], expected: &str) {
        let as_expected = warnings.iter().all(|warning| warning.contains(expected));
        assert!(as_expected && warnings.len() == usize::from(!expected.is_empty()), "{expected}: {warnings:?}");
    }

    #[test]
    fn weak_issuers_get_a_warning_and_good_ones_none() {
        let refreshed = |name: &str| v1::Issuer { name: name.into(), refresher: "jwks".into(), ..issuer("sub") };
        for (issuer, expected) in [
            (issuer("repository_id"), ""),
            (issuer("ref"), "every repository"),
            (issuer("project_path"), "--subject-claim project_id"),
            (issuer("/user/email"), "top-level"),
            (v1::Issuer { audiences: vec!["a,b".into()], ..issuer("sub") }, "repeat --audience"),
            (v1::Issuer { audiences: vec!["https://kubernetes.default.svc".into()], ..issuer("sub") }, "default token"),
            (refreshed("prod"), ""),
            (refreshed("staging"), "also the refresher of prod"),
        ] {
            assert_warns(&check_issuer(&issuer, &[refreshed("prod")]), expected);
        }
    }

    #[test]
    fn weak_subjects_get_a_warning_and_good_ones_none() {
        let account = "system:serviceaccount:shop:app";
        for (claim, value, claims, expected) in [
            ("repository_id", "1", "environment=release ref=refs/heads/main", ""),
            ("repository_id", "1", "environment=release", "branch rule"),
            ("project_id", "1", "", "every branch"),
            ("project_id", "1", "ref_protected=true", ""),
            ("ref", "main", "environment=release", "every repository"),
            ("ref", "main", "repository_id=1", ""),
            ("sub", account, "", "created again"),
            ("sub", account, "/kubernetes.io/serviceaccount/uid=1", ""),
            ("sub", "job", "realm_access.roles=a", "JSON pointer"),
            ("sub", "job", "https://example.org/roles=a", ""),
            ("sub", "job", "roles=read,deploy", "not a list"),
            ("sub", "job", r#"roles=["deploy"]"#, "not a list"),
            ("sub", "41,42", "", "not a list"),
            ("sub", "job", "groups=cn=deploy,ou=groups", ""),
        ] {
            assert_warns(&check_subject(&subject(value, claims), Some(&issuer(claim))), expected);
        }
    }

    #[test]
    fn overlap_says_which_identity_a_jwt_gets() {
        let credential = |name: &str, claims: &str| v1::Credential {
            id: name.into(),
            identity: name.into(),
            subject: Some(subject("1", claims)),
            has_nested_claims: true,
            ..Default::default()
        };
        for (claims, expected) in
            [("env=b", ""), ("env=a ref=main", "acts as new"), ("", "acts as old"), ("ref=main", "ambiguous")]
        {
            let all = [credential("new", claims), credential("old", "env=a")];
            assert_warns(&check_overlaps(&all[0], &all), expected);
        }
    }
}
