//! The first page of the help. It groups the commands by who uses them, which clap cannot do by itself.

#[cfg(test)]
mod tests;

use clap::Command;

/// The headings of the help page, each with its commands. `deploy/package/man.py` relies on the first word of a heading to find the
/// commands.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Commands for developers",
        &["encrypt", "decrypt", "reencrypt", "sign", "verify", "datakey", "decapsulate", "random", "inspect"],
    ),
    (
        "Commands for administrators",
        &["key", "role", "access", "credential", "issuer", "tenant", "object", "security-key"],
    ),
    ("Commands for operators", &["plan", "doctor", "operator", "cert", "console"]),
    ("Commands for custodians", &["custodian", "approval", "snapshot"]),
    ("Commands for auditors", &["audit", "report"]),
    ("Commands for everyone", &["whoami", "version", "completions"]),
];

/// The end of `claviger -h`.
pub const EXAMPLES: &str = "\
Run `claviger COMMAND --help` to learn about a command, and `claviger --help` to learn about the configuration.

Examples:
  claviger operator status
  claviger key create invoices
  claviger encrypt --key invoices letter.txt -o letter.clav
  claviger decrypt --key invoices letter.clav";

/// The end of `claviger --help`.
pub const CONFIGURATION: &str = "\
Your certificate identifies you; there are no passwords. claviger takes each setting from its option, then from its \
environment variable, then from the configuration file. Paths in the file are relative to the file. For example:

    addr = \"node1:7001,node2:7001,node3:7001\"
    ca = \"ca.crt\"
    cert = \"me.crt\"
    key_file = \"me.key\"
    tenant = \"default\"     # `invoices` means tenants/default/keys/invoices
    key = \"invoices\"       # for encrypt, decrypt, reencrypt and datakey
    output = \"table\"
    deadline_ms = 10000

A program can use a token instead of a certificate. Name the token's file with --token-file, CLAVIGER_TOKEN_FILE or \
`token_file`, and put the nodes' token ports in `addr`.

JSON output (--output json) has a stable format. Fields have the names of the .proto files. Bytes are lowercase \
hexadecimal, but data keys and random bytes are Base64. Times are RFC 3339 in UTC. Enums are short words such as \
`open`, `enabled` and `key_user`. An error is one line of JSON with a `reason`: the last line of standard error.

Exit codes:
  0  success
  1  failure; the error says what to do next
  2  a node is sealed or not initialized; the error names the nodes
  3  `operator status` only: no node can answer
  4  `doctor` found something unsafe, `audit unusual` unusual use, or `access diff` a difference

Examples:
  claviger operator status
  claviger key create invoices
  claviger encrypt --key invoices letter.txt -o letter.clav
  claviger decrypt --key invoices letter.clav";

/// Replaces clap's single list of commands with one list for each group.
pub fn group_commands(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();

    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        template += &format!("{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:<14}{literal:#}{summary}\n", command.get_name());
        }
        template.push('\n');
    }

    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}
