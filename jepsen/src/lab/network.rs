//! Network namespaces on one bridge, and the nftables rules that break the links between them.
//!
//! The bridge has a namespace of its own, and no host has a route to anywhere else. Neighbour entries are fixed, so a dropped
//! packet vanishes without an error, as behind a router. A slow link is a neighbour entry that points to the delaying router.

use super::delay::DelayLine;
use super::run_tool;
use crate::power::prerequisites::search_path;
use crate::run_folder::{Host, Region, Run, command_in_namespace};
use claviger_harness::{ErrorContext, Result};
use serde_json::Value;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

const ROUTER_NUMBER: u8 = 250;

/// Kills the processes in the namespaces whose names begin with `$1-`. Only the run starts processes there.
const KILL_PROCESSES: &str = r#"
for _ in 1 2 3 4 5 6 7 8 9 10; do
  pids=$(for file in /run/netns/"$1"-*; do [ -e "$file" ] && ip netns pids "${file##*/}"; done)
  [ -n "$pids" ] || break
  kill -9 $pids
  sleep 0.1
done
"#;
const DELETE_NAMESPACES: &str = r#"for file in /run/netns/"$1"-*; do ip netns delete "${file##*/}"; done"#;

/// Describes a host. `number` is the last byte of its addresses.
pub fn describe_host(prefix: &str, name: &str, number: u8, region: Region, temp: &Path) -> Host {
    Host {
        name: name.into(),
        namespace: format!("{prefix}-{name}"),
        ip: Ipv4Addr::new(10, 77, 0, number),
        region,
        temp: temp.into(),
    }
}

/// Kills every process on the hosts of a run.
pub fn kill_processes(prefix: &str) {
    // The guardian tries again when the run ends.
    run_tool(Command::new("sh").args(["-c", KILL_PROCESSES, "sh", prefix]), "").ok();
}

/// The network of one run. When it is dropped, or this process dies, a guardian kills the hosts' processes and deletes the
/// namespaces.
pub struct LabNetwork {
    switch: String,
    router: Host,
    /// Not the router's: a delayed packet crosses the bridge twice, and must meet the rules once.
    filtered_ports: Vec<String>,
    tables: AtomicU64,
    delay_line: Option<DelayLine>,
    guardian: Child,
}

/// The rules of one fault, while they are in force.
pub struct RuleTable(String);

impl LabNetwork {
    /// Creates the hosts of `run`. The names of all namespaces begin with `prefix`.
    pub fn create(prefix: &str, run: &Run, needs_delay: bool) -> Result<LabNetwork> {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("read -r _\n{KILL_PROCESSES}{DELETE_NAMESPACES}"), "guardian", prefix]);
        // In a group of its own, the guardian survives Ctrl-C.
        shell.env("PATH", search_path()).process_group(0);
        let guardian = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("sh")?;
        let router = describe_host(prefix, "router", ROUTER_NUMBER, Region::North, &run.observer.temp);
        let switch = format!("{prefix}-switch");
        let regional: Vec<&Host> = run.nodes.iter().map(|node| &node.host).chain(&run.clients).collect();
        let filtered_ports = regional.iter().map(|host| bridge_port_name(host)).collect();
        let mut network =
            LabNetwork { switch, router, filtered_ports, tables: AtomicU64::new(0), delay_line: None, guardian };

        network.connect_hosts(&[&regional[..], &[&run.observer, &network.router]].concat())?;
        for node in &run.nodes {
            forward_metrics(&node.host, &run.observer, run.ports.metrics)?;
        }
        if needs_delay {
            network.delay_line = DelayLine::start(&network.router)?;
        }
        for host in &regional {
            let far: Vec<&Host> = regional.iter().copied().filter(|other| other.region != host.region).collect();
            network.set_delay(host, &far, true)?;
        }
        Ok(network)
    }

    fn connect_hosts(&self, hosts: &[&Host]) -> Result<()> {
        let namespaces = hosts.iter().map(|host| &host.namespace).chain([&self.switch]);
        let script: String = namespaces.map(|name| format!("netns add {name}\n")).collect();
        run_tool(Command::new("ip").args(["-batch", "-"]), &script)?;

        let mut script = String::from("link add name switch type bridge\nlink set switch up\n");
        for host in hosts {
            let (port, namespace, mac) = (bridge_port_name(host), &host.namespace, mac_address(host));
            script += &format!("link add {port} type veth peer name eth0 netns {namespace} address {mac}\n");
            script += &format!("link set {port} master switch up\n");
        }
        run_ip(&self.switch, &script)?;

        for host in hosts {
            let mut script = format!("link set lo up\naddress add {}/24 dev eth0\nlink set eth0 up\n", host.ip);
            script.extend(
                hosts.iter().filter(|other| other.ip != host.ip).map(|other| neighbour_entry_command(other, other)),
            );
            run_ip(&host.namespace, &script)?;
        }
        Ok(())
    }

    /// Sends the packets of `from` to each of `to` through the delaying router, or directly again. Connections survive.
    pub fn set_delay(&self, from: &Host, to: &[&Host], delayed: bool) -> Result<()> {
        let lines = to.iter().map(|host| neighbour_entry_command(host, if delayed { &self.router } else { host }));
        run_ip(&from.namespace, &lines.collect::<String>())
    }

    /// An nftables expression that matches the packets on their way to the delaying router.
    pub fn delayed_packets_expression(&self) -> String {
        format!("ether daddr {}", mac_address(&self.router))
    }

    /// Puts nftables rules in force, all at once. Each must have a `counter`.
    pub fn add_rules(&self, rules: &[String]) -> Result<RuleTable> {
        let name = format!("fault{}", self.tables.fetch_add(1, Ordering::Relaxed));
        // On the hosts' ports of the bridge, because more kernels can send resets there than in the bridge itself.
        let hook = format!("type filter hook ingress devices = {{ {} }} priority 0;", self.filtered_ports.join(", "));
        let script = format!("table netdev {name} {{\nchain rules {{\n{hook}\n{}\n}}\n}}\n", rules.join("\n"));
        run_tool(command_in_namespace(&self.switch, "nft").args(["--file", "-"]), &script)?;
        Ok(RuleTable(name))
    }

    /// Removes the rules, and returns how many packets they matched.
    pub fn remove_rules(&self, RuleTable(name): RuleTable) -> Result<u64> {
        let listing =
            run_tool(command_in_namespace(&self.switch, "nft").args(["--json", "list", "table", "netdev", &name]), "")?;
        run_tool(command_in_namespace(&self.switch, "nft").args(["delete", "table", "netdev", &name]), "")?;
        let listing: Value = serde_json::from_str(&listing).context("the listing of nft")?;
        let rules = listing["nftables"].as_array().into_iter().flatten();
        let expressions = rules.filter_map(|entry| entry["rule"]["expr"].as_array()).flatten();
        Ok(expressions.filter_map(|expression| expression["counter"]["packets"].as_u64()).sum())
    }
}

impl Drop for LabNetwork {
    fn drop(&mut self) {
        self.delay_line = None;
        drop(self.guardian.stdin.take());
        self.guardian.wait().ok();
    }
}

/// A node serves its metrics on loopback only, for an agent on its host. These rules stand in for the agent, so that one
/// Prometheus on the observer's host can scrape all nodes.
fn forward_metrics(node: &Host, observer: &Host, port: u16) -> Result<()> {
    let (node_ip, observer_ip) = (node.ip, observer.ip);
    let rules = format!(
        "table ip metrics {{
            chain requests {{
                type filter hook prerouting priority 0
                ip saddr {observer_ip} tcp dport {port} ip daddr set 127.0.0.1
            }}
            chain answers {{
                type filter hook postrouting priority 0
                ip daddr {observer_ip} tcp sport {port} ip saddr set {node_ip}
            }}
        }}\n"
    );
    let script = "echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet && nft --file -";
    run_tool(node.command("sh").args(["-c", script]), &rules).map(drop)
}

/// Runs lines of `ip` in a namespace.
pub(super) fn run_ip(namespace: &str, script: &str) -> Result<()> {
    run_tool(command_in_namespace(namespace, "ip").args(["-batch", "-"]), script).map(drop)
}

fn bridge_port_name(host: &Host) -> String {
    format!("port{}", host.ip.octets()[3])
}

fn mac_address(host: &Host) -> String {
    format!("02:00:00:00:00:{:02x}", host.ip.octets()[3])
}

fn neighbour_entry_command(destination: &Host, next_hop: &Host) -> String {
    format!("neighbour replace {} lladdr {} dev eth0 nud permanent\n", destination.ip, mac_address(next_hop))
}
