//! The command line as a whole: the options that every verb takes, and the list of verbs.

use crate::commands::custody::{custodian, snapshot_decrypt};
use crate::commands::{
    access, approval, audit, cert, console, credential, crypt, datakey, doctor, inspect, key, object, operator, plan,
    reencrypt, report, role, security_key, sign, tenant, version_and_completions, whoami,
};
use crate::global_args::GlobalArgs;
use crate::help;
use clap::{Parser, Subcommand};

/// The command line of Claviger, a key store that an organisation runs itself.
#[derive(Parser)]
#[command(name = "claviger", version = claviger_version::VERSION_AND_COMMIT)]
#[command(after_help = help::EXAMPLES, after_long_help = help::CONFIGURATION, max_term_width = 110)]
#[command(arg_required_else_help = true, propagate_version = true)]
pub struct Cli {
    /// What every verb takes.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// What can be done.
#[derive(Subcommand)]
pub enum Verb {
    /// Create, renew and inspect the certificates of nodes and callers.
    #[command(subcommand, arg_required_else_help = true, after_help = cert::EXAMPLES)]
    Cert(cert::CertVerb),
    /// Check the plan of a cluster, and write the files for its hosts and people.
    #[command(after_help = plan::EXAMPLES)]
    Plan(plan::PlanArgs),
    /// List what is unsafe in the cluster now, and how to fix it.
    #[command(after_help = doctor::EXAMPLES)]
    Doctor(doctor::DoctorArgs),
    /// Initialize, open, seal, back up and monitor a cluster; manage its nodes.
    #[command(subcommand, arg_required_else_help = true, after_help = operator::EXAMPLES)]
    Operator(operator::OperatorVerb),
    /// Create your private file, check your share, and offer it to open nodes.
    #[command(subcommand, arg_required_else_help = true, after_help = custodian::EXAMPLES)]
    Custodian(custodian::CustodianVerb),
    /// Create, list, rotate, disable, destroy, import and export keys.
    #[command(subcommand, arg_required_else_help = true, after_help = key::EXAMPLES)]
    Key(key::KeyVerb),
    /// Encrypt a file or standard input with a key of the cluster.
    #[command(after_help = crypt::ENCRYPT_EXAMPLES)]
    Encrypt(crypt::EncryptArgs),
    /// Decrypt a ciphertext that `encrypt` wrote.
    #[command(after_help = crypt::DECRYPT_EXAMPLES)]
    Decrypt(crypt::DecryptArgs),
    /// Re-encrypt ciphertexts with the newest key version, or with another key.
    #[command(name = "reencrypt", after_help = reencrypt::EXAMPLES)]
    ReEncrypt(reencrypt::ReEncryptArgs),
    /// Generate a data key, so that your program can encrypt data itself.
    #[command(name = "datakey", after_help = datakey::DATAKEY_EXAMPLES)]
    DataKey(datakey::DataKeyArgs),
    /// Sign a file, or compute its HMAC.
    #[command(after_help = sign::SIGN_EXAMPLES)]
    Sign(sign::SignDataArgs),
    /// Verify a signature or an HMAC.
    #[command(after_help = sign::VERIFY_EXAMPLES)]
    Verify(sign::VerifySignatureArgs),
    /// Compute the shared secret of a key encapsulation or an ECDH exchange.
    #[command(after_help = sign::DECAPSULATE_EXAMPLES)]
    Decapsulate(sign::DecapsulateArgs),
    /// List tenants, and set their key defaults and quotas.
    #[command(subcommand, after_help = tenant::EXAMPLES)]
    Tenant(tenant::TenantVerb),
    /// List, create and destroy the raw keys of KMIP clients.
    #[command(subcommand, after_help = object::EXAMPLES)]
    Object(object::ObjectVerb),
    /// Print random bytes.
    #[command(after_help = datakey::RANDOM_EXAMPLES)]
    Random(datakey::RandomArgs),
    /// Show which key a ciphertext needs, without asking a node.
    #[command(after_help = inspect::EXAMPLES)]
    Inspect(inspect::InspectArgs),
    /// Show, grant and revoke rights; deny certificates.
    #[command(subcommand, arg_required_else_help = true, after_help = role::EXAMPLES)]
    Role(role::RoleVerb),
    /// Keep the policy, keys and grants of each tenant in a file.
    #[command(subcommand, arg_required_else_help = true, after_help = access::EXAMPLES)]
    Access(access::AccessVerb),
    /// Let programs authenticate with an access key or a JWT.
    #[command(subcommand, arg_required_else_help = true, after_help = credential::EXAMPLES)]
    Credential(credential::CredentialVerb),
    /// Trust the JWTs of a Kubernetes cluster, a CI service or an OIDC provider.
    #[command(subcommand, arg_required_else_help = true, after_help = credential::issuer::EXAMPLES)]
    Issuer(credential::issuer::IssuerVerb),
    /// Approve dangerous calls, and choose which calls need approval.
    #[command(subcommand, arg_required_else_help = true, after_help = approval::EXAMPLES)]
    Approval(approval::ApprovalVerb),
    /// Register and require FIDO2 keys as a second factor for administrators.
    #[command(subcommand, arg_required_else_help = true, after_help = security_key::EXAMPLES)]
    SecurityKey(security_key::SecurityKeyVerb),
    /// Search and read the audit logs of the nodes, and verify them offline.
    #[command(subcommand, arg_required_else_help = true, after_help = audit::EXAMPLES)]
    Audit(audit::AuditVerb),
    /// Collect evidence for PCI DSS, ISO 27001, SOC 2, HIPAA and GDPR audits.
    #[command(after_help = report::EXAMPLES)]
    Report(report::ReportArgs),
    /// Show nodes, keys, rights and the audit log in your browser.
    #[command(after_help = console::EXAMPLES)]
    Console(console::ConsoleArgs),
    /// Decrypt data without a cluster, using a snapshot and custodians' shares.
    #[command(subcommand, arg_required_else_help = true, after_help = snapshot_decrypt::EXAMPLES)]
    Snapshot(snapshot_decrypt::SnapshotDecryptVerb),
    /// Show your identity, your roles and your rights.
    #[command(after_help = whoami::EXAMPLES)]
    Whoami,
    /// Print the version of this program.
    #[command(after_help = version_and_completions::VERSION_EXAMPLES)]
    Version,
    /// Print a completion script for a shell.
    #[command(after_help = version_and_completions::COMPLETIONS_EXAMPLES)]
    Completions(version_and_completions::CompletionsArgs),
}

impl Verb {
    /// True if the verb supports `--output csv`.
    pub fn supports_csv(&self) -> bool {
        matches!(self, Verb::Audit(audit::AuditVerb::Search(_)))
    }

    /// True if the verb refuses `--tenant`. The option would wrongly suggest that the verb affects only one tenant.
    pub fn covers_whole_cluster(&self) -> bool {
        match self {
            Verb::Operator(_)
            | Verb::Approval(_)
            | Verb::Report(_)
            | Verb::Issuer(_)
            | Verb::Plan(_)
            | Verb::Doctor(_) => true,
            Verb::Credential(verb) => matches!(verb, credential::CredentialVerb::Delete { .. }),
            Verb::SecurityKey(verb) => !matches!(verb, security_key::SecurityKeyVerb::Test),
            Verb::Role(verb) => {
                matches!(verb, role::RoleVerb::Deny(_) | role::RoleVerb::Allow(_) | role::RoleVerb::Denied)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod released {
    use super::Cli;
    use clap::CommandFactory;

    #[test]
    fn every_released_verb_and_option_is_there() {
        claviger_compat::command_line::keeps_verbs_and_options(Cli::command());
    }

    #[test]
    fn no_released_verb_asks_for_more_than_it_did() {
        claviger_compat::command_line::requires_nothing_new(Cli::command());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, CommandFactory};

    fn visit_commands(command: &Command, path: &str, visit: &mut impl FnMut(&Command, &str)) {
        let path = format!("{path} {}", command.get_name());
        visit(command, path.trim());
        command.get_subcommands().filter(|c| c.get_name() != "help").for_each(|c| visit_commands(c, &path, visit));
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// The lines under "Examples:". Continued lines are joined.
    fn example_lines(command: &Command) -> Vec<String> {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let shown = help.split_once("Examples:\n").map(|(_, lines)| lines).unwrap_or_default();
        assert!(shown.lines().all(|line| line.len() < 100), "{shown}: a line would be wrapped");
        shown.replace("\\\n", " ").lines().map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn the_help_of_every_verb_has_examples_that_parse() {
        let mut verbs = 0;
        visit_commands(&Cli::command(), "", &mut |command, path| {
            let lines = example_lines(command);
            assert!(lines.iter().any(|line| line.starts_with(path)), "`{path}` has no example of itself");
            for line in lines {
                for ours in line.split('|').filter(|part| part.trim().starts_with("claviger")) {
                    let words = ours.split(['<', '>', '#']).next().unwrap_or_default().split_whitespace();
                    let parsed = Cli::try_parse_from(words);
                    assert!(parsed.is_ok(), "{line}: {}", parsed.err().map(|e| e.to_string()).unwrap_or_default());
                }
            }
            verbs += 1;
        });
        assert!(verbs > 30, "{verbs} verbs were seen");
    }

    /// Every process of a host can read the arguments of the others, so no argument may be a secret.
    #[test]
    fn no_verb_takes_a_secret_as_an_argument() {
        const HARMLESS: &[&str] = &[
            "FILE",
            "DIR",
            "STEP",
            "MOUNT",
            "COMMAND",
            "PREFIX",
            "URI",
            "NAME",
            "TEXT",
            "N",
            "MS",
            "TIME",
            "RIGHT",
            "DAYS",
            "HOST:PORT,...",
            "FORM",
            "KIND",
            "DOMAIN",
            "IP",
            "KEY",
            "KEY=USES",
            "NAME=VALUE",
            "KEY_HASH",
            "LINEAGE",
            "DIGEST",
            "SHARE_FILE",
            "SHELL",
            "REVISION",
            "REQUEST",
            "OPERATION",
            "PUBLIC_KEY",
            "BOOL",
            "FORMAT",
            "FINGERPRINT",
            "VERSION_ID",
            "TENANT",
            "TENANT=RIGHTS",
            "ALGORITHM",
            "FIELD",
            "LEVEL",
            "HOURS",
            "NAMESPACE/RELEASE",
            "ID",
        ];
        visit_commands(&Cli::command(), "", &mut |command, path| {
            for argument in command.get_arguments().filter(|a| a.get_action().takes_values()) {
                let names = argument.get_value_names().unwrap_or_default();
                let known = !names.is_empty() && names.iter().all(|n| HARMLESS.contains(&n.as_str()));
                assert!(known, "`{path}`: {} takes {names:?}", argument.get_id());
                for word in ["secret", "password", "passphrase", "token", "pin", "seed"] {
                    let named =
                        argument.get_id().as_str().replace("wrapping", "").replace("token_file", "").contains(word);
                    assert!(!named, "`{path}`: {}", argument.get_id());
                }
            }
        });
    }

    #[test]
    fn refuses_missing_or_conflicting_arguments() {
        for line in [
            "claviger key update invoices",
            "claviger key update invoices --no-labels --label a=b",
            "claviger audit verify book-1",
            "claviger audit verify --key 00 --cert node.crt book-1",
            "claviger audit verify --key 00",
            "claviger role deny",
            "claviger role deny 00 --file app.crt",
            "claviger role set spiffe://example.org/claviger/service/app",
            "claviger operator init --threshold 2",
            "claviger operator init --abandon --threshold 2",
            "claviger operator unseal --share alice.share",
            "claviger custodian offer --stay --no-stay",
            "claviger encrypt --context novalue",
            "claviger encrypt --context =x",
            "claviger reencrypt --in-place",
            "claviger reencrypt --in-place a.clav -o b.clav",
            "claviger reencrypt --base64 --in-place a.clav",
            "claviger inspect",
            "claviger credential create URI --issuer prod",
            "claviger credential create URI --claim a=b",
            "claviger credential create URI --issuer prod --subject app -o app.key",
            "claviger issuer set prod --keys jwks.json",
            "claviger reencrypt --no-context --new-context a=b x.clav",
            "claviger cert issue --ca pki --out me --uri a --name b",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }

    /// Every `claviger ...` command in a text, up to the end of its line or of its quotes.
    fn commands_in_text(text: &str) -> impl Iterator<Item = &str> {
        let begins = |line: &'static str| text.match_indices(line).map(move |(at, _)| &text[at + 1..]);
        let all = begins("`claviger ").chain(begins("\nclaviger "));
        all.map(|rest| rest.split(['`', '\n', '|', '#', ';', '>', '(']).next().unwrap_or_default())
    }

    #[test]
    fn commands_in_documents_exist() {
        let (root, mut count) = (std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), 0);
        for folder in ["", "docs", "docs/protocols", "deploy", "deploy/runbooks", "deploy/three-hosts"] {
            let files = std::fs::read_dir(root.join(folder)).unwrap().map(|file| file.unwrap().path());
            let pages = files.filter(|file| file.extension().is_some_and(|end| end == "md"));
            // The reference is generated from the commands, and has placeholders.
            for file in pages.filter(|page| !page.ends_with("commands.md")) {
                for line in commands_in_text(&std::fs::read_to_string(&file).unwrap()) {
                    check_command_exists(line).unwrap_or_else(|word| panic!("{}: {line}: {word}", file.display()));
                    count += 1;
                }
            }
        }
        assert!(count > 100, "{count} commands are read");
    }

    /// Fails with the first word of the line that is neither one of our commands nor an option of it.
    fn check_command_exists(line: &str) -> Result<(), String> {
        let all = Cli::command();
        let mut command = &all;
        for word in line.split_whitespace().skip(1).map(|word| word.trim_end_matches([',', '.', ':', ')'])) {
            let long = word.strip_prefix("--").map(|long| long.split('=').next().unwrap_or_default());
            let has = |command: &clap::Command| command.get_arguments().any(|a| long.is_some() && a.get_long() == long);
            match command.find_subcommand(word) {
                Some(found) => command = found,
                None if long.is_some_and(|long| !long.is_empty()) && !has(command) && !has(&all) => {
                    return Err(word.into());
                }
                None if long.is_none() && command.has_subcommands() => return Err(word.into()),
                None => {}
            }
        }
        Ok(())
    }
}
