//! Faults of the network: partitions, closed ports, and degraded links.

use super::Nemesis;
use super::runner::{FaultRunner, format_nodes};
use crate::lab::cluster::LabCluster;
use crate::lab::delay::ROUND_TRIP_MS;
use crate::lab::{ids_except, interrupt};
use crate::run_folder::{FaultClass, Host, NodeId, Region, Run, now};
use claviger_harness::{ErrorContext, HarnessError, Result};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use std::thread;
use std::time::Duration;

/// Every IPv4 host must accept packets of this length, so no path that drops long packets drops shorter ones.
const SHORT_PACKET_BYTES_MAX: u32 = 576;
const LOSS_PERCENT: u32 = 5;
const RESET_PERCENT: u32 = 1;
/// How long after an operator's procedure the fault that disturbs it may begin.
pub(super) const DISTURBANCE_DELAY_MAX: Duration = Duration::from_millis(500);
/// 4 Mbit/s, the least that `docs/regions.md` asks for, in long packets. A limit in bytes would let the first 500 kB pass at once.
const NARROW_LIMIT: &str = "ip length > 1000 limit rate over 333/second burst 4 packets";
/// How long the nodes behind a narrow link are cut off first, so that they have to catch up.
const BACKLOG_TIME: Duration = Duration::from_secs(5);
const DROP: &str = "counter drop";

/// A fault of the network, as nftables rules.
struct LinkFault {
    class: FaultClass,
    nodes: Vec<NodeId>,
    clients: Vec<String>,
    description: String,
    rules: Vec<String>,
}

impl LinkFault {
    fn new(class: FaultClass, nodes: &[NodeId], description: String, rules: Vec<String>) -> LinkFault {
        LinkFault { class, nodes: nodes.to_vec(), clients: Vec::new(), description, rules }
    }

    fn with_clients(self, clients: &[&Host]) -> LinkFault {
        LinkFault { clients: clients.iter().map(|host| host.name.clone()).collect(), ..self }
    }
}

/// Runs any nemesis that consists of nftables rules.
pub(super) fn break_links(runner: &mut FaultRunner) -> Result<()> {
    let LinkFault { class, nodes, clients, description, rules } = plan_link_fault(runner.planned.nemesis, runner)?;
    runner.begin_fault(class, &nodes, description).clients = clients;
    let table = runner.network.add_rules(&rules)?;
    runner.hold_fault()?;
    let packets = runner.network.remove_rules(table)?;
    runner.end_fault(packets > 0)
}

/// Slows the links of one voter, or of all, to the other voters.
pub(super) fn delay_links(runner: &mut FaultRunner) -> Result<()> {
    let (run, network, voters) = (runner.cluster.run, runner.network, runner.voters());
    let slow = if runner.prng.random() { vec![runner.pick_voter()] } else { voters.clone() };
    let set_delay = |delayed| {
        voters.iter().try_for_each(|id| {
            let peers = ids_except(if slow.contains(id) { &voters } else { &slow }, &[*id]);
            network.set_delay(&run.node(*id)?.host, &hosts_of(run, &peers), delayed)
        })
    };
    let description = format!("round trips of {ROUND_TRIP_MS} ms between {} and other voters", format_nodes(&slow));
    runner.begin_fault(FaultClass::DegradedLinks, &[], description);
    let count_delayed = format!("{} counter", network.delayed_packets_expression());
    let table = network.add_rules(&[nft_rule(&hosts_of(run, &slow), &hosts_of(run, &voters), &count_delayed)])?;
    set_delay(true)?;
    runner.hold_fault()?;
    set_delay(false)?;
    let packets = network.remove_rules(table)?;
    runner.end_fault(packets > 0)
}

/// Puts the learners, or else one follower, behind one narrow link.
pub(super) fn narrow_link(runner: &mut FaultRunner) -> Result<()> {
    let run = runner.cluster.run;
    let learners = ids_except(&runner.members(), &runner.voters());
    let far = if learners.is_empty() { vec![runner.pick_follower()] } else { learners };
    let near = ids_except(&runner.members(), &far);
    let description = format!("{} must catch up at 4 Mbit/s", format_nodes(&far));
    runner.begin_fault(FaultClass::DegradedLinks, &far, description);

    let cut = runner.network.add_rules(&partition_rules(run, &near, &far))?;
    interrupt::sleep(BACKLOG_TIME)?;
    let limit = format!("{NARROW_LIMIT} {DROP}");
    let narrow = runner.network.add_rules(&[nft_rule(&hosts_of(run, &near), &hosts_of(run, &far), &limit)])?;
    runner.network.remove_rules(cut)?;

    runner.hold_fault()?;
    let packets = runner.network.remove_rules(narrow)?;
    runner.end_fault(packets > 0)
}

/// Runs an operator's procedure. If the planned fault `is_disturbed`, one of `nemeses` begins at about the same time.
pub(super) fn run_with_disturbance<T>(
    runner: &mut FaultRunner,
    nemeses: &[Nemesis],
    procedure: impl FnOnce(&mut LabCluster) -> Result<T>,
) -> Result<T> {
    if !std::mem::take(&mut runner.planned.is_disturbed) {
        return procedure(runner.cluster);
    }
    let nemesis = *nemeses.choose(&mut runner.prng).context("no nemesis to choose from")?;
    let LinkFault { class, nodes, description, rules, .. } = plan_link_fault(nemesis, runner)?;
    let mut fault = runner.announce_fault(nemesis, class, &nodes, format!("meanwhile {description}"));
    let (network, hold, head_start) =
        (runner.network, runner.planned.hold, runner.prng.random_range(Duration::ZERO..DISTURBANCE_DELAY_MAX));
    let (result, disturbance) = thread::scope(|scope| {
        let disturbance = scope.spawn(|| {
            interrupt::sleep(head_start)?;
            fault.began = now();
            let table = network.add_rules(&rules)?;
            interrupt::sleep(hold)?;
            fault.took_effect = network.remove_rules(table)? > 0;
            fault.healed = now();
            Ok(())
        });
        let result = procedure(runner.cluster).map(|value| (value, now()));
        (result, disturbance.join().unwrap_or_else(|_| Err(HarnessError::new("the second fault panicked"))))
    });
    runner.add_disturbance(fault);
    disturbance?;
    let (value, ended) = result?;
    runner.current_fault()?.healed = ended;
    Ok(value)
}

/// Rules that drop every packet between two sets of nodes.
pub(super) fn partition_rules(run: &Run, these: &[NodeId], those: &[NodeId]) -> Vec<String> {
    bidirectional_rules(&hosts_of(run, these), &hosts_of(run, those), DROP)
}

/// Rules that drop every packet between the clients and these nodes.
pub(super) fn client_partition_rules(run: &Run, nodes: &[NodeId]) -> Vec<String> {
    bidirectional_rules(&run.clients.iter().collect::<Vec<_>>(), &hosts_of(run, nodes), DROP)
}

fn plan_link_fault(nemesis: Nemesis, runner: &mut FaultRunner) -> Result<LinkFault> {
    use FaultClass::*;
    let (run, leader, voters, members) = (runner.cluster.run, runner.leader, runner.voters(), runner.members());
    let learners = ids_except(&members, &voters);
    let hosts = |nodes: &[NodeId]| hosts_of(run, nodes);
    let others = |node: NodeId| hosts(&ids_except(&members, &[node]));
    let isolate = |nodes: &[NodeId], description: String| {
        LinkFault::new(MinorityCutOff, nodes, description, partition_rules(run, nodes, &ids_except(&members, nodes)))
    };
    let drop_peer_port = format!("tcp dport {} {DROP}", run.ports.peers);
    let client = run.clients.choose(&mut runner.prng).context("the run has no client")?;
    let nodes_in = |region: Region| -> Vec<NodeId> {
        let nodes = run.nodes.iter().filter(|node| node.host.region == region && members.contains(&node.id));
        nodes.map(|node| node.id).collect()
    };
    let nodes_and_clients = [hosts(&members), run.clients.iter().collect()].concat();

    Ok(match nemesis {
        Nemesis::PartitionHalves => {
            let half = [runner.pick_minority(), runner.pick_nodes(&learners, learners.len() / 2)].concat();
            isolate(&half, format!("{} cut from {}", format_nodes(&half), format_nodes(&ids_except(&members, &half))))
        }
        Nemesis::PartitionLeader => isolate(&[leader], format!("leader {leader} is cut from all nodes")),
        Nemesis::PartitionFollower => {
            let follower = runner.pick_follower();
            isolate(&[follower], format!("follower {follower} is cut from all nodes"))
        }
        Nemesis::PartitionRing => {
            let mut ring = voters.clone();
            ring.shuffle(&mut runner.prng);
            let cuts = (0..ring.len()).flat_map(|at| partition_rules(run, &[ring[at]], &[ring[(at + 2) % ring.len()]]));
            let description = format!("each voter reaches only its neighbours in the ring of {}", format_nodes(&ring));
            LinkFault::new(MinorityCutOff, &voters, description, cuts.collect())
        }
        Nemesis::PartitionBridge => {
            let bridge = runner.pick_follower();
            let sides = ids_except(&voters, &[bridge]);
            let left = runner.pick_nodes(&sides, sides.len() / 2);
            let right = ids_except(&sides, &left);
            let description =
                format!("only voter {bridge} reaches both {} and {}", format_nodes(&left), format_nodes(&right));
            LinkFault::new(MinorityCutOff, &sides, description, partition_rules(run, &left, &right))
        }
        Nemesis::PartitionOneWay => {
            let node = if runner.prng.random() { leader } else { runner.pick_follower() };
            let (direction, rule) = match runner.prng.random() {
                true => ("to", nft_rule(&others(node), &hosts(&[node]), DROP)),
                false => ("from", nft_rule(&hosts(&[node]), &others(node), DROP)),
            };
            let description = format!("the nodes' packets {direction} node {node} are dropped; the leader is {leader}");
            LinkFault::new(MinorityCutOff, &[node], description, vec![rule])
        }
        Nemesis::PartitionRegions => {
            let (north, south): (Vec<&Host>, Vec<&Host>) =
                nodes_and_clients.iter().partition(|host| host.region == Region::North);
            LinkFault::new(
                RegionsApart,
                &learners,
                "the regions are cut apart".into(),
                bidirectional_rules(&north, &south, DROP),
            )
            .with_clients(&run.clients.iter().collect::<Vec<_>>())
        }
        Nemesis::PartitionLeaderFar => {
            let description = format!("leader {leader} is cut from the far region");
            LinkFault::new(MinorityCutOff, &learners, description, partition_rules(run, &[leader], &learners))
        }
        Nemesis::PartitionClient | Nemesis::PartitionNearRegion => {
            let near = nodes_in(client.region);
            let (class, nodes) = match nemesis {
                Nemesis::PartitionClient => (ClientCutOff, runner.pick_nodes(&near, 1)),
                _ => (NearRegionSilent, near),
            };
            let description = format!("{} is cut from {}", client.name, format_nodes(&nodes));
            LinkFault::new(class, &nodes, description, bidirectional_rules(&[client], &hosts(&nodes), DROP))
                .with_clients(&[client])
        }
        Nemesis::PortLeaderIn => {
            let rules = vec![nft_rule(&others(leader), &hosts(&[leader]), &drop_peer_port)];
            LinkFault::new(CannotBeCalled, &[leader], format!("other nodes cannot call leader {leader}"), rules)
        }
        Nemesis::PortLeaderOut => {
            let rules = vec![nft_rule(&hosts(&[leader]), &others(leader), &drop_peer_port)];
            LinkFault::new(CannotBeCalled, &[leader], format!("leader {leader} cannot call other nodes"), rules)
        }
        Nemesis::PortReject => {
            let callers =
                if runner.prng.random() { vec![runner.pick_follower()] } else { ids_except(&members, &[leader]) };
            let action = format!("tcp dport {} counter reject with tcp reset", run.ports.peers);
            let description = format!("a firewall rejects the calls of {} to leader {leader}", format_nodes(&callers));
            let rules = vec![nft_rule(&hosts(&callers), &hosts(&[leader]), &action)];
            LinkFault::new(CannotBeCalled, &[leader], description, rules)
        }
        Nemesis::PortAll => {
            let rules = vec![nft_rule(&hosts(&voters), &hosts(&voters), &drop_peer_port)];
            LinkFault::new(NoMajority, &members, "the peer port is closed between all voters".into(), rules)
        }
        Nemesis::PacketLong => {
            let nodes =
                if !learners.is_empty() && runner.prng.random() { learners } else { vec![runner.pick_follower()] };
            let action = format!("ip length > {SHORT_PACKET_BYTES_MAX} {DROP}");
            let rules = bidirectional_rules(&hosts(&nodes), &hosts(&ids_except(&members, &nodes)), &action);
            let description = format!("long packets between {} and other nodes are dropped", format_nodes(&nodes));
            LinkFault::new(DegradedLinks, &nodes, description, rules)
        }
        Nemesis::PacketLoss => {
            let action = format!("numgen random mod 100 < {LOSS_PERCENT} {DROP}");
            let rules = vec![nft_rule(&nodes_and_clients, &nodes_and_clients, &action)];
            LinkFault::new(DegradedLinks, &[], format!("{LOSS_PERCENT} % of all packets are lost"), rules)
        }
        Nemesis::PacketReset => {
            let ports = run.ports;
            let action = format!(
                "tcp dport {{ {}, {}, {}, {} }} numgen random mod 100 < {RESET_PERCENT} counter reject with tcp reset",
                ports.grpc, ports.peers, ports.transit, ports.kmip
            );
            let description = format!("{RESET_PERCENT} % of the packets to a node's ports reset their connection");
            LinkFault::new(
                DegradedLinks,
                &[],
                description,
                vec![nft_rule(&nodes_and_clients, &hosts(&members), &action)],
            )
        }
        _ => return Err(HarnessError::new(format!("{nemesis} is not made of nftables rules"))),
    })
}

fn hosts_of<'r>(run: &'r Run, nodes: &[NodeId]) -> Vec<&'r Host> {
    run.nodes.iter().filter(|node| nodes.contains(&node.id)).map(|node| &node.host).collect()
}

fn nft_rule(from: &[&Host], to: &[&Host], action: &str) -> String {
    let set = |hosts: &[&Host]| hosts.iter().map(|host| host.ip.to_string()).collect::<Vec<_>>().join(", ");
    format!("ip saddr {{ {} }} ip daddr {{ {} }} {action}", set(from), set(to))
}

fn bidirectional_rules(these: &[&Host], those: &[&Host], action: &str) -> Vec<String> {
    vec![nft_rule(these, those, action), nft_rule(those, these, action)]
}
