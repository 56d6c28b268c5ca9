//! Reads and checks the access files. Each error names its line.

use crate::failure::Failure;
use crate::files::file_error;
use crate::key_rules::{list_changed_values, parse_algorithm};
use crate::output::warn;
use crate::period::PeriodSetting;
use crate::rights::parse::warn_if_claviger_is_mistyped;
use crate::rights::{Right, RightSet};
use crate::settings::toml_error_with_location;
use crate::toml_file::{self, Located};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, AlgorithmSet};
use claviger_core::credential::Subject;
use claviger_core::keys::key::KEYS_MAX;
use claviger_core::keys::rules::{KeyRulesChange, PERIOD_MS_MAX};
use claviger_core::name::{Identity, Segment, ShortKeyName};
use claviger_core::policy::{GrantUse, KeyGrant};
use claviger_core::spiffe::{Grantee, SpiffeId};
use claviger_core::time::DAY_MS;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use toml::Spanned;

/// The maximum size of an access file. It is enough for 100,000 keys, which is the highest key quota.
const FILE_BYTES_MAX: usize = 32 << 20;
const HELP_HINT: &str = "`claviger access --help` shows a complete file";

/// The rights of each grantee in one tenant. Every grantee in the map has at least one right.
pub type TenantGrants = BTreeMap<String, RightSet>;

type GrantsTable = BTreeMap<Located<Grantee>, Vec<Located<String>>>;

/// An offset in the file, and what is wrong there.
type Problem = (usize, String);

pub struct AccessFile {
    path: PathBuf,
    /// The offset at which each line after the first begins.
    line_starts: Vec<usize>,
    pub tenant: String,
    tenant_offset: usize,
    pub policy: Option<Spanned<PolicyEntry>>,
    /// The keys, by short name.
    pub keys: BTreeMap<String, Located<KeyEntry>>,
    /// The grants, including the administrators' rights.
    pub grants: TenantGrants,
    /// The offset in the file at which each grantee is named.
    grantee_offsets: BTreeMap<String, usize>,
    administrators_offset: usize,
    grants_offset: usize,
    pub subjects: Vec<Located<v1::CreateCredentialRequest>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    tenant: Located<Segment>,
    administrators: Option<Spanned<Vec<Located<Identity>>>>,
    policy: Option<Spanned<PolicyEntry>>,
    #[serde(default)]
    keys: BTreeMap<Located<ShortKeyName>, KeyEntry>,
    grants: Option<Spanned<GrantsTable>>,
    #[serde(default)]
    subjects: Vec<SubjectEntry>,
}

/// A tenant's policy as the file describes it. If a field is None, `apply` leaves that setting unchanged.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyEntry {
    pub rotate_every: Option<PeriodSetting>,
    pub destroy_after: Option<PeriodSetting>,
    pub max_keys: Option<u32>,
    pub max_objects: Option<u32>,
    max_rotation_period: Option<PeriodSetting>,
    allowed_algorithms: Option<Vec<Located<AlgorithmName>>>,
    forbid_exportable: Option<bool>,
    forbid_import: Option<bool>,
    require_hsm: Option<bool>,
    min_destroy_wait: Option<PeriodSetting>,
}

/// A key as the file describes it. If a field is None, an existing key keeps its setting, and a new key gets the default.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyEntry {
    pub algorithm: Option<Located<AlgorithmName>>,
    pub protection: Option<Protection>,
    pub exportable: Option<bool>,
    /// `apply` never creates a key that is marked as imported: the new key would take the name, but hold different key material.
    pub imported: Option<bool>,
    pub destroy_after: Option<PeriodSetting>,
    pub rotate_every: Option<PeriodSetting>,
    pub protected: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protection {
    Software,
    Hsm,
}

pub struct AlgorithmName(pub Algorithm);

impl FromStr for AlgorithmName {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<AlgorithmName, &'static str> {
        parse_algorithm(name).map(AlgorithmName).map_err(|_| "`claviger key create --help` lists the algorithms")
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SubjectEntry {
    identity: Located<SpiffeId>,
    issuer: Located<Segment>,
    subject: Located<String>,
    #[serde(default)]
    claims: BTreeMap<String, String>,
    aws_tenant: Option<Located<Segment>>,
}

impl PolicyEntry {
    pub fn has_setting(&self, name: &str) -> bool {
        match name {
            "rotate_every" => self.rotate_every.is_some(),
            "destroy_after" => self.destroy_after.is_some(),
            "max_keys" => self.max_keys.is_some(),
            "max_objects" => self.max_objects.is_some(),
            rule => list_changed_values(&self.rules()).iter().any(|(changed, _)| *changed == rule),
        }
    }

    pub fn rules(&self) -> KeyRulesChange {
        let names = self.allowed_algorithms.as_ref();
        KeyRulesChange {
            rotation_period_max_ms: self.max_rotation_period.map(|period| period.ms),
            algorithms: names.map(|names| AlgorithmSet::from_iter(names.iter().map(|name| name.value.0))),
            forbid_exportable: self.forbid_exportable,
            forbid_import: self.forbid_import,
            require_hsm: self.require_hsm,
            destroy_wait_min_ms: self.min_destroy_wait.map(|wait| wait.ms),
        }
    }
}

/// Returns the files sorted by tenant. With `only_tenant`, checks all files, but returns only that tenant's file.
pub fn read_all(paths: &[PathBuf], only_tenant: Option<&Segment>) -> Result<Vec<AccessFile>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        for path in list_files(path)? {
            files.push(AccessFile::parse(&path, &toml_file::read_text(&path, FILE_BYTES_MAX)?)?);
        }
    }

    files.sort_by(|a, b| a.tenant.cmp(&b.tenant));
    if let Some([first, second]) = files.windows(2).find(|pair| pair[0].tenant == pair[1].tenant) {
        let message = format!("{}: {} describes the tenant {} too", second.start(), first.path.display(), first.tenant);
        return Err(Failure::new(message).with_next_step("keep one file for each tenant"));
    }
    check_subjects_agree(&files)?;

    if let Some(tenant) = only_tenant {
        files.retain(|file| file.tenant == tenant.as_str());
        if files.is_empty() {
            return Err(Failure::new(format!("none of these files describes the tenant {tenant}")));
        }
    }
    Ok(files)
}

fn list_files(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    for entry in path.read_dir().map_err(|error| file_error(path, error))? {
        let entry = entry.map_err(|error| file_error(path, error))?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if name.starts_with('.') || name.ends_with(".md") || name == "codeowners" {
            continue;
        }

        if entry.path().is_dir() {
            return Err(file_error(
                &entry.path(),
                "is a subdirectory, and its files would be skipped; pass each directory as a separate argument",
            ));
        }

        if name.ends_with(".toml") {
            files.push(entry.path());
        } else {
            warn(&format!("{} is skipped, because it is not a file named *.toml", entry.path().display()));
        }
    }

    files.sort();
    if files.is_empty() { Err(file_error(path, "has no files named *.toml")) } else { Ok(files) }
}

/// Checks that all files describe each subject in the same way. A subject appears in several files if its identity has rights in
/// several tenants.
fn check_subjects_agree(files: &[AccessFile]) -> Result<(), Failure> {
    let mut seen = BTreeMap::new();
    for file in files {
        for entry in &file.subjects {
            let subject = entry.value.subject.clone().unwrap_or_default();
            let Some((other_file, other)) = seen.insert((subject.issuer, subject.value, subject.claims), (file, entry))
            else {
                continue;
            };

            if other_file.tenant == file.tenant || other.value != entry.value {
                let place = file.locate(entry.offset);
                let message = format!("{place}: this subject is also listed at {}", other_file.locate(other.offset));
                return Err(Failure::new(message)
                    .with_next_step("list it only once per file, with the same settings in every file"));
            }
        }
    }
    Ok(())
}

impl AccessFile {
    pub fn parse(path: &Path, text: &str) -> Result<AccessFile, Failure> {
        if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
            return Err(Failure::new(format!("{}:1: the file is empty", path.display())).with_next_step(HELP_HINT));
        }

        let raw: RawFile = toml::from_str(text).map_err(|error| {
            toml_error_with_location(path, text, &error)
                .with_next_step(toml_file::hint_at_typography(text).unwrap_or(HELP_HINT))
        })?;

        AccessFile::check(path, text, raw).map_err(|(offset, problem)| {
            Failure::new(format!("{}:{}: {problem}", path.display(), toml_file::line_at(text, offset)))
        })
    }

    fn check(path: &Path, text: &str, raw: RawFile) -> Result<AccessFile, Problem> {
        let tenant = raw.tenant.value.to_string();
        // Require the [grants] table. Otherwise, applying a truncated file would revoke all grants.
        let missing = "the file has no [grants]; to revoke all grants, keep that line and leave the table empty";
        let grants = raw.grants.ok_or((text.len().saturating_sub(1), missing.to_owned()))?;

        let algorithms = raw.policy.iter().flat_map(|policy| &policy.get_ref().allowed_algorithms).flatten();
        refuse_repeats(algorithms.map(|name| (name.offset, name.value.0.as_str().to_lowercase())))?;

        check_ranges(raw.policy.as_ref(), &raw.keys)?;

        let keys =
            raw.keys.into_iter().map(|(name, value)| (name.value.to_string(), Located { value, offset: name.offset }));
        let mut file = AccessFile {
            path: path.to_owned(),
            line_starts: text.match_indices('\n').map(|(offset, _)| offset + 1).collect(),
            tenant,
            tenant_offset: raw.tenant.offset,
            policy: raw.policy,
            keys: keys.collect(),
            grants: TenantGrants::new(),
            grantee_offsets: BTreeMap::new(),
            administrators_offset: raw.administrators.as_ref().map_or(raw.tenant.offset, |list| list.span().start),
            grants_offset: grants.span().start,
            subjects: raw.subjects.into_iter().map(check_subject).collect::<Result<_, _>>()?,
        };

        for (grantee, entries) in grants.get_ref() {
            file.add_grants(grantee, entries)?;
        }
        file.add_administrators(&raw.administrators.map(Spanned::into_inner).unwrap_or_default())?;
        Ok(file)
    }

    fn add_grants(&mut self, grantee: &Located<Grantee>, entries: &[Located<String>]) -> Result<(), Problem> {
        let uri = grantee.value.to_string();
        warn_if_claviger_is_mistyped(&uri);
        refuse_repeats(
            entries.iter().map(|entry| (entry.offset, entry.value.split('=').next().unwrap_or_default().trim())),
        )?;

        for entry in entries {
            let problem = |why| (entry.offset, format!("{:?} is not a valid grant: {why}", entry.value));
            let rights = parse_grant(&self.tenant, &entry.value).map_err(problem)?;
            self.grants.entry(uri.clone()).or_default().extend(rights);
        }
        self.grantee_offsets.insert(uri, grantee.offset);
        Ok(())
    }

    fn add_administrators(&mut self, administrators: &[Located<Identity>]) -> Result<(), Problem> {
        refuse_repeats(administrators.iter().map(|one| (one.offset, one.value.to_string())))?;

        let administer = Right::Key(GrantUse::Administer, format!("tenants/{}/keys/*", self.tenant));
        for administrator in administrators {
            let rights = self.grants.entry(administrator.value.to_string()).or_default();
            if rights.iter().any(|right| right.excludes(&administer)) {
                let problem =
                    "is an administrator, and so cannot use the tenant's keys; give those grants to another identity";
                return Err((administrator.offset, format!("{} {problem}", administrator.value)));
            }
            rights.insert(administer.clone());
        }
        Ok(())
    }

    /// Formats an offset as `file:line`.
    pub fn locate(&self, offset: usize) -> String {
        format!("{}:{}", self.path.display(), self.line_starts.partition_point(|start| *start <= offset) + 1)
    }

    /// Returns the `file:line` at which the file names its tenant.
    pub fn start(&self) -> String {
        self.locate(self.tenant_offset)
    }

    /// Returns the `file:line` that lists these rights of the grantee. If the file does not list them, returns the location of the
    /// list to which they would be added.
    pub fn locate_grants(&self, grantee: &str, rights: &RightSet) -> String {
        if rights.iter().any(Right::is_administer) {
            return self.locate(self.administrators_offset);
        }
        self.locate(self.grantee_offsets.get(grantee).copied().unwrap_or(self.grants_offset))
    }
}

/// Checks that the values in the file are within their allowed ranges. The nodes would refuse a bad value too, but by then `apply`
/// would already have made other changes.
fn check_ranges(
    policy: Option<&Spanned<PolicyEntry>>,
    keys: &BTreeMap<Located<ShortKeyName>, KeyEntry>,
) -> Result<(), Problem> {
    let check_periods = |offset, periods: &[Option<PeriodSetting>]| match periods
        .iter()
        .flatten()
        .any(|period| period.ms > PERIOD_MS_MAX)
    {
        true => Err((offset, format!("a period can be at most {} days", PERIOD_MS_MAX / DAY_MS))),
        false => Ok(()),
    };

    if let Some((offset, policy)) = policy.map(|policy| (policy.span().start, policy.get_ref())) {
        check_periods(
            offset,
            &[policy.rotate_every, policy.destroy_after, policy.max_rotation_period, policy.min_destroy_wait],
        )?;
        if policy.max_keys.max(policy.max_objects).is_some_and(|most| most > KEYS_MAX) {
            return Err((offset, format!("max_keys and max_objects can be at most {KEYS_MAX}")));
        }
    }

    for (name, key) in keys {
        check_periods(name.offset, &[key.rotate_every, key.destroy_after])?;
        if key.destroy_after.is_some_and(|wait| wait.ms == 0) {
            return Err((name.offset, "a key's destroy_after cannot be 0; leave it out to get the default".to_owned()));
        }
    }
    Ok(())
}

fn refuse_repeats<T: Ord + Display>(entries: impl Iterator<Item = (usize, T)>) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    for (offset, entry) in entries {
        if let Some(earlier) = seen.replace(entry) {
            return Err((offset, format!("{:?} is listed twice; remove one of the entries", earlier.to_string())));
        }
    }
    Ok(())
}

/// Parses a grant such as `orders=encrypt,decrypt`, `orders-*=sign` or `objects/*=create`.
fn parse_grant(tenant: &str, text: &str) -> Result<RightSet, &'static str> {
    let (keys, words) = text.split_once('=').ok_or("write KEY=RIGHTS, as in orders=encrypt,decrypt")?;
    let is_for_objects = keys.trim() == "objects/*";
    let resource = format!("tenants/{tenant}/{}{}", if is_for_objects { "" } else { "keys/" }, keys.trim());

    let mut rights = RightSet::new();
    for word in words.split(',').map(str::trim) {
        let usage = match GrantUse::from_label(word).filter(|usage| usage.is_for_objects() == is_for_objects) {
            Some(GrantUse::Administer) => return Err("list the identity under `administrators` instead"),
            Some(usage) => usage,
            None if is_for_objects => return Err("the rights to objects are create, use, export and destroy"),
            None => return Err("the rights to keys are encrypt, decrypt, reencrypt, sign, verify and manage"),
        };

        KeyGrant::parse(&resource, [usage].into_iter().collect()).map_err(
            |_| "name a key of this tenant by its short name, or write a prefix such as orders-*, or *, or objects/*",
        )?;
        if !rights.insert(Right::Key(usage, resource.clone())) {
            return Err("it has the same right twice");
        }
    }
    Ok(rights)
}

fn check_subject(entry: SubjectEntry) -> Result<Located<v1::CreateCredentialRequest>, Problem> {
    let offset = entry.subject.offset;
    let subject = Subject { issuer: entry.issuer.value, value: entry.subject.value, claims: entry.claims };
    subject.validate().map_err(|problem| (offset, problem.to_string()))?;

    let value = v1::CreateCredentialRequest {
        identity: entry.identity.value.to_string(),
        tenant: entry.aws_tenant.map(|tenant| tenant.value.to_string()).unwrap_or_default(),
        subject: Some(v1::Subject { issuer: subject.issuer.to_string(), value: subject.value, claims: subject.claims }),
        ..Default::default()
    };
    Ok(Located { value, offset })
}
