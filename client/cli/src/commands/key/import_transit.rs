//! `claviger key import-transit`: copies the keys of a Transit mount from Vault or OpenBao.

mod compare;
mod copy;
mod differences;
mod drift;
mod export;
mod mark;
mod old_server;
mod outcome;
mod plan;
mod report;
mod tls;

pub use mark::{format_share_command, has_imported_version, is_import_wrapping_key};

use super::TenantKeys;
use crate::display::{pluralize, quote_unless_plain};
use crate::failure::Failure;
use crate::key_rules;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, Error, v1};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::keys::rules::KeyRules;
use claviger_core::name::{KeyName, Segment};
use compare::{KeyComparer, find_key};
use copy::KeyImporter;
use differences::MountSettings;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use mark::{TenantMark, find_earlier_import};
use old_server::{OldServer, OldServerError};
use outcome::{KeyOutcome, KeyState};
use plan::{KeyPlan, OldKey, RsaUse};
use report::ImportReport;
use std::collections::{BTreeMap, BTreeSet};

pub const EXAMPLES: &str = "\
Without --yes, the command only shows what it would copy, and what does not move. It never changes the old server, and \
you can run it again at any time. The tenant is the mount's name, unless you give --tenant.

The first import marks the tenant as shared with the old server. Programs then create no key in it through Transit, and \
imported keys do not rotate. To end that, run `claviger key policy --tenant TENANT --shared-with-old-server=false`.

Each later run compares both servers, version by version. Without --yes, it compares dates and public keys, but no \
secrets. The command exits 1 if the servers have drifted apart, if it skips a key, or if a change waits for approval. A \
version that is missing here counts as drift. Unless you name keys, so does a key that only one server has.

The command finds the old server as `vault` and `bao` do. It reads VAULT_ADDR, VAULT_TOKEN or ~/.vault-token, \
VAULT_NAMESPACE, VAULT_CACERT, VAULT_CAPATH, VAULT_CLIENT_CERT, VAULT_CLIENT_KEY and VAULT_TLS_SERVER_NAME. The same \
names with BAO_ come first. The token must be able to list and read MOUNT/keys, and to read MOUNT/export. To show the \
mount's settings, it must read MOUNT/config/keys, MOUNT/cache-config and sys/mounts/MOUNT/tune.

Examples:
  claviger key import-transit transit
  claviger key import-transit transit --rsa-sign releases --rsa-decrypt sops --yes
  claviger key import-transit teams/shop orders invoices --tenant shop --yes";

/// This folder appears in the old server's key list after any client has read the Transit path `wrapping_key`.
const WRAPPING_KEY_FOLDER: &str = "import/";
const CONCURRENT_KEYS: usize = 8;
/// If there is no terminal for a progress bar, a progress line is printed each time this many keys have been processed.
const KEYS_PER_PROGRESS_LINE: u64 = 100;

/// Which keys to copy.
#[derive(Args)]
pub struct ImportTransitArgs {
    /// The path of the Transit engine on the old server.
    #[arg(value_name = "MOUNT")]
    mount: String,
    /// Copy and compare only these keys [default: all].
    #[arg(value_name = "KEY")]
    names: Vec<String>,
    /// An RSA key that signs. Each RSA key has only one use here, which you cannot change. Can be repeated.
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    rsa_sign: Vec<String>,
    /// An RSA key that encrypts and decrypts. Can be repeated.
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    rsa_decrypt: Vec<String>,
    /// Copy the keys.
    #[arg(long)]
    yes: bool,
}

/// Why one key was not copied.
enum KeyError {
    /// The other keys can still be copied. The text says what to do.
    Skipped(String),
    /// A server is unreachable, or refuses the caller.
    Fatal(Failure),
}

impl From<Failure> for KeyError {
    fn from(failure: Failure) -> Self {
        KeyError::Fatal(failure)
    }
}

impl From<OldServerError> for KeyError {
    fn from(error: OldServerError) -> Self {
        match error {
            OldServerError::Unavailable(failure) => KeyError::Fatal(failure),
            refusal => KeyError::Skipped(refusal.to_string()),
        }
    }
}

pub async fn run(args: ImportTransitArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let mount = args.mount.trim_matches('/');
    let tenant = choose_tenant(mount, settings)?;
    let server = OldServer::from_environment(mount)?;
    let client = settings.client_for_slow_calls()?;

    // `GetTenant` is denied to a caller that has only the `manage` right. The import then continues without the tenant's settings.
    let policy = match client.get_tenant(&format!("tenants/{tenant}")).await {
        Err(Error::Denied { .. }) => None,
        answer => answer?.tenant,
    };
    let rules = fetch_rules(&client, policy.as_ref()).await?;
    let level = FeatureLevel(client.cluster_status().await?.feature_level);
    let mut existing = TenantKeys::fetch_without_aliases(&client, tenant.as_str()).await?.keys;
    let mut mark = TenantMark::new(policy.as_ref(), &existing, level);

    let is_whole_mount = args.names.is_empty();
    let mut names = if is_whole_mount { server.list_keys().await? } else { args.names.iter().cloned().collect() };
    let has_wrapping_key = is_whole_mount && names.remove(WRAPPING_KEY_FOLDER);
    if names.is_empty() && find_earlier_import(&existing).is_none() {
        return Err(server.describe_empty_mount());
    }

    let rsa_uses = collect_rsa_uses(&args, &names)?;
    let planner = KeyPlanner { server: &server, tenant: &tenant, existing: &existing, rsa_uses, rules };
    let mut outcomes = run_with_progress("read", &names, |name| planner.plan_key(name)).await?;
    let mount_settings = MountSettings::read(&server, has_wrapping_key).await;

    if args.yes && outcomes.iter().any(|outcome| outcome.plan.is_some()) {
        let marks_tenant = mark == TenantMark::Planned;
        let importer = KeyImporter::new(&client, &tenant, marks_tenant).await?;
        if marks_tenant {
            mark = TenantMark::set(&client, &tenant).await?;
        }

        outcomes = copy_keys(&server, &importer, outcomes).await?;
        existing = TenantKeys::fetch_without_aliases(&client, tenant.as_str()).await?.keys;
    }

    let comparer = KeyComparer { client: &client, keys: &existing, is_whole_mount };
    let comparisons = stream::iter(outcomes).map(|outcome| comparer.compare_key(outcome));
    let mut outcomes: Vec<_> = comparisons.buffered(CONCURRENT_KEYS).try_collect().await?;
    outcomes.extend(comparer.list_keys_only_here(&outcomes));

    let report = ImportReport {
        server: &server,
        tenant: &tenant,
        settings: mount_settings,
        mark,
        outcomes,
        has_copied: args.yes,
    };
    Ok(report::build_report(&report))
}

/// Fetches the key policy rules, so that the plan can show which keys the nodes will refuse. The user needs to know this before making a
/// key exportable on the old server, because that cannot be undone.
async fn fetch_rules(client: &Client, tenant: Option<&v1::Tenant>) -> Result<KeyRules, Failure> {
    let Some(status) = client.backup_status().await? else {
        return Err(Failure::new("Transit keys need a higher feature level")
            .with_next_step("finish the upgrade; `claviger operator status` shows what the level waits for"));
    };

    let cluster_rules = key_rules::from_proto(status.key_policy.unwrap_or_default().rules.as_ref());
    let tenant_rules = key_rules::from_proto(tenant.and_then(|tenant| tenant.key_rules.as_ref()));

    Ok(cluster_rules.combine(tenant_rules))
}

fn choose_tenant(mount: &str, settings: &CliSettings) -> Result<Segment, Failure> {
    settings.tenant_option().cloned().or_else(|| mount.parse().ok()).ok_or_else(|| {
        Failure::new(format!("the mount {} is not a valid name for a tenant", quote_unless_plain(mount)))
            .with_next_step("choose a name with --tenant; your programs must then use that name as their mount")
    })
}

fn collect_rsa_uses<'a>(
    args: &'a ImportTransitArgs,
    names: &BTreeSet<String>,
) -> Result<BTreeMap<&'a str, RsaUse>, Failure> {
    let mut uses = BTreeMap::new();
    for (given, rsa_use) in [(&args.rsa_sign, RsaUse::Sign), (&args.rsa_decrypt, RsaUse::Decrypt)] {
        for name in given {
            let shown = quote_unless_plain(name);
            if !names.contains(name) {
                let flag = rsa_use.flag();
                return Err(Failure::new(format!("{flag} names {shown}, which is not among the keys to copy")));
            }

            if uses.insert(name.as_str(), rsa_use).is_some_and(|other| other != rsa_use) {
                return Err(Failure::new(format!("the RSA key {shown} cannot both sign and decrypt here"))
                    .with_next_step("choose one use, and copy the key into another --tenant for the other use"));
            }
        }
    }
    Ok(uses)
}

/// Plans the import of each key. It reads only metadata from the old server, and no secrets.
struct KeyPlanner<'a> {
    server: &'a OldServer,
    tenant: &'a Segment,
    /// Sorted by name.
    existing: &'a [v1::Key],
    rsa_uses: BTreeMap<&'a str, RsaUse>,
    rules: KeyRules,
}

impl KeyPlanner<'_> {
    async fn plan_key(&self, name: &str) -> Result<KeyOutcome, Failure> {
        let name_here = match name.parse() {
            Ok(key) => KeyName { tenant: self.tenant.clone(), key },
            Err(problem) => return Ok(KeyOutcome::unread(name, format!("its name is not valid here: {problem}"))),
        };
        let old: OldKey = match self.server.read(&["keys", name]).await {
            Ok(old) => old,
            Err(OldServerError::Unavailable(failure)) => return Err(failure),
            Err(absent @ OldServerError::NotFound(_)) => {
                return Ok(KeyOutcome::absent(name, KeyState::Skipped(absent.to_string())));
            }
            Err(refusal) => return Ok(KeyOutcome::unread(name, refusal.to_string())),
        };
        if old.is_from_claviger() {
            return Err(Failure::new(format!("{} is a Claviger node", self.server.address()))
                .with_next_step("set VAULT_ADDR or BAO_ADDR, and the token, to the values for the old server"));
        }

        let existing = find_key(self.existing, name);
        if existing.is_some_and(|here| old.is_copy_of_generated_key(here)) {
            return Ok(KeyOutcome::without_plan(name, old, KeyState::Unchanged));
        }

        let plan = KeyPlan::new(name_here, &old, existing, self.rsa_uses.get(name).copied(), self.rules);
        Ok(KeyOutcome::planned(name, old, plan))
    }
}

async fn copy_keys(
    server: &OldServer,
    importer: &KeyImporter<'_>,
    planned: Vec<KeyOutcome>,
) -> Result<Vec<KeyOutcome>, Failure> {
    let copy_key = async |mut outcome: KeyOutcome| {
        let Some(plan) = &outcome.plan else { return Ok(outcome) };
        let copied = async {
            let exported = export::export_and_check(server, plan, &outcome.old).await?;
            outcome.is_unchecked = exported.is_unchecked;
            outcome.versions_without_hmac_key = exported.versions_without_hmac_key;
            importer.import_key(plan, &outcome.old, &exported.secrets, &mut outcome.matches).await
        };

        outcome.state = match copied.await {
            Ok(state) => state,
            Err(KeyError::Skipped(reason)) => KeyState::Skipped(reason),
            Err(KeyError::Fatal(failure)) => {
                let message =
                    format!("the import stopped at {}, and can be repeated: {}", outcome.name, failure.message);
                return Err(Failure { message, ..failure });
            }
        };
        Ok(outcome)
    };
    run_with_progress("processed", planned, copy_key).await
}

/// Runs `work` for several keys at once. The results keep their order.
async fn run_with_progress<I, F>(
    done: &str,
    keys: I,
    work: impl FnMut(I::Item) -> F,
) -> Result<Vec<KeyOutcome>, Failure>
where
    I: IntoIterator<IntoIter: ExactSizeIterator>,
    F: Future<Output = Result<KeyOutcome, Failure>>,
{
    let keys = keys.into_iter();
    let total = pluralize(keys.len(), "key");
    let style = ProgressStyle::with_template("{bar:30} {pos} of {msg}, {eta} left").expect("a valid template");
    let bar = ProgressBar::new(keys.len() as u64).with_style(style).with_finish(ProgressFinish::AndClear);
    bar.set_message(format!("{total} {done}"));

    let count_key = |_: &KeyOutcome| {
        bar.inc(1);
        if bar.is_hidden() && bar.position().is_multiple_of(KEYS_PER_PROGRESS_LINE) {
            warn(&format!("{} of {total} {done}", bar.position()));
        }
    };
    stream::iter(keys).map(work).buffered(CONCURRENT_KEYS).inspect_ok(count_key).try_collect().await
}
