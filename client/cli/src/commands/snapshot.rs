//! `claviger operator snapshot`: saves the cluster's state in an encrypted file. Opening the file needs the shares of the epoch in which
//! it was saved.

use crate::backup_status::rotates_after_backup;
use crate::display::name_node;
use crate::failure::Failure;
use crate::files::{self, OutputFileArgs, ReadableBy, TempFile};
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, v1};
use claviger_core::cluster::lineage::LineageArg;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::custody::key_slot::{KeySlot, SlotKind};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::snapshot::SnapshotChunk;
use claviger_core::snapshot::file::{SnapshotFileReader, VerifiedSnapshotFile};
use claviger_host::data_folder::find_data_folder_above;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Examples:
  claviger operator snapshot save --out monday.snapshot
  claviger operator snapshot inspect monday.snapshot
  claviger operator snapshot restore monday.snapshot --addr 10.0.0.9:7001";
const SAVE_EXAMPLES: &str = "\
Writes the cluster's current state to a file. The file contains only ciphertext and public data. You can also save a \
snapshot of a sealed cluster.

The command checks the data as it arrives, and the file appears only when it is complete. The command then reads the \
file back and notifies the cluster, which then counts the file as a backup: `claviger doctor` and the report accept it, and \
rotations that wait for a backup finish. So copy the file to another host at once. A file in a node's data folder does not count.

The command prints the epoch of the shares. Only shares of that epoch can open the snapshot, so keep them as long as \
you keep the file.

Examples:
  claviger operator snapshot save --out monday.snapshot
  claviger operator snapshot save --out monday.snapshot --force    # replace last week's file";
const INSPECT_EXAMPLES: &str = "\
Checks a snapshot offline. The file must be intact, its data must match its state hash, its config chain must be \
complete, and a member must have signed it. The command exits 1 if any check fails.

Pass --lineage to check that the snapshot comes from your cluster. Without it, a snapshot of any cluster passes. \
`init` printed the lineage.

Examples:
  claviger operator snapshot inspect monday.snapshot
  claviger operator snapshot inspect monday.snapshot \\
      --lineage 8d2c5f0a6e8c4b1f9b3a7d6e5c4f3a2b1c0d9e8f7a6b5c4d3e2f1a0b9c8d7e6f";

const RESTORE_EXAMPLES: &str = "\
Use this command when all nodes are lost. It sends a snapshot to the new node in --addr, which must not belong to a \
cluster. The node checks the snapshot and stores it, still encrypted. Then run `claviger operator recover`. The \
custodians of the snapshot's shares must sign a mandate before the node continues.

All nodes listed in the snapshot leave the cluster permanently. Changes made after the snapshot are lost. For example, \
a key that you disabled after the snapshot is enabled again.

Examples:
  claviger operator snapshot restore monday.snapshot --addr 10.0.0.9:7001
  claviger operator recover --addr 10.0.0.9:7001    # then ask the custodians";

/// Bytes read at a time.
const PIECE_BYTES: usize = 1 << 20;

/// What is done with a snapshot.
#[derive(Subcommand)]
pub enum SnapshotVerb {
    /// Save the state of the cluster to a file.
    #[command(after_help = SAVE_EXAMPLES)]
    Save(OutputFileArgs),
    /// Check a snapshot file, and show what it contains.
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(SnapshotInspectArgs),
    /// Restore a snapshot file on a new node.
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore(SnapshotRestoreArgs),
}

/// Which.
#[derive(Args)]
pub struct SnapshotRestoreArgs {
    /// The snapshot file.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Which.
#[derive(Args)]
pub struct SnapshotInspectArgs {
    /// The file to read.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Require that the file belongs to the cluster with this lineage: all 64 hexadecimal digits, or the 25-digit short
    /// form.
    #[arg(long, value_name = "LINEAGE")]
    lineage: Option<LineageArg>,
}

pub async fn run(verb: SnapshotVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        SnapshotVerb::Save(args) => save(&args, settings).await,
        SnapshotVerb::Inspect(args) => inspect(&args),
        SnapshotVerb::Restore(args) => restore(&args, settings).await,
    }
}

async fn save(args: &OutputFileArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    args.refuse_existing_unless_forced()?;

    let client = settings.new_client()?;
    let mut pieces = client.save_snapshot().await?;
    let (mut file, temp_file) = TempFile::create(&args.out, ReadableBy::Owner)?;

    let mut reader = SnapshotFileReader::accepting_unknown_tables();
    while let Some(piece) = pieces.next().await? {
        reader.feed(&piece).map_err(|broken| files::file_error(&args.out, broken))?;
        file.write_all(&piece).map_err(|e| files::file_error(&args.out, e))?;
    }

    let inspected = reader.finish_and_verify().map_err(|broken| files::file_error(&args.out, broken))?;
    temp_file.persist(&file)?;
    if read_and_verify(&args.out)?.progress.digest != inspected.progress.digest {
        return Err(files::file_error(&args.out, "the written file holds a different snapshot"));
    }

    let mut saved = snapshot_report(&args.out, &inspected);
    let confirmed = confirm_saved_file(&client, &args.out, &inspected).await;
    saved.json["confirmed"] = json!(confirmed.is_ok());
    saved.text += &format!("\nread back   and checked; {}", confirmed.unwrap_or_else(|why_not| why_not));

    // The snapshot does not contain the addresses of the members, and a restore needs them when no node is left to ask.
    if let Ok(status) = client.newest_cluster_status().await {
        let members = status.nodes.iter().filter(|node| node.wanted() != v1::MemberRole::Retired);
        let peers: BTreeMap<String, &str> = members.map(|n| (n.node.to_string(), n.address.as_str())).collect();
        let lines: String =
            peers.iter().map(|(node, address)| format!("\n            {node} = \"{address}\"")).collect();
        saved.text +=
            &format!("\npeers       keep these lines with the file: a restore needs them under [peers]{lines}");
        saved.json["peers"] = json!(peers);
    }
    Ok(saved)
}

/// Tells the cluster that the snapshot is stored, and returns text for the command's output. `Ok` says what this confirmation unblocks.
/// `Err` says why the cluster has not recorded the confirmation.
async fn confirm_saved_file(client: &Client, path: &Path, snapshot: &VerifiedSnapshotFile) -> Result<String, String> {
    if let Some(folder) = find_data_folder_above(path) {
        warn(&format!(
            "the snapshot is in the data folder {}, and would be lost with that node; save one on another disk or host",
            folder.display()
        ));
        return Err("it does not count as a backup, because it is in a node's data folder".to_owned());
    }

    let header = &snapshot.header;
    let point = claviger_client::message!(v1::BackupPoint {
        generation: header.generation,
        revision: header.revision,
        share_epoch: snapshot.share_epoch()
    });
    match client.confirm_backup(&header.lineage.0, point).await {
        Ok(true) => {}
        Ok(false) => return Err("the cluster needs feature level 8 to record the backup".to_owned()),
        Err(error) => return Err(format!("`claviger report` will not count it ({error})")),
    }

    let is_rule_on = matches!(client.backup_status().await, Ok(Some(status)) if rotates_after_backup(&status));
    let rotations = if is_rule_on { ", and it releases each rotation that waits for a backup" } else { "" };
    Ok(format!(
        "the cluster has recorded that\ncounts as   a backup for `claviger doctor`{rotations}: copy it to another host now"
    ))
}

/// False if a member is known to run an older release. Such a release does not record `ConfirmSnapshot`, and refuses a search for it.
pub fn can_confirm_snapshots(members: &[v1::NodeStatus]) -> bool {
    let mut present = members.iter().filter(|node| node.reachable && node.wanted() != v1::MemberRole::Retired);
    present.all(|node| node.feature_level >= FeatureLevel::SNAPSHOT_CONFIRMATIONS.0)
}

/// Explains why a requested snapshot was never confirmed as stored. The report and the console show this text.
pub fn why_snapshot_is_unconfirmed(members: &[v1::NodeStatus]) -> &'static str {
    if can_confirm_snapshots(members) {
        "It did not confirm that it stored the snapshot: the backup failed or is still running, or the program or a \
         node was older than 0.4.0."
    } else {
        "The cluster cannot record whether it was stored until all nodes run 0.4.0 or later."
    }
}

fn inspect(args: &SnapshotInspectArgs) -> Result<CommandReport, Failure> {
    let inspected = read_and_verify(&args.file)?;
    if args.lineage.as_ref().is_some_and(|wanted| !wanted.matches(&inspected.header.lineage)) {
        return Err(files::file_error(&args.file, "it belongs to another cluster"));
    }
    Ok(snapshot_report(&args.file, &inspected))
}

/// Sends a snapshot file to a new node. Verifies the file locally first, even though this means reading it twice. If the file is bad, the
/// user then learns the reason before the node refuses the file.
async fn restore(args: &SnapshotRestoreArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let nodes = settings.new_client()?.each();
    let [(endpoint, node)] = &nodes[..] else {
        return Err(Failure::new("this command needs the address of one node")
            .with_next_step("name the new node with --addr HOST:PORT"));
    };

    let inspected = read_and_verify(&args.file)?;
    let file = std::fs::File::open(&args.file).map_err(|e| files::file_error(&args.file, e))?;
    let answer = node.restore_snapshot(stream_file(file)).await?;
    let lineage = hex::encode(&answer.lineage);
    let image = hex::encode(&answer.image);
    if inspected.header.snapshot_id().0[..] != answer.image[..] {
        return Err(Failure::new("the node has stored a snapshot that differs from the file")
            .with_next_step("do not trust the node or its host"));
    }

    let json: Value = json!({
        "node": endpoint.to_string(), "lineage": lineage, "generation": answer.generation, "revision": answer.revision,
        "image": image, "node_id": NonZeroU64::new(answer.node),
    });

    let text = format!(
        "{} holds the snapshot (reached at {endpoint})\nlineage     {lineage}\ngeneration  {}\nrevision    {}\nimage       {image}\n\
         next, to rehearse:              claviger operator recover --addr {endpoint} --rehearsal\n\
         or, to replace a lost cluster:  claviger operator recover --addr {endpoint}",
        name_node(answer.node),
        answer.generation,
        answer.revision,
    );
    Ok(CommandReport::new(json, text))
}

/// Streams the bytes of a file. A read error ends the stream, as a broken connection would.
fn stream_file(
    file: std::fs::File,
) -> impl futures_util::Stream<Item = std::io::Result<bytes::Bytes>> + Send + 'static {
    futures_util::stream::unfold(Some(file), |file| async move {
        let mut file = file?;
        let mut piece = vec![0; PIECE_BYTES];
        match file.read(&mut piece) {
            Ok(0) => None,
            Ok(count) => {
                piece.truncate(count);
                Some((Ok(piece.into()), Some(file)))
            }
            Err(failed) => Some((Err(failed), None)),
        }
    })
}

/// Reads and checks a whole snapshot.
pub fn read_and_verify(path: &Path) -> Result<VerifiedSnapshotFile, Failure> {
    read_and_verify_with_chunk_callback(path, |_| ())
}

/// Reads and checks a snapshot. `take` gets each chunk before the whole file is checked.
pub fn read_and_verify_with_chunk_callback(
    path: &Path,
    mut take: impl FnMut(SnapshotChunk),
) -> Result<VerifiedSnapshotFile, Failure> {
    let mut file = std::fs::File::open(path).map_err(|e| files::file_error(path, e))?;
    let mut reader = SnapshotFileReader::accepting_unknown_tables();
    let mut piece = vec![0; PIECE_BYTES];

    loop {
        let count = file.read(&mut piece).map_err(|e| files::file_error(path, e))?;
        if count == 0 {
            return reader.finish_and_verify().map_err(|broken| files::file_error(path, broken));
        }

        let chunks = reader.feed(&piece[..count]).map_err(|broken| files::file_error(path, broken))?;
        for chunk in chunks {
            take(chunk);
        }
    }
}

/// The nodes whose HSMs open the snapshot.
fn nodes_with_hsm_slots(slots: &[KeySlot]) -> Vec<u64> {
    let of = |slot: &KeySlot| if let SlotKind::Hsm { node, .. } = slot.kind { Some(node.0) } else { None };
    slots.iter().filter_map(of).collect()
}

/// Describes the HSMs that open the snapshot, either together with shares or instead of shares.
fn describe_hsm_slots(slots: &[KeySlot]) -> String {
    let nodes = nodes_with_hsm_slots(slots).iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    match (nodes.is_empty(), slots.iter().any(|slot| slot.holds_half)) {
        (true, _) => String::new(),
        (false, true) => format!(", together with the HSM of one of the nodes {nodes}"),
        (false, false) => format!(", or the HSM of one of the nodes {nodes}"),
    }
}

fn snapshot_report(path: &Path, inspected: &VerifiedSnapshotFile) -> CommandReport {
    let VerifiedSnapshotFile { header, progress, chain, custodians, slots, records, node, .. } = inspected;
    let name = |pick: fn(&claviger_core::cluster::member_list::Genesis) -> String| {
        chain.signed_genesis().map(|founding| pick(&founding.genesis)).unwrap_or_default()
    };
    let cluster = name(|g| g.cluster.to_string());
    let region = name(|g| g.region.to_string());

    let present = chain.member_list().into_iter().flat_map(|member_list| &member_list.members);
    let members: Vec<u64> = present.filter(|m| m.role != MemberRole::Retired).map(|m| m.node.0).collect();
    let highest =
        chain.member_list().and_then(|member_list| member_list.members.iter().map(|member| member.node.0).max());

    let counted = records.values().sum::<u64>() + inspected.unknown_records;
    if inspected.unknown_records > 0 {
        warn("this snapshot is intact, but has tables of a newer release; restore it on a node of that release");
    }

    let shares = custodians.as_ref().map(|set| (set.epoch, set.threshold, set.holders.len()));
    let json: Value = json!({
        "file": path, "image": header.snapshot_id().to_string(), "lineage": header.lineage.to_string(), "cluster": cluster, "region": region,
        "generation": header.generation, "revision": header.revision, "cluster_time_ms": header.time.0,
        "last_entry": { "term": header.last.term, "index": header.last.index },
        "state_hash": { "shared": header.shared.to_string(), "local": header.local.to_string() },
        "links": chain.config_count(), "members": members, "records": counted, "bytes": progress.bytes, "signed_by": node.0,
        "shares": shares.map(|(epoch, threshold, holders)| {
            json!({ "epoch": epoch, "threshold": threshold, "holders": holders })
        }),
        "hsms": nodes_with_hsm_slots(slots), "hsm_needed": slots.iter().any(|slot| slot.holds_half),
    });

    let opened_by = shares.map_or("its static key".to_owned(), |(epoch, threshold, holders)| {
        format!("{threshold} of {holders} shares of epoch {epoch}{}", describe_hsm_slots(slots))
    });
    let text = format!(
        "cluster     {cluster}, founded in region {region}\nimage       {}\nlineage     {}\ngeneration  {}, {}\nrevision    {}\n\
         time        {}, by cluster time, which moves once a minute\nstate hash  {}\n            {}\nholds       {counted} records, {} bytes\n\
         members     {}\nsigned by   node {}\nopened by   {opened_by}\n\
         restore     onto a new host with new certificates and a node number above {}; its [peers] names where these members listened",
        header.snapshot_id(),
        header.lineage,
        header.generation,
        crate::display::pluralize(chain.config_count(), "cluster config"),
        header.revision,
        header.time,
        header.shared,
        header.local,
        progress.bytes,
        members.iter().map(u64::to_string).collect::<Vec<_>>().join(", "),
        node.0,
        highest.unwrap_or_default(),
    );
    CommandReport::new(json, text)
}
