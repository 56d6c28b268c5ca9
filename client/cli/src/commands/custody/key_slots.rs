//! `claviger operator slot`: manages the key slots that can open the root key, in addition to the custodians' shares.

use crate::commands::status::describe_auto_unseal_problem;
use crate::confirm::confirm_only_if_interactive;
use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::settings::CliSettings;
use clap::{Args, Subcommand, ValueEnum};
use claviger_client::{Detail, v1};
use serde_json::{Value, json};

pub const EXAMPLES: &str = "\
Examples:
  claviger operator slot add --addr 10.0.0.1:7001
  claviger operator slot list
  claviger operator slot require both
  claviger operator slot remove 3";
const REQUIRE_EXAMPLES: &str = "\
`either` is the default. Custodians can open the cluster, and each HSM with a slot can open its node without them.

With `both`, custodians can open the cluster only through a node whose HSM has a slot and responds. An HSM alone opens \
nothing, so no node opens itself after a power failure. At least two nodes must have an HSM with a slot. If you lose \
all these HSMs, you lose all keys, even if you still have every share. Copy one HSM's key to a spare token, and keep \
that token in a safe.

Each change also replaces the root key, as `claviger operator rotate-root` does.

Examples:
  claviger operator slot require both
  claviger operator slot require either";
const ADD_EXAMPLES: &str = "\
Adds a slot for the HSM of the node in --addr. The HSM then opens that node whenever the node starts. Custodians can \
still open the node too. Instead of an HSM, you can set a program under [hsm] in the node's configuration.

A thief who gets the host, the HSM and its PIN can read the keys. After a manual seal or `seal --all`, a node stays \
sealed until custodians open it.

Examples:
  claviger operator slot add --addr 10.0.0.1:7001";
const LIST_EXAMPLES: &str = "\
Each slot holds an encrypted copy of the root key. A slot is unlocked by the custodians' shares, by a node's HSM or \
program, or by a key file. Each node reports whether its key unlocks its slot. After `seal --all`, HSMs open no node \
until custodians have opened the cluster.

Examples:
  claviger operator slot list
  claviger operator slot list --output json";
const REMOVE_EXAMPLES: &str = "\
Removes an HSM's slot, and replaces the root key as `claviger operator rotate-root` does. An old copy of the slot then \
cannot decrypt newer data. `claviger operator remove` also removes a node's slots.

If a host was compromised, remove its slot and add a new one, even if you have cleaned the host. Rotate the keys too, \
because an attacker who copied the old slot and the data can still read that data.

Examples:
  claviger operator slot remove 3";

/// What is done with slots.
#[derive(Subcommand)]
pub enum SlotVerb {
    /// Let a node's HSM open the node.
    #[command(after_help = ADD_EXAMPLES)]
    Add,
    /// List the slots that hold the root key.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Choose whether opening needs both custodians and an HSM, or either one.
    #[command(after_help = REQUIRE_EXAMPLES)]
    Require(SlotRequireArgs),
    /// Remove an HSM's slot.
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove(SlotRemoveArgs),
}

/// What it takes.
#[derive(Args)]
pub struct SlotRequireArgs {
    /// Whether opening needs both custodians and an HSM, or either one.
    #[arg(value_name = "KIND")]
    what: SlotRequirement,
}

/// Of custodians and HSMs.
#[derive(Clone, Copy, ValueEnum)]
enum SlotRequirement {
    Both,
    Either,
}

/// Which.
#[derive(Args)]
pub struct SlotRemoveArgs {
    /// The slot's number, as shown by `list`.
    #[arg(value_name = "N")]
    slot: u32,
    /// Remove the slot without asking.
    #[arg(long)]
    yes: bool,
}

pub async fn run(verb: SlotVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        SlotVerb::Add => add_hsm_slot(settings).await,
        SlotVerb::List => list(settings).await,
        SlotVerb::Remove(args) => remove(&args, settings).await,
        SlotVerb::Require(args) => require_both_or_either(args.what, settings).await,
    }
}

async fn require_both_or_either(what: SlotRequirement, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let both = matches!(what, SlotRequirement::Both);
    let answer = settings.client_for_slow_calls()?.require_slots(both).await?;

    let text = match what {
        SlotRequirement::Both => {
            "from now on custodians open the cluster only at a node whose HSM answers, and no HSM opens a node alone"
        }
        SlotRequirement::Either => {
            "from now on custodians open the cluster without an HSM, and each HSM with a slot opens its node alone"
        }
    };

    let json = json!({ "both": both, "root": answer.root, "revision": answer.revision });
    Ok(CommandReport::new(json, text.to_owned()))
}

async fn add_hsm_slot(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let nodes = settings.client_for_slow_calls()?.each();
    let [(_, node)] = &nodes[..] else {
        return Err(Failure::new("this command needs the address of the node with the HSM")
            .with_next_step("name it with --addr HOST:PORT"));
    };

    let number = node.seal_status().await?.node;
    let answer = node.add_slot(number).await.map_err(|error| {
        let is_hsm_away = error.detail() == Some(Detail::HsmFailed);
        let next =
            "read that node's log, and repair its HSM or program; `clavigerd hsm-key` on its host tests the program";
        if is_hsm_away { Failure::from(error).with_next_step(next) } else { Failure::from(error) }
    })?;

    let json = json!({ "slot": answer.slot, "node": number, "revision": answer.revision });
    Ok(CommandReport::new(
        json,
        format!("slot {}: from now on the HSM or program of node {number} opens that node", answer.slot),
    ))
}

async fn list(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let (slots, status) = tokio::join!(client.slots(), client.newest_cluster_status());
    let slots = slots?.slots;
    let mut nodes = status.map(|status| status.nodes).unwrap_or_default();
    nodes.retain(|node| node.wanted() != v1::MemberRole::Retired);

    let json = slots.iter().map(|slot| slot_json(slot, &nodes)).collect::<Vec<_>>();
    let rows: Vec<_> = slots.iter().map(|slot| slot_row(slot, &nodes)).collect();
    let mut text = format_table(&["slot", "locked by", "opens"], &rows);
    text.extend(nodes.iter().filter_map(describe_auto_unseal_problem).map(|problem| format!("\n{problem}")));
    Ok(CommandReport::new(json!({ "slots": json }), text))
}

/// Checks that the node that owns the slot can unlock it with the node's key. If not, the error gives the reason. Returns None if the
/// node does not report whether its key fits.
fn check_key_fits(slot: &v1::Slot, nodes: &[v1::NodeStatus]) -> Option<Result<(), &'static str>> {
    let node = nodes.iter().find(|node| node.node == slot.node)?;
    Some(match node.auto_unseal.as_str() {
        "hsm_away" => Err("its HSM or program cannot be used"),
        "no_hsm" => Err("the node has no [hsm] in its configuration"),
        "needs_custodians" if !slot.together => Err("custodians must open the node first"),
        _ if node.unlocked_slots.contains(&slot.number) => Ok(()),
        "ready" | "with_custodians" | "wrong_key" => Err("the node's key does not fit"),
        _ => return None,
    })
}

fn slot_json(slot: &v1::Slot, nodes: &[v1::NodeStatus]) -> Value {
    let fits = check_key_fits(slot, nodes);
    json!({
        "slot": slot.number, "kind": slot.kind, "node": slot.node, "share_epoch": slot.share_epoch, "together": slot.together,
        "opens": slot.opens && fits.is_none_or(|fits| fits.is_ok()), "checked": fits.is_some(),
    })
}

fn slot_row(slot: &v1::Slot, nodes: &[v1::NodeStatus]) -> Vec<String> {
    let by = match slot.kind.as_str() {
        "custodians" => format!("custodians, share epoch {}", slot.share_epoch),
        "hsm" => format!("the HSM of node {}", slot.node),
        "program" => format!("the program of node {}", slot.node),
        other => other.to_owned(),
    };

    let if_key_fits = match (slot.together, slot.kind.as_str()) {
        (true, "custodians") => "with an HSM",
        (true, _) => "with custodians",
        (false, _) => "yes",
    };

    let opens = match check_key_fits(slot, nodes) {
        _ if !slot.opens => "after custodians have opened the cluster".to_owned(),
        Some(Err(why)) => format!("no: {why}"),
        None if slot.node != 0 && slot.together => format!("{if_key_fits}, if the node's key fits"),
        None if slot.node != 0 => format!("unknown: node {} does not say", slot.node),
        Some(Ok(())) | None => if_key_fits.to_owned(),
    };

    vec![slot.number.to_string(), by, opens]
}

async fn remove(args: &SlotRemoveArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let slot = args.slot;
    let known = client.slots().await?.slots.into_iter().find(|one| one.number == slot);
    let known = known.ok_or_else(|| {
        Failure::new(format!("there is no slot {slot}")).with_next_step("`claviger operator slot list` shows them")
    })?;

    if known.node != 0 && !args.yes {
        let opener = if known.kind == "hsm" { "HSM" } else { "program" };
        let warning = format!(
            "without slot {slot} the {opener} of node {} no longer opens that node, so custodians must open it",
            known.node
        );
        confirm_only_if_interactive(&warning, &format!("remove slot {slot}"))?;
    }

    let answer = client.remove_slot(slot, known.node).await?;
    let json = json!({ "slot": slot, "revision": answer.revision });
    Ok(CommandReport::new(
        json,
        format!("slot {slot}, of node {}, is removed, and a new root key is in place", known.node),
    ))
}
