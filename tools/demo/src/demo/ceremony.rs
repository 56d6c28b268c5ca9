//! Initializes the cluster, and opens it with shares, of which one is forged and one is offered twice.

use super::DemoState;
use claviger_harness::ceremony::{CeremonyParticipant, decrypt_share_file, flip_last_bit};
use claviger_harness::cluster::{CUSTODIANS, ProcessCluster, THRESHOLD};
use claviger_harness::connection::{CodeAndReason, error_code_and_reason};
use claviger_harness::error::{ErrorContext, Result};
use claviger_proto::v1::{OfferShareResponse, SealState};
use tonic::{Code, Status};

/// Initializes the cluster. Every node is sealed afterwards.
pub async fn initialize_cluster(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("The cluster is initialized");
    demo.cluster.initialize()?;
    let shares = std::fs::read_dir(demo.cluster.folder.join("shares"))?.count();
    demo.narrator.check_eq_and_print(
        &shares,
        &CUSTODIANS.len(),
        "five share files, each encrypted to its custodian",
    )?;
    let status = demo
        .cluster
        .wait_for_node_statuses("initialized", |nodes| nodes.iter().all(|n| n.state() == SealState::Sealed))
        .await?;
    let lineage = hex::encode(&status.lineage[..8]);
    demo.narrator
        .check_and_print(status.lineage.len() == 32, format_args!("lineage {lineage}..; all three nodes are sealed"))
}

/// Opens the cluster. A forged share and a duplicate are refused with their bearers' names; three valid shares open all
/// nodes.
pub async fn try_bad_shares_then_open_cluster(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("Custodians open the cluster");
    let (ben, cleo) = (&demo.cluster.custodians[1], &demo.cluster.custodians[2]);
    offer_valid_share(demo, 0)?;

    let forged = CeremonyParticipant::begin_or_join_ceremony(&demo.cluster, 1, ben).await?;
    let share = flip_last_bit(&decrypt_share_file(ben, &demo.cluster.share_path(ben))?)?;
    let response = forged.build_and_send_offer(&share).await?;
    check_refusal_names_custodian(
        demo,
        response,
        &ben.uri(),
        "a forged share (one bit flipped) is refused, and the error names its custodian",
    )?;

    let again = CeremonyParticipant::begin_or_join_ceremony(&demo.cluster, 1, &demo.cluster.custodians[0]).await?;
    let share = decrypt_share_file(&demo.cluster.custodians[0], &demo.cluster.share_path(&demo.cluster.custodians[0]))?;
    check_refusal_names_custodian(
        demo,
        again.build_and_send_offer(&share).await?,
        &demo.cluster.custodians[0].uri(),
        "a share offered twice is refused",
    )?;

    offer_valid_share(demo, 1)?;
    check_still_sealed(&demo.cluster, demo).await?;
    demo.narrator.print_note(format_args!("{} offers the third share", cleo.name));
    offer_valid_share(demo, 2)?;
    check_all_open(demo).await
}

/// One custodian offers their valid share to node 1 with the command line.
fn offer_valid_share(demo: &DemoState, number: usize) -> Result<()> {
    let custodian = &demo.cluster.custodians[number];
    let result = custodian.offer_share(demo.cluster.node(1)?.client_address(), &demo.cluster.share_path(custodian))?;
    let what = format_args!("{}: share {} of {THRESHOLD} accepted", custodian.name, number + 1);
    demo.narrator.check_and_print(result.code == 0, what).context(result.stderr.trim())
}

fn check_refusal_names_custodian(
    demo: &DemoState,
    response: Result<OfferShareResponse, Status>,
    who: &str,
    what: &str,
) -> Result<()> {
    let message = response.as_ref().err().map(|s| s.message().to_owned()).unwrap_or_default();
    let wanted: Option<CodeAndReason> = Some((Code::InvalidArgument, "share".into()));
    demo.narrator.check_eq_and_print(&error_code_and_reason(response), &wanted, what)?;
    demo.narrator.check_and_print(message.contains(who), format_args!("the node says: {message}"))
}

async fn check_still_sealed(cluster: &ProcessCluster, demo: &DemoState) -> Result<()> {
    let status = cluster.status().await?;
    let open = status.nodes.iter().filter(|n| n.state() == SealState::Open).count();
    demo.narrator.check_eq_and_print(
        &open,
        &0,
        format_args!("with {} valid shares every node is still sealed", THRESHOLD - 1),
    )
}

async fn check_all_open(demo: &DemoState) -> Result<()> {
    let open = |nodes: &[claviger_proto::v1::NodeStatus]| nodes.iter().all(|n| n.state() == SealState::Open);
    let status = demo.cluster.wait_for_node_statuses("open", open).await?;
    demo.narrator.check_eq_and_print(&status.nodes.len(), &3, "the shares went to node 1; all three nodes are open")
}
