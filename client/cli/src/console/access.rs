//! Who may do what: calls that wait for custodians, roles, security keys and denied certificates.

use super::layout::{commands, link, row, section, table};
use crate::approval::{Approvals, policy_text};
use crate::display::{key_hash, names, quoted, role_row, second};
use crate::failure::Failure;
use crate::role;
use crate::security_key::without_key;
use claviger_client::{Client, v1};
use maud::{Markup, html};

pub async fn page(client: &Client) -> Markup {
    let (all, roles) = match role::all(client).await {
        Ok((all, _)) => (all, None),
        Err(failure) => (Vec::new(), Some(failure)),
    };
    html! {
        (section(Some("Calls that wait for custodians"), approvals(client).await))
        (section(Some("Roles"), roles.map_or_else(|| Ok(role_table(&all)), Err)))
        (section(Some("Security keys"), security_keys(client, &all).await))
        (section(Some("Denied certificates"), denied(client).await))
    }
}

async fn approvals(client: &Client) -> Result<Markup, Failure> {
    let approvals = Approvals::read(client).await?;
    let waiting: Vec<_> = approvals.calls.iter().filter(|call| call.wanted > 0).collect();
    let done = approvals.calls.iter().filter(|call| call.done.is_some()).map(|call| {
        let (asked, good) = (&call.petition, names(&approvals.verified(call)));
        let texts = [second(call.done.as_ref()), asked.operation.word().to_owned(), asked.requester.to_string(), good];
        row(texts, format!("claviger approval show {}", asked.number()))
    });
    Ok(html! {
        p { "Policy: " (policy_text(&approvals.policy()).replace('`', "")) "." }
        @if waiting.is_empty() { p { "No call waits." } }
        @for call in waiting {
            @let number = call.petition.number();
            h3 { (call.petition.operation.word()) ", asked by " (call.petition.requester.name) }
            (section(None, call.text().map(|text| html! { pre { (text) (call.next()) } })))
            (commands(&[
                ("Read and approve it", format!("claviger approval sign {number} --identity FILE")),
                ("Withdraw it", format!("claviger approval withdraw {number}")),
            ]))
        }
        (table("Approved in the last 90 days", &["carried out", "call", "asked by", "signatures verified", "in full"], done, "No approved call was carried out in the last 90 days."))
    })
}

fn role_table(roles: &[v1::Role]) -> Markup {
    let mut roles: Vec<&v1::Role> = roles.iter().collect();
    roles.sort_by_key(|role| &role.identity);
    let rows = roles.into_iter().map(|role| {
        let texts = role_row(role).into_iter().skip(1).map(|words| words.replace(' ', "\n"));
        let mut row = row(texts, format!("claviger role delete {}", quoted(&role.identity)));
        row.insert(0, link("audit", &[("caller", &role.identity), ("since", "7d")], &role.identity));
        row
    });
    html! {
        (table("Identities; each links to its calls", &["identity", "roles", "keys", "to take all away"], rows, ""))
        (commands(&[("Give a right", "claviger role grant URI KEY=encrypt,decrypt".into())]))
    }
}

async fn security_keys(client: &Client, roles: &[v1::Role]) -> Result<Markup, Failure> {
    let answer = client.security_keys().await?;
    let keys = answer.keys.iter().map(|key| {
        let texts = [key.identity.clone(), key.fingerprint.clone(), second(key.add_time.as_ref())];
        row(texts, format!("claviger security-key remove {}", quoted(&key.fingerprint)))
    });
    let none = without_key(roles, &answer.keys).into_iter().map(|who| {
        row(
            [who.to_owned(), "none".into(), String::new()],
            format!("claviger security-key add FILE.pub --for {}", quoted(who)),
        )
    });
    Ok(html! {
        @match answer.required_time {
            Some(since) => { p { "Dangerous calls need a security key since " (second(Some(&since))) "." } }
            None => { p { "Security keys are not required." } (commands(&[("Require them", "claviger security-key require".into())])) }
        }
        (table("Administrators", &["administrator", "security key", "added", "command"], keys.chain(none), ""))
    })
}

async fn denied(client: &Client) -> Result<Markup, Failure> {
    let (all, _) = role::denied_certificates(client).await?;
    let rows =
        all.iter().map(|one| row(role::denied_row(one), format!("claviger role allow {}", key_hash(&one.key_hash))));
    Ok(html! {
        (table("Hashes of their keys", &["key hash", "since", "denied by", "to accept it again"], rows, "No certificate is denied."))
        (commands(&[("Deny one", "claviger role deny --file CERTIFICATE".into())]))
    })
}
