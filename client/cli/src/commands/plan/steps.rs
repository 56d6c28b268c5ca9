//! The commands that remain after the files are written, in order, and the administrator's scripts.

use super::cluster_plan::{ClusterPlan, PEERS_PORT, host_folder};
use super::host_files::render_script;
use super::node_settings::format_caller_ports;
use super::{INITIAL_PLAN, LAST_PLAN, PENDING_KEY_POLICY, RESTART_NEEDED};
use crate::display::shell_quote;
use claviger_core::name::{IdentityKind, Segment};
use std::path::Path;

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

/// `claviger` with the configuration of the first administrator.
fn administrator_command(plan: &ClusterPlan, out: &Path, arguments: &str) -> String {
    let config = format!("operator-{}/config.toml", plan.administrators.get_ref()[0].value);

    // Once the key has left this directory, the administrator's default configuration applies.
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
    let slots = match plan.has_slots() {
        true => "\nThe script also adds a slot for each node. After custodians approve these requests, run it again.",
        false => "",
    };
    [
        new_step(
            format!("Require approvals for destroying keys, and give every person in the plan their role.{slots}"),
            [script_command(out, "configure.sh")],
        ),
        new_step(
            "Install and start the backups and the daily check.",
            [format!("{} service-backup", script_command(out, "deploy.sh"))],
        ),
        new_step("Check that nothing is unsafe.", [administrator_command(plan, out, "doctor")]),
    ]
}

/// For a cluster that is not initialized.
pub fn list_first_steps(plan: &ClusterPlan, out: &Path) -> Vec<PlanStep> {
    let (public_files, shares) = (quote_path(out, "public-files"), quote_path(out, "shares"));
    let mut steps = vec![
        new_step(
            format!(
                "Give each person a copy of their directory, over a private channel. Custodians follow its STEPS.txt,\n\
                 and send you their public files. Put those files into {public_files}."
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

/// For a cluster that was initialized with the plan `initial`.
pub fn list_later_steps(plan: &ClusterPlan, initial: &ClusterPlan, out: &Path) -> Vec<PlanStep> {
    let mut steps = vec![new_step(
        "Give new people and programs a copy of their directory. If the hosts have changed, send the others\n\
         their new config.toml.",
        [],
    )];
    let mut updates = Vec::new();
    for (number, _) in plan.nodes().filter(|(number, _)| out.join(host_folder(*number)).exists()) {
        let is_installed = !out.join(host_folder(number)).join("tls/peer.key").exists();
        if initial.has_node(number) || is_installed {
            updates.push(number);
            continue;
        }

        let ticket = quote_path(out, &format!("host-{number}/join.ticket"));
        steps.push(new_step(
            format!(
                "Write a join ticket for node {number}, unless the node has already joined. After custodians approve\n\
                 the request, run the command again."
            ),
            [administrator_command(plan, out, &format!("operator join {number} --ticket {ticket}"))],
        ));
        let promote = administrator_command(plan, out, &format!("operator promote {number} --wait 120"));
        steps.push(new_step(
            format!(
                "Start node {number}. It joins within a few seconds. Then let it vote, and let custodians open it."
            ),
            [deploy_command(out, [number]), promote, format!("rm -f {ticket}")],
        ));
    }
    if !updates.is_empty() {
        steps.push(new_step(
            "Update the files of the other nodes. This does not restart a running node.",
            [deploy_command(out, updates)],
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
    steps.extend(list_final_steps(plan, out));
    steps.push(delete_keys_step(out));
    steps
}

fn list_restart_steps(plan: &ClusterPlan, out: &Path) -> Vec<PlanStep> {
    let opening = if plan.has_slots() { "Wait until it is open" } else { "Let custodians open it" };

    let mut steps = Vec::new();
    for (number, host) in
        plan.nodes().filter(|(number, _)| out.join(host_folder(*number)).join(RESTART_NEEDED).exists())
    {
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
            "Runbooks and messages leave out --config. To use their commands as they are, make these files your default.\n\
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
    let auditors =
        [plan.uris(IdentityKind::Operator, &plan.auditors), vec![plan.backup_identity().to_string()]].concat();
    let slots = if plan.has_slots() { plan.addresses().join(" ") } else { String::new() };
    let period = plan.max_rotation_period.as_ref().map(|period| crate::period::to_argument(period.get_ref().ms));
    let configure = [
        first,
        administrators,
        ("AUDITORS", auditors.join(" ")),
        ("SLOT_ADDRESSES", slots),
        ("PENDING_KEY_POLICY", PENDING_KEY_POLICY.into()),
        ("MAX_ROTATION_PERIOD", period.unwrap_or_default()),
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

    let variables = [
        ("TARGETS", format!("{nodes}service-backup={}", plan.backup.host.value)),
        ("ADDED", added.map(host_folder).collect::<Vec<_>>().join(" ")),
        ("RESTART_NEEDED", RESTART_NEEDED.into()),
    ];
    render_script(&variables, &[include_str!("scripts/deploy.sh")])
}
