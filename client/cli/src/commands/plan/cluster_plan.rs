//! Reads and checks a plan file. Each error and warning names its line.

use super::node_settings::{AuditLimits, KmipPlan, ListenPlan, TokensPlan, TransitPlan, check_node_settings};
use super::regions::{HoursSetting, PlannedBackup, RegionPlan, check_layout};
use crate::commands::cert::authority::CallersCa;
use crate::commands::cert::host::Host;
use crate::commands::cert::lifetime::{BACKUP_NAME, RENEWED_DAYS_MAX};
use crate::display::pluralize;
use crate::failure::Failure;
use crate::period::PeriodSetting;
use crate::settings::toml_error_with_location;
use crate::toml_file::{self, Located};
use claviger_core::cluster::member_list::HOLDERS_MAX;
use claviger_core::decide::SPARES_MIN;
use claviger_core::name::{Identity, IdentityKind, Segment};
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::DAY_MS;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use toml::Spanned;

const PLAN_BYTES_MAX: usize = 64 << 10;
pub const CLIENTS_PORT: u16 = 7001;
pub const PEERS_PORT: u16 = 7002;
const NOTIFY_EXAMPLE: &str = "notify = \"mail -s Claviger ops@example.org\"";
const BUCKET_SCHEMES: [&str; 3] = ["s3://", "gs://", "az://"];
/// Backups must not go into these directories: `claviger-backup.service` cannot access them, or they do not survive a reboot.
const UNUSABLE_BACKUP_FOLDERS: [&str; 6] = ["/home", "/root", "/run", "/tmp", "/var/tmp", "/dev"];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct HostNumber(NonZeroU32);

impl HostNumber {
    pub fn get(&self) -> u32 {
        self.0.get()
    }
}

impl FromStr for HostNumber {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<HostNumber, &'static str> {
        let wanted = "each line under [hosts] must start with a node's number, from 1. Other settings belong above the first [section]";
        text.parse().map(HostNumber).map_err(|_| wanted)
    }
}

pub type PlanNames = Vec<Located<Segment>>;
pub type HostList = Spanned<BTreeMap<Located<HostNumber>, Located<Host>>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterPlan {
    pub cluster: Located<Segment>,
    pub domain: Located<Segment>,
    pub region: Option<Located<Segment>>,
    pub administrators: Spanned<PlanNames>,
    pub custodians: Spanned<PlanNames>,
    threshold: Option<Spanned<usize>>,
    #[serde(default)]
    pub auditors: PlanNames,
    #[serde(default)]
    pub services: PlanNames,
    #[serde(default)]
    pub dns: Vec<Located<Host>>,
    pub open_by: Spanned<OpenBy>,
    pub hosts: Option<HostList>,
    pub backup: Option<BackupPlan>,
    #[serde(default)]
    pub regions: BTreeMap<Located<Segment>, RegionPlan>,
    /// None if all regions vote.
    pub voting_region: Option<Located<Segment>>,
    pub round_trip_ms: Option<Spanned<u64>>,
    pub serve_cut_off: Option<Spanned<HoursSetting>>,
    pub hsm: Option<HsmPlan>,
    certificate_days: Option<Spanned<u64>>,
    pub callers_ca: Option<CallersCa>,
    pub max_rotation_period: Option<Spanned<PeriodSetting>>,
    pub notify: Option<Located<String>>,
    pub audit: Option<Spanned<AuditLimits>>,
    #[serde(default)]
    pub listen: ListenPlan,
    pub kmip: Option<KmipPlan>,
    pub transit: Option<TransitPlan>,
    #[serde(default)]
    pub tokens: TokensPlan,
    #[serde(skip)]
    source: (PathBuf, String),
}

/// How a restarted node is opened. Custodians can always open it.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OpenBy {
    Custodians,
    Hsm,
    Program,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupPlan {
    pub host: Located<Host>,
    pub to: Located<String>,
}

impl BackupPlan {
    /// The destination is written into a unit file, an environment file and a script, so it must not contain characters that
    /// need quoting.
    fn check_destination(&self) -> Result<(), PlanProblem> {
        let Located { value: to, offset } = &self.to;
        let problem = if !self.is_bucket()
            && (!to.starts_with('/') || Path::new(to).parent().is_none() || to.contains("/.."))
        {
            "the destination must be an absolute directory such as /srv/backups/acme, or start with s3://, gs:// or az://"
                .into()
        } else if !to.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:".contains(c)) {
            "the destination may contain only ASCII letters, digits and . _ - / :".into()
        } else if let Some(folder) = UNUSABLE_BACKUP_FOLDERS.iter().find(|folder| Path::new(to).starts_with(folder)) {
            format!("the backup service cannot keep files under {folder}: choose a directory such as /srv/backups/acme")
        } else {
            return Ok(());
        };
        Err((*offset, problem))
    }

    pub fn is_bucket(&self) -> bool {
        BUCKET_SCHEMES
            .iter()
            .filter_map(|scheme| self.to.value.strip_prefix(scheme))
            .any(|bucket| bucket.starts_with(char::is_alphanumeric))
    }
}

/// The nodes' `[hsm]` section, and the systemd unit settings that the nodes need in order to use the HSM.
#[derive(Deserialize, serde::Serialize)]
#[serde(deny_unknown_fields)]
pub struct HsmPlan {
    program: Option<Vec<String>>,
    module: Option<String>,
    token: Option<String>,
    key: Option<String>,
    pin_file: Option<String>,
    #[serde(default, skip_serializing)]
    pub unit_settings: Vec<Located<String>>,
}

/// An offset in the file, and what is wrong there.
pub type PlanProblem = (usize, String);

impl ClusterPlan {
    pub fn read(path: &Path) -> Result<ClusterPlan, Failure> {
        let text = toml_file::read_text(path, PLAN_BYTES_MAX)?;
        let mut plan: ClusterPlan = toml::from_str(&text).map_err(|error| {
            let next = toml_file::hint_at_typography(&text).unwrap_or_else(|| hint_at_layout(&text, error.message()));
            toml_error_with_location(path, &text, &error).with_next_step(next)
        })?;
        plan.source = (path.to_owned(), text);

        for check in [
            Self::check_people,
            check_layout,
            Self::check_hosts,
            Self::check_opening,
            Self::check_backups,
            Self::check_upkeep,
            check_node_settings,
        ] {
            check(&plan).map_err(|(offset, problem)| Failure::new(plan.locate(offset, problem)))?;
        }
        Ok(plan)
    }

    pub fn text(&self) -> &str {
        &self.source.1
    }

    /// Formats the message as `file:line: message`.
    pub fn locate(&self, offset: usize, message: impl Display) -> String {
        let line = toml_file::line_at(self.text(), offset);

        // Do not name the hidden copy of the plan that renew.sh reads. Users must edit their original plan file, not that copy.
        if self.source.0.ends_with(super::LAST_PLAN) {
            return format!("line {line} of your plan: {message}");
        }
        format!("{}:{line}: {message}", self.source.0.display())
    }

    fn check_people(&self) -> Result<(), PlanProblem> {
        refuse_repeats(self.administrators.get_ref().iter().chain(&self.auditors))?;
        refuse_repeats(self.custodians.get_ref())?;
        refuse_repeats(&self.services)?;

        if let Some(name) = self.services.iter().find(|name| name.value.as_str() == BACKUP_NAME) {
            return Err((name.offset, "the name backup is taken by the backup program: choose another name".into()));
        }
        if self.administrators.get_ref().is_empty() {
            return Err((
                self.administrators.span().start,
                "name at least one administrator, and preferably two".into(),
            ));
        }

        let count = self.custodians.get_ref().len();
        let threshold = self.threshold();
        if !(3..=HOLDERS_MAX).contains(&count) {
            let wanted =
                format!("name 3 to {HOLDERS_MAX} custodians, so that there is a spare share; 5 is a good choice");
            return Err((self.custodians.span().start, wanted));
        }

        let problem = match threshold {
            0 | 1 => "the threshold must be at least 2, so that no person can open the cluster alone".to_owned(),
            _ if threshold < count => return Ok(()),
            _ => format!(
                "a threshold of {threshold} with {count} custodians leaves no spare share, so one lost share would lose all \
                 keys: lower the threshold, or add custodians"
            ),
        };
        Err((self.threshold_offset(), problem))
    }

    fn check_hosts(&self) -> Result<(), PlanProblem> {
        let nodes = self.planned_nodes();
        if nodes.is_empty() {
            return Err((
                self.hosts_offset(),
                "name the hosts under [hosts], as in 1 = \"claviger-1.example.org\"".into(),
            ));
        }
        if let Some([_, second]) = nodes.windows(2).find(|pair| pair[0].id() == pair[1].id()) {
            return Err((second.number.offset, format!("node {} is listed twice", second.id())));
        }

        let hosts = || nodes.iter().map(|node| node.host);
        let backup_hosts = Vec::from_iter(self.backups().iter().map(|backup| &backup.settings.host));
        refuse_repeats(hosts().chain(&self.dns))?;
        refuse_repeats(backup_hosts.iter().copied())?;
        let is_one_machine = |host: &Host| match host {
            Host::Name(name) => !name.starts_with('*'),
            Host::Address(address) => !address.is_unspecified(),
        };
        match hosts().chain(backup_hosts).find(|host| !is_one_machine(&host.value)) {
            Some(host) => Err((host.offset, format!("{} does not name one machine", host.value))),
            None => Ok(()),
        }
    }

    fn check_opening(&self) -> Result<(), PlanProblem> {
        let program = self.hsm.as_ref().and_then(|hsm| hsm.program.as_ref());
        let pkcs11: Vec<_> =
            self.hsm.iter().flat_map(|hsm| [&hsm.module, &hsm.token, &hsm.key, &hsm.pin_file]).flatten().collect();
        let is_token = program.is_none() && pkcs11.iter().filter(|value| !value.is_empty()).count() == 4;

        let (fits, wanted) = match self.open_by.get_ref() {
            OpenBy::Custodians => (
                self.hsm.is_none() || is_token,
                "when custodians open the nodes, [hsm] is only for HSM keys: set module, token, key and pin_file, and no program",
            ),
            OpenBy::Hsm => (
                is_token,
                "this value of open_by needs an [hsm] section with module, token, key and pin_file, and without program",
            ),
            OpenBy::Program => (
                program.is_some_and(|words| !words.is_empty()) && pkcs11.is_empty(),
                "this value of open_by needs an [hsm] section with program = [\"NAME\", \"ARGUMENT\"], and without the settings of \
                 a PKCS #11 token",
            ),
        };
        if !fits {
            return Err((self.open_by.span().start, wanted.into()));
        }
        let is_setting = |line: &str| {
            let name = line.split_once('=').map_or("", |(name, _)| name);
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric()) && !line.contains(char::is_control)
        };
        match self.hsm.iter().flat_map(|hsm| &hsm.unit_settings).find(|line| !is_setting(&line.value)) {
            Some(line) => Err((line.offset, "a unit setting must be one line, such as \"PrivateDevices=no\"".into())),
            None => Ok(()),
        }
    }

    fn check_backups(&self) -> Result<(), PlanProblem> {
        self.backups().iter().try_for_each(|backup| backup.settings.check_destination())
    }

    fn check_upkeep(&self) -> Result<(), PlanProblem> {
        if let Some(days) =
            self.certificate_days.as_ref().filter(|days| !(1..=RENEWED_DAYS_MAX).contains(days.get_ref()))
        {
            let problem =
                format!("certificate_days only shortens certificates: choose 1 to {RENEWED_DAYS_MAX}, or remove it");
            return Err((days.span().start, problem));
        }

        let is_valid = |period: &Spanned<PeriodSetting>| (DAY_MS..=36_500 * DAY_MS).contains(&period.get_ref().ms);
        if let Some(period) = self.max_rotation_period.as_ref().filter(|period| !is_valid(period)) {
            let problem = "max_rotation_period must be 1 to 36500 days; for no rule, remove it";
            return Err((period.span().start, problem.into()));
        }

        match self.notify.as_ref().filter(|command| command.value.trim().is_empty() || command.value.contains('\0')) {
            Some(command) => Err((command.offset, format!("notify must be a shell command, as in {NOTIFY_EXAMPLE}"))),
            None => Ok(()),
        }
    }

    /// Returns warnings about settings that work but are risky.
    pub fn warnings(&self) -> Vec<String> {
        let voters = self.planned_nodes().iter().filter(|node| node.votes).count();
        let hosts_offset = self.hosts_offset();
        let hosts = if self.has_learners() { "hosts in the voting region" } else { "hosts" };
        let too_few = format!("the cluster stops if one host fails. Use three or five {hosts}");
        let even = format!(
            "an even number of hosts tolerates only as many failures as the next lower odd number. Use three or five {hosts}"
        );

        let all = [
            (
                self.administrators.get_ref().len() == 1,
                self.administrators.span().start,
                "if your only administrator is away, no other person can manage keys or rights. Add a second administrator",
            ),
            (
                self.has_few_spares(),
                self.threshold_offset(),
                "there is only one spare share. If two shares are lost, all keys are lost. Add a custodian",
            ),
            (voters < 3, hosts_offset, &too_few),
            (voters > 3 && voters.is_multiple_of(2), hosts_offset, &even),
            (
                voters > 5 && !self.has_regions(),
                hosts_offset,
                "all these hosts vote. If some are in another region, describe the regions (docs/regions.md). Otherwise the loss of \
                 that region can stop the cluster",
            ),
        ];
        let mut found = Vec::from_iter(
            all.into_iter().filter(|(applies, ..)| *applies).map(|(_, offset, text)| (offset, text.to_owned())),
        );

        for PlannedBackup { settings, .. } in self.backups() {
            let backup_host = [settings.host.value.to_string()];
            if !settings.is_bucket() && self.nodes().any(|(_, host)| host.is_among(&backup_host)) {
                let text =
                    "the backups are on a node's host, and can be lost with that node. Use another host, or a bucket";
                found.push((settings.host.offset, text.into()));
            }
        }
        found.extend(self.list_region_warnings());
        let mut warnings =
            Vec::from_iter(found.into_iter().map(|(offset, text)| self.locate(offset, format!("warning: {text}"))));

        if self.notify.is_none() {
            let text = format!(
                "warning: the daily check cannot notify anyone of a problem. Add a line such as {NOTIFY_EXAMPLE}"
            );
            warnings.push(self.locate(0, text));
        }
        warnings
    }

    pub fn summary(&self) -> String {
        let restart = match self.open_by.get_ref() {
            OpenBy::Custodians => "waits for custodians",
            OpenBy::Hsm => "opens itself with its HSM",
            OpenBy::Program => "opens itself with its unwrap program",
        };
        let describe = |backup: &PlannedBackup<'_>| {
            format!("to {}, from {}", backup.settings.to.value, backup.settings.host.value)
        };
        let backups = Vec::from_iter(self.backups().iter().map(describe)).join(", and ");
        let losses = String::from_iter(self.list_losses().iter().map(|loss| format!("\n{}", loss.describe())));

        format!(
            "The cluster {} has {} and {}. Any {} of {} custodians open it.\nA restarted node {restart}. Hourly backups go {backups}.{losses}",
            self.cluster.value,
            pluralize(self.nodes().count(), "host"),
            pluralize(self.administrators.get_ref().len(), "administrator"),
            self.threshold(),
            self.custodians.get_ref().len(),
        )
    }

    /// Returns the share threshold. The default is a majority of the custodians, lowered if a majority would leave too few spare shares.
    pub fn threshold(&self) -> usize {
        let count = self.custodians.get_ref().len();
        let default = (count / 2 + 1).min(count.saturating_sub(SPARES_MIN)).max(2);
        self.threshold.as_ref().map_or(default, |given| *given.get_ref())
    }

    fn threshold_offset(&self) -> usize {
        self.threshold.as_ref().map_or(self.custodians.span(), Spanned::span).start
    }

    pub fn has_few_spares(&self) -> bool {
        self.custodians.get_ref().len() < self.threshold() + SPARES_MIN
    }

    pub fn certificate_days(&self) -> Option<u64> {
        self.certificate_days.as_ref().map(|days| *days.get_ref())
    }

    pub fn has_slots(&self) -> bool {
        *self.open_by.get_ref() != OpenBy::Custodians
    }

    pub fn node_identity(&self, number: u32) -> SpiffeId {
        self.identity(IdentityKind::Node, &number.to_string().parse().expect("digits"))
    }

    pub fn region_name(&self) -> &str {
        self.region.as_ref().map_or("main", |region| region.value.as_str())
    }

    pub fn nodes(&self) -> impl Iterator<Item = (u32, &Host)> {
        self.planned_nodes().into_iter().map(|node| (node.id(), &node.host.value))
    }

    pub fn has_node(&self, number: u32) -> bool {
        self.nodes().any(|(other, _)| other == number)
    }

    pub fn certificate_hosts(&self, own: &Host) -> Vec<Host> {
        [own].into_iter().chain(self.dns.iter().map(|name| &name.value)).cloned().collect()
    }

    pub fn identity(&self, kind: IdentityKind, name: &Segment) -> SpiffeId {
        SpiffeId::Claviger(Identity { domain: self.domain.value.clone(), kind, name: name.clone() })
    }

    pub fn backup_uris(&self) -> Vec<String> {
        self.backups()
            .iter()
            .map(|backup| self.identity(IdentityKind::Service, &backup.service_name()).to_string())
            .collect()
    }

    /// Returns the identity URI for each of `names`.
    pub fn uris(&self, kind: IdentityKind, names: &PlanNames) -> Vec<String> {
        names.iter().map(|name| self.identity(kind, &name.value).to_string()).collect()
    }

    /// Every person and program that gets a certificate.
    pub fn callers(&self) -> Vec<PlannedCaller<'_>> {
        let groups = [
            (IdentityKind::Operator, self.administrators.get_ref()),
            (IdentityKind::Operator, &self.auditors),
            (IdentityKind::Custodian, self.custodians.get_ref()),
            (IdentityKind::Service, &self.services),
        ];
        let mut callers = Vec::new();
        for (kind, names) in groups {
            for name in names.iter().map(|name| name.value.clone()) {
                callers.push(PlannedCaller { folder: format!("{}-{name}", kind.as_str()), kind, name, backup: None });
            }
        }

        for backup in self.backups() {
            let folder = backup.folder();
            callers.push(PlannedCaller {
                folder,
                kind: IdentityKind::Service,
                name: backup.service_name(),
                backup: Some(backup),
            });
        }
        callers
    }
}

pub struct PlannedCaller<'a> {
    pub kind: IdentityKind,
    pub name: Segment,
    pub folder: String,
    pub backup: Option<PlannedBackup<'a>>,
}

/// Returns a hint on how to fix the parser error `message` in the plan's `text`.
fn hint_at_layout(text: &str, message: &str) -> &'static str {
    if message.contains("`hosts`, `backup`, `witness`") {
        "check the spelling. Nodes belong under [regions.NAME.hosts], and other settings above the first [section]"
    } else if message.contains("`host` or `to`") {
        "other settings belong above the first [section]"
    } else if text.contains("[region") {
        "docs/regions.md shows complete plans, with [regions.NAME] and [regions.NAME.hosts]"
    } else {
        "`claviger plan --help` shows a complete plan"
    }
}

pub fn host_folder(number: u32) -> String {
    format!("host-{number}")
}

/// Formats the host for use in `host:port`.
pub fn bracket_ipv6(host: &Host) -> String {
    if matches!(host, Host::Address(IpAddr::V6(_))) { format!("[{host}]") } else { host.to_string() }
}

fn refuse_repeats<'a, T: Display + 'a>(all: impl IntoIterator<Item = &'a Located<T>>) -> Result<(), PlanProblem> {
    let mut seen = BTreeSet::new();
    match all.into_iter().find(|one| !seen.insert(one.value.to_string().to_lowercase())) {
        Some(repeat) => Err((repeat.offset, format!("{} is listed twice", repeat.value))),
        None => Ok(()),
    }
}
