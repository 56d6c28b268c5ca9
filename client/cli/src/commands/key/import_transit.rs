//! `claviger key import-transit`: copies the keys of a Transit mount from Vault or OpenBao.

mod copy;
mod export;
mod old_server;
mod plan;
mod report;
mod tls;

use super::TenantKeys;
use crate::display::{pluralize, quote_unless_plain};
use crate::failure::Failure;
use crate::key_rules;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, v1};
use claviger_core::keys::rules::KeyRules;
use claviger_core::name::{KeyName, Segment};
use copy::KeyImporter;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use old_server::{OldServer, OldServerError};
use plan::{KeyPlan, OldKey, RsaUse};
use report::{KeyOutcome, KeyState};
use std::collections::{BTreeMap, BTreeSet};

pub const EXAMPLES: &str = "\
Without --yes, the command only shows what it would copy. It never changes the old server, and you can run it again at \
any time. It exits 1 if it skips a key, or if a key waits for approval. The tenant is the mount's name, unless you give \
--tenant.

The command finds the old server as `vault` and `bao` do. It reads VAULT_ADDR, VAULT_TOKEN or ~/.vault-token, \
VAULT_NAMESPACE, VAULT_CACERT, VAULT_CAPATH, VAULT_CLIENT_CERT, VAULT_CLIENT_KEY and VAULT_TLS_SERVER_NAME. The same \
names with BAO_ come first. The token must be able to list and read MOUNT/keys, and to read MOUNT/export.

Examples:
  claviger key import-transit transit
  claviger key import-transit transit --rsa-sign releases --rsa-decrypt sops --yes
  claviger key import-transit teams/shop orders invoices --tenant shop --yes";

const CONCURRENT_KEYS: usize = 8;
/// Without a terminal, a line of progress is printed after this many keys.
const KEYS_PER_PROGRESS_LINE: u64 = 100;

/// Which keys to copy.
#[derive(Args)]
pub struct ImportTransitArgs {
    /// The path of the Transit engine on the old server.
    #[arg(value_name = "MOUNT")]
    mount: String,
    /// Copy only these keys [default: all].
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
    /// A server is away, or refuses the caller.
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

    let rules = fetch_rules(&client, &tenant).await?;

    let names = match args.names.is_empty() {
        true => server.list_keys().await?,
        false => args.names.iter().cloned().collect(),
    };
    let rsa_uses = collect_rsa_uses(&args, &names)?;
    let existing = TenantKeys::fetch(&client, tenant.as_str()).await?.keys;

    let planner = KeyPlanner { server: &server, tenant: &tenant, existing: &existing, rsa_uses, rules };
    let mut outcomes = run_with_progress("read", &names, |name| planner.plan_key(name)).await?;
    if args.yes && outcomes.iter().any(|outcome| outcome.plan.is_some()) {
        outcomes = copy_keys(&server, &client, &tenant, outcomes).await?;
    }

    Ok(report::build_report(&server, &tenant, &outcomes, args.yes))
}

/// The plan must know what the nodes will refuse, because the user cannot undo making a key exportable.
async fn fetch_rules(client: &Client, tenant: &Segment) -> Result<KeyRules, Failure> {
    let Some(status) = client.backup_status().await? else {
        return Err(Failure::new("Transit keys need a higher feature level")
            .with_next_step("finish the upgrade; `claviger operator status` shows what the level waits for"));
    };

    let cluster_rules = key_rules::from_proto(status.key_policy.unwrap_or_default().rules.as_ref());
    // A caller with only the right `manage` may not read the tenant's rules.
    let tenant_rules = key_rules::fetch_tenant_rules(client, tenant.as_str()).await.unwrap_or_default();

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
                return Err(Failure::new(format!(
                    "{} names {shown}, which is not among the keys to copy",
                    rsa_use.flag()
                )));
            }
            if uses.insert(name.as_str(), rsa_use).is_some_and(|other| other != rsa_use) {
                return Err(Failure::new(format!("the RSA key {shown} cannot both sign and decrypt here"))
                    .with_next_step("choose one use, and copy the key into another --tenant for the other use"));
            }
        }
    }
    Ok(uses)
}

/// Reads only metadata.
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
        let old: OldKey = match self.server.read(&["keys", name]).await.map_err(KeyError::from) {
            Ok(old) => old,
            Err(KeyError::Skipped(reason)) => return Ok(KeyOutcome::unread(name, reason)),
            Err(KeyError::Fatal(failure)) => return Err(failure),
        };
        if old.is_from_claviger() {
            return Err(Failure::new(format!("{} is a Claviger node", self.server.address()))
                .with_next_step("set VAULT_ADDR or BAO_ADDR, and the token, to the values for the old server"));
        }

        let full_name = name_here.to_string();
        let existing = self.existing.binary_search_by(|key| key.name.cmp(&full_name)).ok().map(|at| &self.existing[at]);
        let plan = KeyPlan::new(name_here, &old, existing, self.rsa_uses.get(name).copied(), self.rules);
        Ok(KeyOutcome::planned(name, old, plan))
    }
}

async fn copy_keys(
    server: &OldServer,
    client: &Client,
    tenant: &Segment,
    planned: Vec<KeyOutcome>,
) -> Result<Vec<KeyOutcome>, Failure> {
    let importer = KeyImporter::new(client, tenant).await?;

    let copy_key = async |mut outcome: KeyOutcome| {
        let Some(plan) = &outcome.plan else { return Ok(outcome) };
        let copied = async {
            let exported = export::export_and_check(server, plan, &outcome.old).await?;
            outcome.is_unchecked = exported.is_unchecked;
            importer.import_key(plan, &outcome.old, &exported.secrets).await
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
