//! `claviger key policy`: the rules for the keys of the cluster, or of one tenant.

use crate::backup_status::{BackupGap, rotates_after_backup};
use crate::clock;
use crate::confirm::confirm_only_if_interactive;
use crate::display::{format_timestamp, format_timestamp_seconds, to_unix_ms};
use crate::failure::Failure;
use crate::feature_level::require_feature_level;
use crate::key_rules;
use crate::output::{CommandReport, format_table, warn};
use crate::period;
use crate::revocation;
use crate::settings::CliSettings;
use crate::tenant_typo::warn_if_tenant_is_empty;
use clap::Args;
use claviger_client::{Client, message, v1};
use claviger_core::algorithm::AlgorithmSet;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::keys::rules::{KeyRules, KeyRulesChange};
use prost_types::Duration;
use serde_json::json;
use std::time::Instant;

pub const EXAMPLES: &str = "\
Without options, the command shows the rules. With --tenant, it shows or changes the rules of one tenant, which can only \
be stricter than the cluster's. Only a cluster administrator can change rules, and custodians must approve a change that \
loosens one.

A rule never stops an existing key from working. `claviger doctor` names each key that breaks a rule.

Examples:
  claviger key policy
  claviger key policy --max-rotation-period 90 --min-destroy-wait 30 --forbid-exportable
  claviger key policy --tenant cards --allowed-algorithms aes_256_gcm,ec_sign_p384_sha384
  claviger key policy --rotate-after-backup
  claviger key policy --serve-cut-off 12
  claviger key policy --tenant cards --serve-cut-off 0
  claviger key policy --tenant transit --shared-with-old-server=false
  claviger key policy --exempt root-ca
  claviger key policy --forbid-exportable=false --max-rotation-period 0";

const LEASE_WAIT: std::time::Duration = std::time::Duration::from_secs(10);
const LEASE_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

/// The rules to change.
#[derive(Args)]
pub struct KeyPolicyArgs {
    /// The longest rotation period, or 0 for no rule. The nodes also give this period to existing AES keys that can rotate safely.
    #[arg(long, value_name = "DAYS", value_parser = period::parse_or_never)]
    max_rotation_period: Option<Duration>,
    /// The algorithms of new keys, separated by commas, or `any`.
    #[arg(long, value_name = "ALGORITHM", value_parser = parse_algorithm_list)]
    allowed_algorithms: Option<AlgorithmSet>,
    /// Refuse new keys that are exportable. This does not apply to KMIP objects, which clients fetch with the right `export`.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    forbid_exportable: Option<bool>,
    /// Refuse to import or attach keys, and to register KMIP keys.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    forbid_import: Option<bool>,
    /// Refuse new keys that are not in an HSM. An HSM holds only AES, ec_sign and rsa_sign keys, so this refuses all other new keys.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    require_hsm: Option<bool>,
    /// The shortest wait before a key version or a KMIP object is destroyed, or 0 for no rule.
    #[arg(long, value_name = "DAYS", value_parser = period::parse)]
    min_destroy_wait: Option<Duration>,
    /// Make a new key version primary only after a verified backup holds it, and also the second region if there is one. Refuse new
    /// KMIP keys while these copies are minutes behind.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    rotate_after_backup: Option<bool>,
    /// Accept new KMIP keys for this long, such as 1h, even if the copies are behind. Up to 7 days; 0 ends this.
    #[arg(long, value_name = "DAYS", value_parser = period::parse)]
    allow_kmip_without_backup: Option<Duration>,
    /// Let open learners keep using keys for this long after they lose the voters, up to 12 hours; 0 ends this. No revocation reaches
    /// them meanwhile. With --tenant, 0 opts out, and the cluster's value opts in again.
    #[arg(long, value_name = "HOURS", value_parser = period::parse_hours)]
    serve_cut_off: Option<Duration>,
    /// With --tenant: the Vault server that the keys come from still serves them, so Transit creates no key here, and imported keys
    /// do not rotate. `false` finishes the move: new Transit keys then have Vault's format.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    shared_with_old_server: Option<bool>,
    /// Exempt a key that must not rotate from --max-rotation-period, and end its schedule. Custodians must approve.
    #[arg(long, value_name = "KEY", conflicts_with = "end_exemption")]
    exempt: Option<String>,
    /// Apply --max-rotation-period to this key again.
    #[arg(long, value_name = "KEY")]
    end_exemption: Option<String>,
}

impl KeyPolicyArgs {
    fn to_change(&self) -> KeyRulesChange {
        let to_ms = |period| period::to_ms(Some(period));
        KeyRulesChange {
            rotation_period_max_ms: self.max_rotation_period.map(to_ms),
            algorithms: self.allowed_algorithms,
            forbid_exportable: self.forbid_exportable,
            forbid_import: self.forbid_import,
            require_hsm: self.require_hsm,
            destroy_wait_min_ms: self.min_destroy_wait.map(to_ms),
        }
    }
}

/// Parses a list of algorithms. The word `any` returns the empty set, which removes the rule.
fn parse_algorithm_list(text: &str) -> Result<AlgorithmSet, String> {
    if text == "any" {
        return Ok(AlgorithmSet::default());
    }
    text.split(',').map(str::trim).map(key_rules::parse_algorithm).collect()
}

pub async fn run(args: &KeyPolicyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let tenant = settings.tenant_option().map(|name| name.as_str());
    let change = args.to_change();

    let sets_rule = args.rotate_after_backup.is_some()
        || args.allow_kmip_without_backup.is_some()
        || args.serve_cut_off.is_some()
        || args.shared_with_old_server.is_some()
        || change != KeyRulesChange::default();

    if let Some(key) = args.exempt.as_ref().or(args.end_exemption.as_ref()) {
        if sets_rule {
            return Err(
                Failure::new("an exemption needs a separate command").with_next_step("change the rules separately")
            );
        }
        return change_exemption(&client, settings.to_full_key_name(key)?.to_string(), args.exempt.is_some()).await;
    }

    let may_mean_tenant = change != KeyRulesChange::default() || args.serve_cut_off.is_some();
    if let Some(configured) = settings.configured_tenant()?.filter(|_| tenant.is_none() && may_mean_tenant) {
        let warning =
            format!("Without --tenant, this changes the rules of the whole cluster, and not only of {configured}.");
        confirm_only_if_interactive(&warning, "go on")?;
    }

    if args.serve_cut_off.is_some() {
        // An older node would ignore the field.
        require_feature_level(&client, FeatureLevel::CUT_OFF, "--serve-cut-off").await?;
    }
    if let Some(is_shared) = args.shared_with_old_server {
        check_may_change_move(&client, tenant, is_shared).await?;
    }
    if sets_rule {
        let mut request = key_rules::to_request(tenant, &change);
        request.rotate_after_backup = args.rotate_after_backup;
        request.allow_objects_without_backup = args.allow_kmip_without_backup;
        request.serve_cut_off = args.serve_cut_off;
        request.shared_with_old_server = args.shared_with_old_server;
        client.update_key_policy(request).await?;
    }
    if change.rotation_period_max_ms.is_some_and(|ms| ms > 0) {
        warn(
            "within an hour, the nodes rotate the existing AES keys that are too old and can rotate safely; `claviger doctor` names the others",
        );
    }

    let report = show(&client, tenant).await?;
    let Some(time) = args.serve_cut_off else { return Ok(report) };
    if time.seconds > 0 && tenant.is_none() {
        await_leases(&client).await?;
    }
    Ok(revocation::await_all_nodes(&client, report).await)
}

async fn check_may_change_move(client: &Client, tenant: Option<&str>, is_shared: bool) -> Result<(), Failure> {
    let tenant = tenant.ok_or_else(|| {
        Failure::new("--shared-with-old-server applies to one tenant").with_next_step("name it with --tenant")
    })?;
    // An older node would ignore the field.
    require_feature_level(client, FeatureLevel::TRANSIT_MOVE, "--shared-with-old-server").await?;

    if is_shared {
        return Ok(());
    }
    let warning = format!(
        "Programs can then create and rotate keys in {tenant}, and the old server cannot read their values. First block the old \
         server's mount, and repeat `claviger key import-transit`: otherwise a program could create a missing key again, \
         with different key material."
    );
    confirm_only_if_interactive(&warning, "finish the move")
}

/// Waits until the learners have their leases. The rule `serve_cut_off` applies to a learner only after it has stored its lease.
async fn await_leases(client: &Client) -> Result<(), Failure> {
    let started = Instant::now();
    loop {
        let mut learners = client.cluster_status().await?.nodes;
        learners.retain(|node| node.wanted() == v1::MemberRole::Learner && !node.witness);
        if learners.is_empty() {
            warn("the rule applies only to learners, and this cluster has none");
        }

        learners.retain(|node| node.cut_off_time_left.is_none());
        let is_due = learners.iter().any(|node| node.state() == v1::SealState::Open);
        if !is_due || started.elapsed() > LEASE_WAIT {
            for node in learners {
                warn(&format!("the rule applies to node {} once that node is open and has caught up", node.node));
            }
            return Ok(());
        }
        tokio::time::sleep(LEASE_POLL_INTERVAL).await;
    }
}

async fn change_exemption(client: &Client, name: String, is_exempt: bool) -> Result<CommandReport, Failure> {
    let (request, text) = if is_exempt {
        let text =
            format!("{name} is exempt from max_rotation_period, and has no rotation schedule. The report lists it.");
        (message!(v1::UpdateKeyPolicyRequest { exempt_key: name.clone() }), text)
    } else {
        let text = format!("{name} is not exempt from max_rotation_period.");
        (message!(v1::UpdateKeyPolicyRequest { end_exemption: name.clone() }), text)
    };

    let revision = client.update_key_policy(request).await?.revision;
    Ok(CommandReport::new(json!({ "key": name, "exempt": is_exempt, "revision": revision }), text))
}

async fn show(client: &Client, tenant: Option<&str>) -> Result<CommandReport, Failure> {
    let status = client.backup_status().await?.ok_or_else(|| {
        Failure::new("the key policy needs feature level 9, which this cluster has not reached")
            .with_reason("bad_request")
            .with_next_step("finish the upgrade; `claviger operator status` shows the level")
    })?;
    let is_on = rotates_after_backup(&status);
    if is_on && BackupGap::find(&status).is_some() {
        warn(
            "the backups are not up to date, so rotations will wait, and new KMIP keys will be refused; start `claviger-backup run`",
        );
    }

    let cluster_rules = key_rules::from_proto(status.key_policy.as_ref().and_then(|policy| policy.rules.as_ref()));
    let mut own_rules = KeyRules::default();
    let mut has_opted_out = false;
    let mut transit_move = v1::TransitMove::Unspecified;
    if let Some(tenant) = tenant {
        let policy = client.get_tenant(&format!("tenants/{tenant}")).await?.tenant.unwrap_or_default();
        own_rules = key_rules::from_proto(policy.key_rules.as_ref());
        has_opted_out = policy.stops_when_cut_off;
        transit_move = policy.transit_move();
        warn_if_tenant_is_empty(client, &format!("tenants/{tenant}")).await;
    }
    let rules = cluster_rules.combine(own_rules);

    let mut rows = Vec::new();
    for ((name, value), (_, of_cluster)) in
        key_rules::list_values(rules).into_iter().zip(key_rules::list_values(cluster_rules))
    {
        let source =
            if tenant.is_some() && value.is_some() && value == of_cluster { " (the cluster's rule)" } else { "" };
        rows.push(vec![name.to_owned(), format!("{}{source}", value.as_deref().unwrap_or("off"))]);
    }
    let waiting = match is_on {
        true => "on: a new version becomes primary once a backup and any second region hold it",
        false => "off: a new version becomes primary at once, and a restore can lose it",
    };
    rows.push(vec!["rotate_after_backup".into(), waiting.into()]);

    let cut_off = status.key_policy.as_ref().and_then(|policy| policy.serve_cut_off).filter(|_| !has_opted_out);
    let cut_off_text = match cut_off {
        Some(time) => format!("{}: open learners use keys for this long without the voters", period::to_text(time)),
        None if has_opted_out => "off: the tenant has opted out".to_owned(),
        None => "off".to_owned(),
    };
    rows.push(vec!["serve_cut_off".into(), cut_off_text]);

    if let Some(text) = key_rules::describe_transit_move(transit_move) {
        rows.push(vec!["shared_with_old_server".into(), text.into()]);
    }

    let override_end = status.key_policy.as_ref().and_then(|policy| policy.allow_objects_without_backup_until);
    let override_end = override_end.filter(|end| to_unix_ms(Some(end)) > clock::now());
    if let Some(end) = &override_end {
        rows.push(vec![
            "new KMIP keys".into(),
            format!("need no backup until {}", format_timestamp_seconds(Some(end))),
        ]);
    }

    let mut json = json!({ "policy": key_rules::to_json(rules), "revision": status.revision });
    json["allow_kmip_without_backup_until"] = json!(override_end.map(|end| format_timestamp(Some(&end))));
    json["policy"]["rotate_after_backup"] = is_on.into();
    json["serve_cut_off_seconds"] = json!(period::to_seconds(cut_off));
    if tenant.is_some() {
        json["tenant_rules"] = key_rules::to_json(own_rules);
        json["transit_move"] = json!(key_rules::transit_move_name(transit_move));
    }

    let scope = tenant.map_or("in the whole cluster".to_owned(), |tenant| format!("in the tenant {tenant}"));
    Ok(CommandReport::new(json, format_table(&["rule", &scope], &rows)))
}
