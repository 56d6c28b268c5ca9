//! Works out where a plan's nodes and backups are located, which nodes vote, and what the loss of each region would do.

use super::cluster_plan::{BackupPlan, CLIENTS_PORT, ClusterPlan, HostList, HostNumber, PlanProblem, bracket_ipv6};
use crate::commands::cert::host::Host;
use crate::commands::cert::lifetime::{BACKUP_NAME, REGIONAL_BACKUP_PREFIX};
use crate::location_loss::{LocationLoss, LossEffect, PlacedNode, list_losses};
use crate::period;
use crate::toml_file::Located;
use claviger_core::decide::{CUT_OFF_MS_MAX, CUT_OFF_MS_MIN};
use claviger_core::name::Segment;
use serde::{Deserialize, Deserializer, de};
use std::collections::BTreeSet;
use std::path::Path;
use toml::Spanned;

/// The highest round-trip time that a plan may set. Nodes are configured with this time plus 25%, and accept up to 1,000 ms.
const ROUND_TRIP_MS_MAX: u64 = 800;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionPlan {
    /// Every region needs hosts. The field is an `Option` so that, if the section is misspelled, our own error can name the region.
    hosts: Option<HostList>,
    backup: Option<BackupPlan>,
    #[serde(default)]
    witness: bool,
}

impl RegionPlan {
    fn hosts(&self) -> impl Iterator<Item = (&Located<HostNumber>, &Located<Host>)> {
        self.hosts.iter().flat_map(Spanned::get_ref)
    }
}

/// A number of hours, or a string such as "30m".
pub struct HoursSetting {
    ms: u64,
}

impl<'de> Deserialize<'de> for HoursSetting {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match toml::Value::deserialize(from)? {
            toml::Value::String(text) => text,
            other => other.to_string(),
        };
        Ok(HoursSetting { ms: period::to_ms(Some(period::parse_hours(&text).map_err(de::Error::custom)?)) })
    }
}

pub struct PlannedNode<'a> {
    pub number: &'a Located<HostNumber>,
    pub host: &'a Located<Host>,
    /// None in a plan without regions.
    pub region: Option<&'a str>,
    pub votes: bool,
    pub is_witness: bool,
}

impl PlannedNode<'_> {
    pub fn id(&self) -> u32 {
        self.number.value.get()
    }

    pub fn address(&self) -> String {
        format!("{}:{CLIENTS_PORT}", bracket_ipv6(&self.host.value))
    }
}

pub struct PlannedBackup<'a> {
    pub settings: &'a BackupPlan,
    pub region: Option<&'a str>,
}

impl PlannedBackup<'_> {
    /// Returns the service name of this backup host. Each backup host needs its own identity, because the backup program searches the
    /// audit log for the backups that it made earlier.
    pub fn service_name(&self) -> Segment {
        let name = self.region.map_or(BACKUP_NAME.into(), |region| format!("{REGIONAL_BACKUP_PREFIX}{region}"));
        name.parse().expect("check_regions has checked the length")
    }

    pub fn folder(&self) -> String {
        self.region.map_or("service-backup".into(), |region| format!("backup-{region}"))
    }
}

impl ClusterPlan {
    pub fn has_regions(&self) -> bool {
        !self.regions.is_empty()
    }

    /// Sorted by number.
    pub fn planned_nodes(&self) -> Vec<PlannedNode<'_>> {
        let mut nodes = Vec::new();
        for (number, host) in self.hosts.iter().flat_map(Spanned::get_ref) {
            nodes.push(PlannedNode { number, host, region: None, votes: true, is_witness: false });
        }
        for (name, region) in &self.regions {
            let votes = self.voting_region.as_ref().is_none_or(|voting| voting.value == name.value);
            for (number, host) in region.hosts() {
                nodes.push(PlannedNode {
                    number,
                    host,
                    region: Some(name.value.as_str()),
                    votes,
                    is_witness: region.witness,
                });
            }
        }

        nodes.sort_by_key(|node| node.number);
        nodes
    }

    pub fn find_node(&self, number: u32) -> Option<PlannedNode<'_>> {
        self.planned_nodes().into_iter().find(|node| node.id() == number)
    }

    pub fn backups(&self) -> Vec<PlannedBackup<'_>> {
        let single = self.backup.iter().map(|settings| PlannedBackup { settings, region: None });
        let regional = self.regions.iter().filter_map(|(name, region)| {
            Some(PlannedBackup { settings: region.backup.as_ref()?, region: Some(name.value.as_str()) })
        });
        single.chain(regional).collect()
    }

    /// The regions whose nodes serve calls.
    pub fn serving_regions(&self) -> impl Iterator<Item = &str> {
        self.regions.iter().filter(|(_, region)| !region.witness).map(|(name, _)| name.value.as_str())
    }

    /// Formats the addresses with the nodes in `region` first, or with the voters first if there is no region. Only `doctor`
    /// and the status command need the witnesses.
    pub fn format_addresses(&self, region: Option<&str>, with_witnesses: bool) -> String {
        let region = region.filter(|region| self.serving_regions().any(|serving| serving == *region));
        let is_near = |node: &PlannedNode<'_>| !node.is_witness && region.map_or(node.votes, |_| node.region == region);

        let nodes = self.planned_nodes().into_iter().filter(|node| with_witnesses || !node.is_witness);
        let (near, far): (Vec<_>, Vec<_>) = nodes.partition(is_near);
        let join = |nodes: &[PlannedNode<'_>]| Vec::from_iter(nodes.iter().map(PlannedNode::address)).join(",");
        if far.is_empty() { join(&near) } else { format!("{};{}", join(&near), join(&far)) }
    }

    /// Returns a list such as "1,2,3".
    pub fn format_voters(&self) -> String {
        Vec::from_iter(self.planned_nodes().iter().filter(|node| node.votes).map(|node| node.id().to_string()))
            .join(",")
    }

    pub fn has_learners(&self) -> bool {
        self.planned_nodes().iter().any(|node| !node.votes)
    }

    pub fn serve_cut_off_ms(&self) -> Option<u64> {
        self.serve_cut_off.as_ref().map(|setting| setting.get_ref().ms)
    }

    /// Returns the plan's round-trip time plus a margin for jitter and for a disk sync.
    pub fn raft_round_trip_ms(&self) -> Option<u64> {
        self.round_trip_ms.as_ref().map(|ms| ms.get_ref() + ms.get_ref() / 4)
    }

    /// Returns the offset in the plan file of the first list of hosts.
    pub fn hosts_offset(&self) -> usize {
        let regions = self.regions.keys().map(|name| name.offset);
        self.hosts.iter().map(|hosts| hosts.span().start).chain(regions).min().unwrap_or(0)
    }

    /// Returns what would happen if each region were lost. Returns an empty list for a plan without regions.
    pub fn list_losses(&self) -> Vec<LocationLoss<'_>> {
        let mut placed = Vec::new();
        for node in self.planned_nodes() {
            let PlannedNode { votes, is_witness, .. } = node;
            placed.extend(node.region.map(|location| PlacedNode {
                node: node.id().into(),
                location,
                votes,
                is_witness,
            }));
        }
        list_losses(&placed, self.serve_cut_off_ms().unwrap_or(0))
    }

    pub fn list_region_warnings(&self) -> Vec<PlanProblem> {
        let mut warnings = Vec::new();
        for (name, loss) in self.regions.keys().zip(self.list_losses()) {
            if loss.stops_programs() {
                let text = format!("this plan does not survive the loss of some regions. {}", loss.describe());
                warnings.push((name.offset, text + self.advise_on(&loss)));
            }
            if self.regions.len() > 1 && self.backups().iter().all(|backup| backup.region == Some(loss.location)) {
                let text =
                    format!("if {} is lost, backups and rotations stop. Add a backup to another region", loss.location);
                warnings.push((name.offset, text));
            }
        }
        warnings
    }

    /// Returns advice on how to survive `loss`. Returns an empty string if the plan accepts the risk with `serve_cut_off = 0`.
    fn advise_on(&self, loss: &LocationLoss<'_>) -> &'static str {
        match loss.effect {
            LossEffect::OnlyBackupsRemain => " Add a region that is not a witness",
            _ if self.voting_region.is_none() => " Give each region fewer than half of the hosts",
            _ => "",
        }
    }
}

/// A plan has either `[hosts]` and `[backup]`, or regions.
pub fn check_layout(plan: &ClusterPlan) -> Result<(), PlanProblem> {
    if plan.has_regions() {
        check_regions(plan)?;
        check_buckets(plan)?;
        check_voting(plan)?;
        return check_cut_off_rule(plan);
    }

    let regional = [
        ("voting_region", plan.voting_region.as_ref().map(|name| name.offset)),
        ("round_trip_ms", plan.round_trip_ms.as_ref().map(|ms| ms.span().start)),
        ("serve_cut_off", plan.serve_cut_off.as_ref().map(|hours| hours.span().start)),
    ];
    if let Some((name, Some(offset))) = regional.into_iter().find(|(_, offset)| offset.is_some()) {
        return Err((offset, format!("{name} needs sections such as [regions.north] instead of [hosts]")));
    }

    match plan.backup {
        Some(_) => Ok(()),
        None => Err((0, "the plan needs a section [backup], with host and to".into())),
    }
}

fn check_regions(plan: &ClusterPlan) -> Result<(), PlanProblem> {
    if let Some(hosts) = &plan.hosts {
        return Err((hosts.span().start, "this plan has regions: move these hosts to [regions.NAME.hosts]".into()));
    }
    if let Some(backup) = &plan.backup {
        return Err((backup.host.offset, "this plan has regions: move this section to [regions.NAME.backup]".into()));
    }
    if let Some((name, _)) = plan.regions.iter().find(|(_, region)| region.hosts().next().is_none()) {
        return Err((
            name.offset,
            format!("the region {0} has no hosts: list them under [regions.{0}.hosts]", name.value),
        ));
    }
    let is_too_long =
        |name: &&Located<Segment>| format!("{REGIONAL_BACKUP_PREFIX}{}", name.value).parse::<Segment>().is_err();
    if let Some(name) = plan.regions.keys().find(is_too_long) {
        return Err((name.offset, "this region's name is too long".into()));
    }
    if let Some(name) = plan.services.iter().find(|name| name.value.as_str().starts_with(REGIONAL_BACKUP_PREFIX)) {
        return Err((
            name.offset,
            format!("names that start with {REGIONAL_BACKUP_PREFIX} are taken by the backup programs"),
        ));
    }
    if plan.backups().is_empty() {
        return Err((
            plan.hosts_offset(),
            "give each region a backup = { host = \"NAME\", to = \"DIRECTORY\" }".into(),
        ));
    }

    match &plan.round_trip_ms {
        None if plan.regions.len() == 1 => Ok(()),
        None => Err((
            0,
            "set the longest round trip between two regions. Put the setting above the first [section], as in round_trip_ms = 80"
                .into(),
        )),
        Some(ms) if (1..=ROUND_TRIP_MS_MAX).contains(ms.get_ref()) => Ok(()),
        Some(ms) => Err((ms.span().start, format!("round_trip_ms must be 1 to {ROUND_TRIP_MS_MAX}"))),
    }
}

fn check_buckets(plan: &ClusterPlan) -> Result<(), PlanProblem> {
    // Compare the destinations as paths, so that "s3://bucket/acme" and "s3://bucket/acme/" are equal.
    let mut folders = BTreeSet::new();

    for backup in plan.backups().iter().filter(|backup| backup.settings.is_bucket()) {
        let to = &backup.settings.to;
        if !folders.insert(Path::new(&to.value)) {
            let problem = format!(
                "{} is listed twice. Give each region its own folder, because each backup program deletes old backups there",
                to.value
            );
            return Err((to.offset, problem));
        }
    }
    Ok(())
}

fn check_voting(plan: &ClusterPlan) -> Result<(), PlanProblem> {
    let witness = plan.regions.iter().find(|(_, region)| region.witness).map(|(name, _)| name);
    if plan.serving_regions().next().is_none() {
        return Err((plan.hosts_offset(), "every region is a witness, so no node could ever open".into()));
    }

    let is_region = |name: &Segment| plan.serving_regions().any(|region| region == name.as_str());
    match (&plan.voting_region, witness) {
        (Some(_), Some(witness)) => Err((
            witness.offset,
            "a witness is useful only if all regions vote: remove voting_region, or remove this region".into(),
        )),
        (Some(voting), None) if !is_region(&voting.value) => {
            let names = Vec::from_iter(plan.serving_regions()).join(", ");
            Err((voting.offset, format!("the plan has no region {}. Name one of: {names}", voting.value)))
        }
        (None, _) if plan.regions.len() == 2 => {
            let problem = "if two regions both vote, the loss of one can stop the other. Set voting_region = \"NAME\" above the \
                           first [section], or add a third region, which can be a witness";
            Err((plan.hosts_offset(), problem.into()))
        }
        _ => Ok(()),
    }
}

fn check_cut_off_rule(plan: &ClusterPlan) -> Result<(), PlanProblem> {
    let Some(setting) = &plan.serve_cut_off else {
        let choice = "decide what the other regions do when they cannot reach the voting region. With serve_cut_off = 12, they keep \
                      using keys for 12 hours, but get no revocation meanwhile. With serve_cut_off = 0, they stop";
        let voting = plan.voting_region.as_ref().filter(|_| plan.has_learners());
        return voting.map_or(Ok(()), |voting| Err((voting.offset, choice.into())));
    };

    let problem = match setting.get_ref().ms {
        0 => return Ok(()),
        _ if !plan.has_learners() => "serve_cut_off applies only to regions that do not vote, and this plan has none",
        CUT_OFF_MS_MIN..=CUT_OFF_MS_MAX => return Ok(()),
        _ => "serve_cut_off must be 0, or between \"10s\" and 12 hours",
    };
    Err((setting.span().start, problem.into()))
}
