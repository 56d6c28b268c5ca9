//! Tests what a status says, and its exit code.

use super::*;

#[test]
fn retired_node_is_not_shown_as_unreachable() {
    let shown = |reachable, wanted: v1::MemberRole| {
        let state = v1::SealState::Sealed.into();
        node_row(&v1::NodeStatus { reachable, wanted: wanted.into(), state, ..Default::default() })[2].clone()
    };
    assert_eq!(shown(false, v1::MemberRole::Retired), "retired");
    assert_eq!(shown(false, v1::MemberRole::Voter), "unreachable");
    assert_eq!(shown(true, v1::MemberRole::Voter), "sealed");
}

#[test]
fn a_status_names_the_members_that_hold_back_the_next_feature_level() {
    let waits = |level, nodes: &[u32]| {
        let node = |(n, level): (usize, &u32)| v1::NodeStatus {
            node: n as u64 + 1,
            feature_level: *level,
            ..Default::default()
        };
        let nodes = nodes.iter().enumerate().map(node).collect();
        describe_feature_level_wait(&v1::GetClusterStatusResponse { feature_level: level, nodes, ..Default::default() })
    };
    assert_eq!([waits(1, &[1, 1, 0]), waits(2, &[2, 2, 0])], [None, None]);
    let expected = "feature level 1: it becomes 2 when node 2 runs a newer release and node 3 answers";
    assert_eq!(waits(1, &[2, 1, 0]).as_deref(), Some(expected));
}

#[test]
fn uninitialized_voter_may_lack_its_mount_but_a_learner_is_only_new() {
    let (reachable, state) = (true, v1::SealState::Uninitialized.into());
    let shown = |votes| member_state_label(&v1::NodeStatus { reachable, state, votes, ..Default::default() });
    assert_eq!(shown(true), "no data: is its disk mounted?");
    assert_eq!(shown(false), "uninitialized", "it has just joined, or the cluster was never founded");
    let mut status = status_with_reachability(3, &[1, 2, 3], &[1]);
    assert!(!status.to_text().contains("mounted"), "{}", status.to_text());
    status.views[0].nodes[1].state = state;
    assert!(status.to_text().contains("No data on node 2: check that the disk is mounted"), "{}", status.to_text());
}

/// The status of a cluster with this many voters, in which node 1 is open. Node 1 reaches the nodes in `reached`;
/// this program reaches those in `answer`.
fn status_with_reachability(voters: u64, reached: &[u64], answer: &[u64]) -> GatheredStatus {
    let open = v1::SealState::Open.into();
    let node = |node| v1::NodeStatus {
        node,
        state: open,
        votes: true,
        reachable: reached.contains(&node),
        ..Default::default()
    };
    let says = |node: &u64| {
        let endpoint = format!("node{node}:7001").parse().unwrap();
        (endpoint, Ok(v1::GetSealStatusResponse { node: *node, state: open, ..Default::default() }))
    };
    let nodes = (1..=voters).map(node).collect();
    let cluster = v1::GetClusterStatusResponse { node: 1, leader: voters, nodes, ..Default::default() };
    GatheredStatus { nodes: answer.iter().map(says).collect(), views: vec![cluster] }
}

#[test]
fn diverged_member_does_not_count_as_serving_whatever_it_says() {
    let mut status = status_with_reachability(3, &[1, 2, 3], &[1, 2, 3]);
    status.nodes.iter_mut().for_each(|(_, answer)| answer.as_mut().unwrap().serving = Some(true));
    assert_eq!(status.to_report_with_exit_code().unwrap().exit, 0);
    status.views[0].nodes[1].not_serving_reason = "diverged".into();
    let report = status.to_report_with_exit_code().unwrap();
    assert!(
        report.text.starts_with("DIVERGED: node 2 ") && report.text.contains("Serving: nodes 1 and 3."),
        "{}",
        report.text
    );
    assert_eq!(report.exit, EXIT_FAILED);
}

#[test]
fn a_sealed_voter_that_was_not_asked_is_named_first() {
    let mut status = status_with_reachability(3, &[1, 2, 3], &[1, 2]);
    assert!(!status.to_text().contains("is sealed"), "{}", status.to_text());
    status.views[0].nodes.iter_mut().for_each(|node| node.state = v1::SealState::Sealed.into());
    let named = "Node 3 is sealed, and was not asked itself: add its address to --addr";
    assert!(
        status.to_text().starts_with(named) && !status.to_text().contains("Node 2 is sealed"),
        "{}",
        status.to_text()
    );
    assert_eq!(status.to_report_with_exit_code().unwrap().exit, 0, "scripts ask about the nodes that they name");
    status.views[0].nodes[2].votes = false;
    assert_eq!(
        status.to_report_requiring_all_serving().unwrap().exit,
        EXIT_SEALED,
        "--wait counts it, even as a learner"
    );
}

#[test]
fn a_status_without_a_majority_says_so_and_exits_with_3() {
    let report = status_with_reachability(3, &[1], &[1]).to_report_with_exit_code().unwrap();
    assert_eq!((report.exit, &report.json["majority"]), (EXIT_NOT_SERVING, &json!(false)));
    let expected = "NO MAJORITY: 2 of 3 nodes cannot be reached. Nothing is encrypted or decrypted.";
    assert!(report.text.starts_with(expected), "{}", report.text);
    assert!(report.text.contains("no leader: node 3 led and cannot be reached"), "{}", report.text);
    assert_eq!(
        status_with_reachability(4, &[1, 2], &[1]).to_report_with_exit_code().unwrap().exit,
        EXIT_NOT_SERVING,
        "half of them is no majority"
    );
    for (voters, reached, answer) in [(3, &[1, 2][..], &[1][..]), (1, &[1], &[1]), (3, &[1], &[1, 2])] {
        assert_eq!(
            status_with_reachability(voters, reached, answer).to_report_with_exit_code().unwrap().exit,
            0,
            "{voters}, {reached:?}, {answer:?}"
        );
    }
}

/// Three open voters that were all asked. Those in `cut` reach no other node, and do not serve.
fn partitioned_status(cut: &[u64]) -> GatheredStatus {
    let mut status = status_with_reachability(3, &[], &[1, 2, 3]);
    status.views.clear();
    for seal_status in status.nodes.iter_mut().filter_map(|(_, seal_status)| seal_status.as_mut().ok()) {
        let is_cut = cut.contains(&seal_status.node);
        seal_status.serving = Some(!is_cut);
        seal_status.not_serving_reason = if is_cut { "no_quorum".into() } else { String::new() };
        let reached: Vec<u64> =
            (1..=3).filter(|other| *other == seal_status.node || !(is_cut || cut.contains(other))).collect();
        let view = status_with_reachability(3, &reached, &[]).views.remove(0);
        status.views.push(v1::GetClusterStatusResponse { node: seal_status.node, ..view });
    }
    status
}

#[test]
fn a_status_exits_with_3_if_all_nodes_are_reached_and_none_can_answer() {
    let report = partitioned_status(&[1, 2, 3]).to_report_with_exit_code().unwrap();
    assert_eq!((report.exit, &report.json["serving"]), (EXIT_NOT_SERVING, &json!(false)));
    assert!(report.text.starts_with("NO NODE CAN ANSWER (nodes 1, 2 and 3: no majority"), "{}", report.text);
    assert!(report.text.contains("Node 2 cannot reach nodes 1 and 3."), "{}", report.text);
}

#[test]
fn one_node_that_cannot_answer_is_named_and_fails_only_the_strict_report() {
    let status = partitioned_status(&[3]);
    let report = status.to_report_with_exit_code().unwrap();
    assert_eq!((report.exit, status.to_report_requiring_all_serving().unwrap().exit), (0, EXIT_FAILED));
    let third = &report.json["endpoints"][2];
    assert_eq!((&third["seal"]["serving"], &third["cannot_reach"]), (&json!(false), &json!([1, 2])));
    assert!(report.text.contains("open, but cannot answer: no majority"), "{}", report.text);
}

#[test]
fn a_serving_leader_that_was_not_asked_has_a_majority() {
    let mut status = status_with_reachability(5, &[1, 5], &[1]);
    assert!(!status.is_serving());
    status.views[0].nodes[4].serving = Some(true);
    assert!(status.is_serving());
}

/// Nodes 1 to 3 vote and are lost. Nodes 4 and 5 are cut off.
fn status_of_lost_region() -> GatheredStatus {
    let mut status = status_with_reachability(5, &[4, 5], &[4, 5]);
    status.views[0].leader = 1;
    for node in &mut status.views[0].nodes {
        node.votes = node.node <= 3;
        node.set_wanted(if node.votes { v1::MemberRole::Voter } else { v1::MemberRole::Learner });
    }
    for learner in &mut status.views[0].nodes[3..] {
        learner.not_serving_reason = "cut_off".into();
        learner.cut_off_time_left = Some(crate::period::from_ms(36_000_000));
    }
    status
}

#[test]
fn status_names_each_command_of_a_takeover() {
    let next_command = |status: &GatheredStatus| status.next_takeover_step().map(|step| step.command);
    let mut status = status_of_lost_region();
    assert!(status.to_text().contains("keep using keys at nodes 4 and 5 (cut off) for up to 10 hours"));
    assert_eq!(next_command(&status).unwrap(), "claviger operator recover");

    status.nodes[0].1.as_mut().unwrap().has_recovery = Some(true);
    assert_eq!(next_command(&status).unwrap(), "claviger custodian consent");

    status.nodes[0].1.as_mut().unwrap().generation = 2;
    status.views[0].nodes.drain(..3);
    status.views[0].nodes[0].votes = true;
    status.views[0].nodes[0].set_wanted(v1::MemberRole::Voter);
    assert_eq!(next_command(&status).unwrap(), "claviger operator promote 5");

    status.views[0].nodes[1].set_wanted(v1::MemberRole::Voter);
    assert_eq!(next_command(&status), None);
}
