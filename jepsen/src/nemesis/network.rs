//! Faults of the network: partitions, closed ports, and degraded links.

use super::Nemesis;
use super::turn::{Turn, name_nodes};
use crate::lab::cluster::Cluster;
use crate::lab::delay::ROUND_TRIP_MS;
use crate::lab::{interrupt, without};
use crate::run_folder::{FaultClass, Host, NodeId, Region, Run, now};
use claviger_harness::{About, HarnessError, Result};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use std::thread;
use std::time::Duration;

/// Every IPv4 host must accept packets of this length, so no path that drops long packets drops shorter ones.
const SHORT_PACKET_BYTES_MAX: u32 = 576;
const LOSS_PERCENT: u32 = 5;
const RESET_PERCENT: u32 = 1;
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
pub(super) fn break_links(turn: &mut Turn) -> Result<()> {
    let LinkFault { class, nodes, clients, description, rules } = plan_fault(turn.card.nemesis, turn)?;
    turn.begin_fault(class, &nodes, description).clients = clients;
    let table = turn.network.add_rules(&rules)?;
    turn.hold_fault()?;
    let packets = turn.network.remove_rules(table)?;
    turn.end_fault(packets > 0)
}

/// Slows the links of one voter, or of all, to the other voters.
pub(super) fn delay_links(turn: &mut Turn) -> Result<()> {
    let (run, network, voters) = (turn.cluster.run, turn.network, turn.voters());
    let slow = if turn.rng.random() { vec![turn.pick_voter()] } else { voters.clone() };
    let set_delay = |delayed| {
        voters.iter().try_for_each(|id| {
            let peers = without(if slow.contains(id) { &voters } else { &slow }, &[*id]);
            network.set_delay(&run.node(*id)?.host, &hosts_of(run, &peers), delayed)
        })
    };
    let description = format!("round trips of {ROUND_TRIP_MS} ms between {} and other voters", name_nodes(&slow));
    turn.begin_fault(FaultClass::DegradedLinks, &[], description);
    let count_delayed = format!("{} counter", network.match_delayed());
    let table = network.add_rules(&[rule(&hosts_of(run, &slow), &hosts_of(run, &voters), &count_delayed)])?;
    set_delay(true)?;
    turn.hold_fault()?;
    set_delay(false)?;
    let packets = network.remove_rules(table)?;
    turn.end_fault(packets > 0)
}

/// Runs an operator's procedure. If the planned fault `is_disturbed`, one of `nemeses` begins at about the same time.
pub(super) fn disturb<T>(
    turn: &mut Turn,
    nemeses: &[Nemesis],
    procedure: impl FnOnce(&mut Cluster) -> Result<T>,
) -> Result<T> {
    if !std::mem::take(&mut turn.card.is_disturbed) {
        return procedure(turn.cluster);
    }
    let nemesis = *nemeses.choose(&mut turn.rng).about("no nemesis to choose from")?;
    let LinkFault { class, nodes, description, rules, .. } = plan_fault(nemesis, turn)?;
    let mut fault = turn.describe_fault(nemesis, class, &nodes, format!("meanwhile {description}"));
    let (network, hold, head_start) = (turn.network, turn.card.hold, turn.rng.random_range(0..500));
    let (result, disturbance) = thread::scope(|scope| {
        let disturbance = scope.spawn(|| {
            interrupt::sleep(Duration::from_millis(head_start))?;
            fault.began = now();
            let table = network.add_rules(&rules)?;
            interrupt::sleep(hold)?;
            fault.took_effect = network.remove_rules(table)? > 0;
            fault.healed = now();
            Ok(())
        });
        let result = procedure(turn.cluster).map(|value| (value, now()));
        (result, disturbance.join().unwrap_or_else(|_| Err(HarnessError::new("the second fault panicked"))))
    });
    turn.add_disturbance(fault);
    disturbance?;
    let (value, ended) = result?;
    turn.fault()?.healed = ended;
    Ok(value)
}

/// Rules that drop every packet between two sets of nodes.
pub(super) fn cut_nodes(run: &Run, these: &[NodeId], those: &[NodeId]) -> Vec<String> {
    both_ways(&hosts_of(run, these), &hosts_of(run, those), DROP)
}

fn plan_fault(nemesis: Nemesis, turn: &mut Turn) -> Result<LinkFault> {
    use FaultClass::*;
    let (run, leader, voters, members) = (turn.cluster.run, turn.leader, turn.voters(), turn.members());
    let learners = without(&members, &voters);
    let hosts = |nodes: &[NodeId]| hosts_of(run, nodes);
    let others = |node: NodeId| hosts(&without(&members, &[node]));
    let isolate = |nodes: &[NodeId], description: String| {
        LinkFault::new(MinorityCutOff, nodes, description, cut_nodes(run, nodes, &without(&members, nodes)))
    };
    let drop_peer_port = format!("tcp dport {} {DROP}", run.ports.peers);
    let client = run.clients.choose(&mut turn.rng).about("the run has no client")?;
    let nodes_in = |region: Region| -> Vec<NodeId> {
        let nodes = run.nodes.iter().filter(|node| node.host.region == region && members.contains(&node.id));
        nodes.map(|node| node.id).collect()
    };
    let nodes_and_clients = [hosts(&members), run.clients.iter().collect()].concat();

    Ok(match nemesis {
        Nemesis::PartitionHalves => {
            let half = [turn.pick_minority(), turn.pick(&learners, learners.len() / 2)].concat();
            isolate(&half, format!("{} cut from {}", name_nodes(&half), name_nodes(&without(&members, &half))))
        }
        Nemesis::PartitionLeader => isolate(&[leader], format!("leader {leader} is cut from all nodes")),
        Nemesis::PartitionFollower => {
            let follower = turn.pick_follower();
            isolate(&[follower], format!("follower {follower} is cut from all nodes"))
        }
        Nemesis::PartitionRing => {
            let mut ring = voters.clone();
            ring.shuffle(&mut turn.rng);
            let cuts = (0..ring.len()).flat_map(|at| cut_nodes(run, &[ring[at]], &[ring[(at + 2) % ring.len()]]));
            let description = format!("each voter reaches only its neighbours in the ring of {}", name_nodes(&ring));
            LinkFault::new(MinorityCutOff, &voters, description, cuts.collect())
        }
        Nemesis::PartitionBridge => {
            let bridge = turn.pick_follower();
            let sides = without(&voters, &[bridge]);
            let left = turn.pick(&sides, sides.len() / 2);
            let right = without(&sides, &left);
            let description =
                format!("only voter {bridge} reaches both {} and {}", name_nodes(&left), name_nodes(&right));
            LinkFault::new(MinorityCutOff, &sides, description, cut_nodes(run, &left, &right))
        }
        Nemesis::PartitionOneWay => {
            let node = if turn.rng.random() { leader } else { turn.pick_follower() };
            let (direction, rule) = match turn.rng.random() {
                true => ("to", rule(&others(node), &hosts(&[node]), DROP)),
                false => ("from", rule(&hosts(&[node]), &others(node), DROP)),
            };
            let description = format!("the nodes' packets {direction} node {node} are dropped; the leader is {leader}");
            LinkFault::new(MinorityCutOff, &[node], description, vec![rule])
        }
        Nemesis::PartitionRegions => {
            let (north, south): (Vec<&Host>, Vec<&Host>) =
                nodes_and_clients.iter().partition(|host| host.region == Region::North);
            LinkFault::new(RegionsApart, &learners, "the regions are cut apart".into(), both_ways(&north, &south, DROP))
                .with_clients(&run.clients.iter().collect::<Vec<_>>())
        }
        Nemesis::PartitionLeaderFar => {
            let description = format!("leader {leader} is cut from the far region");
            LinkFault::new(MinorityCutOff, &learners, description, cut_nodes(run, &[leader], &learners))
        }
        Nemesis::PartitionClient | Nemesis::PartitionNearRegion => {
            let near = nodes_in(client.region);
            let (class, nodes) = match nemesis {
                Nemesis::PartitionClient => (ClientCutOff, turn.pick(&near, 1)),
                _ => (NearRegionSilent, near),
            };
            let description = format!("{} is cut from {}", client.name, name_nodes(&nodes));
            LinkFault::new(class, &nodes, description, both_ways(&[client], &hosts(&nodes), DROP))
                .with_clients(&[client])
        }
        Nemesis::PortLeaderIn => {
            let rules = vec![rule(&others(leader), &hosts(&[leader]), &drop_peer_port)];
            LinkFault::new(CannotBeCalled, &[leader], format!("other nodes cannot call leader {leader}"), rules)
        }
        Nemesis::PortLeaderOut => {
            let rules = vec![rule(&hosts(&[leader]), &others(leader), &drop_peer_port)];
            LinkFault::new(CannotBeCalled, &[leader], format!("leader {leader} cannot call other nodes"), rules)
        }
        Nemesis::PortAll => {
            let rules = vec![rule(&hosts(&voters), &hosts(&voters), &drop_peer_port)];
            LinkFault::new(NoMajority, &members, "the peer port is closed between all voters".into(), rules)
        }
        Nemesis::PacketLong => {
            let nodes = if !learners.is_empty() && turn.rng.random() { learners } else { vec![turn.pick_follower()] };
            let action = format!("ip length > {SHORT_PACKET_BYTES_MAX} {DROP}");
            let rules = both_ways(&hosts(&nodes), &hosts(&without(&members, &nodes)), &action);
            let description = format!("long packets between {} and other nodes are dropped", name_nodes(&nodes));
            LinkFault::new(DegradedLinks, &nodes, description, rules)
        }
        Nemesis::PacketLoss => {
            let action = format!("numgen random mod 100 < {LOSS_PERCENT} {DROP}");
            let rules = vec![rule(&nodes_and_clients, &nodes_and_clients, &action)];
            LinkFault::new(DegradedLinks, &[], format!("{LOSS_PERCENT} % of all packets are lost"), rules)
        }
        Nemesis::PacketReset => {
            let ports = run.ports;
            let action = format!(
                "tcp dport {{ {}, {}, {}, {} }} numgen random mod 100 < {RESET_PERCENT} counter reject with tcp reset",
                ports.grpc, ports.peers, ports.transit, ports.kmip
            );
            let description = format!("{RESET_PERCENT} % of the packets to a node's ports reset their connection");
            LinkFault::new(DegradedLinks, &[], description, vec![rule(&nodes_and_clients, &hosts(&members), &action)])
        }
        _ => return Err(HarnessError::new(format!("{nemesis} is not made of nftables rules"))),
    })
}

fn hosts_of<'r>(run: &'r Run, nodes: &[NodeId]) -> Vec<&'r Host> {
    run.nodes.iter().filter(|node| nodes.contains(&node.id)).map(|node| &node.host).collect()
}

fn rule(from: &[&Host], to: &[&Host], action: &str) -> String {
    let set = |hosts: &[&Host]| hosts.iter().map(|host| host.ip.to_string()).collect::<Vec<_>>().join(", ");
    format!("ip saddr {{ {} }} ip daddr {{ {} }} {action}", set(from), set(to))
}

fn both_ways(these: &[&Host], those: &[&Host], action: &str) -> Vec<String> {
    vec![rule(these, those, action), rule(those, these, action)]
}
