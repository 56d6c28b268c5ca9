//! The commands that remain after the files are written, in order, and the administrator's scripts.

use super::cluster_plan::{ClusterPlan, PEERS_PORT, host_folder};
use super::host_files::render_script;
use super::node_settings::format_caller_ports;
use super::regions::PlannedNode;
use super::{INITIAL_PLAN, LAST_PLAN, PENDING_KEY_POLICY, RESTART_NEEDED};
use crate::display::shell_quote;
use claviger_core::name::{IdentityKind, Segment};
use std::path::Path;

const HOUR_MS: u64 = 3_600_000;

#[derive(serde::Serialize)]
pub struct PlanStep {
    text: String,
    commands: Vec<String>,
}

pub fn new_step(text: impl Into<String>, commands: impl IntoIterator<Item = String>) -> PlanStep {
    PlanStep { text: text.into(), commands: commands.into_iter().collect() }
}

pub fn format_steps(steps: &[PlanStep]) -> String {
    let format_step = |(number, step): (u32, &PlanStep)| {
        let commands: String = step.commands.iter().map(|command| format!("     {command}\n")).collect();
        format!("{number}. {}\n{commands}", step.text.replace('\n', "\n   "))
    };
    (1..).zip(steps).map(format_step).collect::<Vec<_>>().join("\n")
}

fn quote_path(out: &Path, name: &str) -> String {
    shell_quote(&out.join(name).to_string_lossy())
}

/// Formats a `claviger` command that uses the first administrator's configuration.
fn administrator_command(plan: &ClusterPlan, out: &Path, arguments: &str) -> String {
    let config = format!("operator-{}/config.toml", plan.administrators.get_ref()[0].value);

    // If the key was moved out of this directory, the command uses the administrator's default configuration.
    if !out.join(&config).with_file_name("tls.key").exists() {
        return format!("claviger {arguments}");
    }
    format!("claviger {arguments} --config {}", quote_path(out, &config))
}

pub fn script_command(out: &Path, script: &str) -> String {
    format!("sh {}", quote_path(out, script))
}

fn deploy_command(out: &Path, nodes: impl IntoIterator<Item = u32>) -> String {
    nodes
        .into_iter()
        .fold(script_command(out, "deploy.sh"), |command, number| format!("{command} {}", host_folder(number)))
}

pub fn delete_keys_step(out: &Path) -> PlanStep {
    let out = shell_quote(&out.to_string_lossy());
    let text = format!(
        "Keep your own key: mkdir -p ~/.config/claviger && cp -i {out}/operator-NAME/* ~/.config/claviger/\n\
         When all nodes run and all owners have their files, delete their private keys here.\n\
         Then lock {out} away: its CA keys can issue any certificate. Once a year, run its renew.sh."
    );
    new_step(text, [format!("rm -f {out}/host-*/tls/*.key {out}/*/tls.key")])
}

fn list_final_steps(plan: &ClusterPlan, out: &Path) -> [PlanStep; 3] {
    let slots = if plan.has_slots() {
        "\nThe script also adds a slot for each node. After custodians approve these requests, run it again."
    } else {
        ""
    };
    let rule = match plan.serve_cut_off_ms() {
        Some(1..) => {
            "\nThe script also turns on the rule serve_cut_off. After custodians approve that request, run it again."
        }
        _ => "",
    };
    let backups = Vec::from_iter(plan.backups().iter().map(|backup| backup.folder())).join(" ");

    [
        new_step(
            format!(
                "Require approvals for destroying keys, and give every person in the plan their role.{slots}{rule}"
            ),
            [script_command(out, "configure.sh")],
        ),
        new_step(
            "Install and start the backups, and the checks that tell you of problems.",
            [format!("{} {backups}", script_command(out, "deploy.sh"))],
        ),
        new_step("Check that nothing is unsafe.", [administrator_command(plan, out, "doctor")]),
    ]
}

fn describe_regional_configs(plan: &ClusterPlan) -> &'static str {
    if plan.has_regions() {
        "\nA program should use the config-REGION.toml of the region in which it runs."
    } else {
        ""
    }
}

/// Lists the steps for a cluster that is not initialized yet.
pub fn list_first_steps(plan: &ClusterPlan, out: &Path) -> Vec<PlanStep> {
    let public_files = quote_path(out, "public-files");
    let shares = quote_path(out, "shares");

    let mut steps = vec![
        new_step(
            format!(
                "Give each person a copy of their directory, over a private channel. Custodians follow its STEPS.txt,\n\
                 and send you their public files. Put those files into {public_files}.{}",
                describe_regional_configs(plan)
            ),
            [],
        ),
        new_step(
            format!(
                "Open port {PEERS_PORT} between the hosts, and port {} for callers. Then install and start the nodes.\n\
                 The script uses scp and ssh, and moves each node's private keys to its host.",
                format_caller_ports(plan)
            ),
            [deploy_command(out, plan.nodes().map(|(number, _)| number))],
        ),
        new_step("Initialize the cluster, and write down its lineage.", [script_command(out, "init.sh")]),
        new_step(
            format!("Give each custodian their file from {shares}. They open the cluster and prove their shares."),
            [],
        ),
    ];

    steps.extend(list_final_steps(plan, out));
    steps.push(delete_keys_step(out));
    steps
}

/// Lists the steps for a cluster that was initialized with the plan `initial`.
pub fn list_later_steps(plan: &ClusterPlan, initial: &ClusterPlan, out: &Path) -> Vec<PlanStep> {
    let hand_out = "Give new people and programs a copy of their directory. If the hosts have changed, send the others\n\
                    their new config.toml.";
    let mut steps = vec![new_step(format!("{hand_out}{}", describe_regional_configs(plan)), [])];

    let is_new = |node: &PlannedNode<'_>| {
        !initial.has_node(node.id()) && out.join(host_folder(node.id())).join("tls/peer.key").exists()
    };
    let present = plan.planned_nodes().into_iter().filter(|node| out.join(host_folder(node.id())).exists());
    let (new, updates): (Vec<_>, Vec<_>) = present.partition(is_new);

    if plan.has_regions() {
        steps.extend(list_steps_for_new_learners(plan, &new, out));
    } else {
        steps.extend(new.iter().flat_map(|node| list_steps_for_new_voter(plan, node, out)));
    }
    if !updates.is_empty() {
        steps.push(new_step(
            "Update the files of the other nodes. This does not restart a running node.",
            [deploy_command(out, updates.iter().map(PlannedNode::id))],
        ));
    }
    if plan.has_slots() && plan.open_by != initial.open_by {
        steps.push(new_step(
            "If a node has no slot yet, create its key as docs/plan.md describes under \"Nodes that open themselves\".\n\
             Then restart these nodes one at a time, and let custodians open each one.",
            [],
        ));
    }
    steps.extend(list_restart_steps(plan, out));
    if plan.has_regions() {
        let text =
            "Let the plan's voters vote, and no other node. Skip this while you keep the votes elsewhere on purpose.";
        let promote = format!("operator promote {} --only --wait 120", plan.format_voters());
        steps.push(new_step(text, [administrator_command(plan, out, &promote)]));
    }
    steps.extend(list_final_steps(plan, out));
    steps.push(delete_keys_step(out));
    steps
}

fn ticket_path(node: &PlannedNode<'_>, out: &Path) -> String {
    quote_path(out, &format!("{}/join.ticket", host_folder(node.id())))
}

fn join_command(plan: &ClusterPlan, node: &PlannedNode<'_>, out: &Path) -> String {
    let witness = if node.is_witness { " --witness" } else { "" };
    administrator_command(
        plan,
        out,
        &format!("operator join {} --ticket {}{witness}", node.id(), ticket_path(node, out)),
    )
}

fn list_steps_for_new_voter(plan: &ClusterPlan, node: &PlannedNode<'_>, out: &Path) -> [PlanStep; 2] {
    let number = node.id();
    let promote = administrator_command(plan, out, &format!("operator promote {number} --wait 120"));

    [
        new_step(
            format!(
                "Write a join ticket for node {number}, unless the node has already joined. After custodians approve\n\
                 the request, run the command again."
            ),
            [join_command(plan, node, out)],
        ),
        new_step(
            format!(
                "Start node {number}. It joins within a few seconds. Then let it vote, and let custodians open it."
            ),
            [deploy_command(out, [number]), promote, format!("rm -f {}", ticket_path(node, out))],
        ),
    ]
}

/// The new nodes join as learners. A later step moves all votes at once, so that no region temporarily has half of the votes.
fn list_steps_for_new_learners(plan: &ClusterPlan, nodes: &[PlannedNode<'_>], out: &Path) -> Vec<PlanStep> {
    if nodes.is_empty() {
        return Vec::new();
    }

    let tickets = Vec::from_iter(nodes.iter().map(|node| ticket_path(node, out))).join(" ");
    vec![
        new_step(
            "Write a join ticket for each new node. After custodians approve the requests, run the commands again.",
            nodes.iter().map(|node| join_command(plan, node, out)),
        ),
        new_step(
            "Start the new nodes. They join within a few seconds.",
            [deploy_command(out, nodes.iter().map(PlannedNode::id)), format!("rm -f {tickets}")],
        ),
        new_step(
            "Let custodians open the new nodes, and check that they are open. A witness never opens.",
            [administrator_command(plan, out, "operator status --wait 120")],
        ),
    ]
}

fn list_restart_steps(plan: &ClusterPlan, out: &Path) -> Vec<PlanStep> {
    let mut steps = Vec::new();
    for node in
        plan.planned_nodes().iter().filter(|node| out.join(host_folder(node.id())).join(RESTART_NEEDED).exists())
    {
        let number = node.id();
        let host = &node.host.value;
        let opening = match (node.is_witness, plan.has_slots()) {
            (true, _) => "A witness never opens, so only wait until it answers",
            (false, true) => "Wait until it is open",
            (false, false) => "Let custodians open it",
        };

        let text =
            format!("Restart node {number}, because its address or settings have changed. {opening} before you go on.");
        let restart = format!("ssh -t {host} sudo systemctl restart clavigerd");
        steps.push(new_step(text, [restart, administrator_command(plan, out, "operator status --wait 120")]));
    }
    steps
}

pub fn list_custodian_steps(plan: &ClusterPlan, name: &Segment) -> Vec<PlanStep> {
    let options = format!("--private-file {name}.custodian --config config.toml");

    vec![
        new_step(
            "Use your own computer: on a shared host, root could collect every share. Install the program `claviger`, as\n\
             docs/platforms.md says. Copy this directory into your home folder, and open a terminal there.\n\
             On Windows, use PowerShell, and skip this command. On Linux and macOS, make your key private:",
            ["chmod 600 tls.key".into()],
        ),
        new_step(
            format!(
                "Create your private file. Never give that file away.\n\
                 Send only {name}.custodian.pub to the administrator."
            ),
            [format!("claviger custodian keygen --name {} --out .", plan.identity(IdentityKind::Custodian, name))],
        ),
        new_step(
            format!(
                "The administrator sends you {name}.share. Put it here, and offer it. The cluster opens when {} custodians\n\
                 have done this. You use the same command whenever a restarted node needs custodians.",
                plan.threshold()
            ),
            [format!("claviger custodian offer {name}.share {options}")],
        ),
        new_step(
            "When the cluster is open, prove that your share works. Repeat this every year.",
            [format!("claviger custodian rehearse {name}.share {options}")],
        ),
        new_step(
            format!(
                "Keep a copy of {name}.share and of {name}.custodian, in two different places. Neither can be recreated."
            ),
            [],
        ),
        new_step(
            "When the administrator reads you a request number, review the waiting requests, and approve that one.",
            [format!("claviger approval sign --all {options}")],
        ),
        new_step(
            "Runbooks and messages leave out --config and your two files. To use their commands as they are, make\n\
             these files your default. If you move your two files, correct their paths in config.toml.\n\
             Repeat this whenever you get new files. The first line is for Linux and macOS, and the second for Windows.",
            [
                "mkdir -p ~/.config/claviger && cp -i config.toml ca.crt tls.crt tls.key ~/.config/claviger/".into(),
                "Copy-Item config.toml, ca.crt, tls.crt, tls.key (mkdir -Force ~/.config/claviger).FullName -Confirm"
                    .into(),
            ],
        ),
    ]
}

pub fn render_scripts(plan: &ClusterPlan, initial: &ClusterPlan) -> [(&'static str, String); 4] {
    let common = include_str!("scripts/administrator.sh");
    let first = ("FIRST_ADMINISTRATOR", plan.administrators.get_ref()[0].value.to_string());
    let administrators = ("ADMINISTRATORS", plan.uris(IdentityKind::Operator, plan.administrators.get_ref()).join(" "));

    let few_spares = if plan.has_few_spares() { " --few-spares" } else { "" };
    let init = [
        first.clone(),
        administrators.clone(),
        ("CUSTODIANS", plan.uris(IdentityKind::Custodian, plan.custodians.get_ref()).join(" ")),
        ("OPTIONS", format!("--threshold {}{few_spares}", plan.threshold())),
        ("LAST_PLAN", LAST_PLAN.into()),
        ("INITIAL_PLAN", INITIAL_PLAN.into()),
    ];

    let auditors = [plan.uris(IdentityKind::Operator, &plan.auditors), plan.backup_uris()].concat();
    let with_slots = plan.planned_nodes().into_iter().filter(|node| plan.has_slots() && !node.is_witness);
    let slots = Vec::from_iter(with_slots.map(|node| node.address())).join(" ");
    let cut_off = plan
        .serve_cut_off_ms()
        .map(|ms| if ms % HOUR_MS == 0 { (ms / HOUR_MS).to_string() } else { format!("{}s", ms / 1_000) });
    let period = plan.max_rotation_period.as_ref().map(|period| crate::period::to_argument(period.get_ref().ms));
    let configure = [
        first,
        administrators,
        ("AUDITORS", auditors.join(" ")),
        ("SLOT_ADDRESSES", slots),
        ("PENDING_KEY_POLICY", PENDING_KEY_POLICY.into()),
        ("MAX_ROTATION_PERIOD", period.unwrap_or_default()),
        ("ONLY_VOTERS", if plan.has_learners() { plan.format_voters() } else { String::new() }),
        ("SERVE_CUT_OFF", cut_off.unwrap_or_default()),
    ];

    [
        ("init.sh", render_script(&init, &[common, include_str!("scripts/init.sh")])),
        ("configure.sh", render_script(&configure, &[common, include_str!("scripts/configure.sh")])),
        ("renew.sh", render_script(&[("LAST_PLAN", LAST_PLAN.into())], &[include_str!("scripts/renew.sh")])),
        ("deploy.sh", render_deploy_script(plan, initial)),
    ]
}

fn render_deploy_script(plan: &ClusterPlan, initial: &ClusterPlan) -> String {
    let nodes: String = plan.nodes().map(|(number, host)| format!("{}={host} ", host_folder(number))).collect();
    let added = plan.nodes().map(|(number, _)| number).filter(|number| !initial.has_node(*number));

    let backups = Vec::from_iter(
        plan.backups().iter().map(|backup| format!("{}={}", backup.folder(), backup.settings.host.value)),
    );

    let variables = [
        ("TARGETS", format!("{nodes}{}", backups.join(" "))),
        ("ADDED", added.map(host_folder).collect::<Vec<_>>().join(" ")),
        ("RESTART_NEEDED", RESTART_NEEDED.into()),
    ];
    render_script(&variables, &[include_str!("scripts/deploy.sh")])
}
