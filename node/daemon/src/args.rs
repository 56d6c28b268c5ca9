//! The command line of `clavigerd`.

use clap::{Parser, Subcommand};
use std::{net::SocketAddr, path::PathBuf};

/// A node of Claviger, a key store that an organisation runs itself.
#[derive(Parser)]
#[command(name = "clavigerd", version = claviger_version::VERSION_AND_COMMIT)]
#[command(max_term_width = 110, arg_required_else_help = true)]
pub struct DaemonCli {
    #[command(subcommand)]
    pub verb: DaemonVerb,
}

#[derive(Subcommand)]
pub enum DaemonVerb {
    /// Run a node. SIGTERM and SIGINT stop it; SIGHUP makes it read its certificates again. Exit status 3 means that a
    /// person must act before the node is started again: its log says what to do.
    Run {
        /// The configuration: see deploy/clavigerd.example.toml.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// A join ticket from `claviger operator join`, with which a new node joins the cluster. A node that has joined
        /// does not need it any more.
        #[arg(long = "join", value_name = "FILE")]
        ticket: Option<PathBuf>,
    },
    /// Check a configuration and all files that it names, and print the settings that it results in. Prints no secret.
    Check {
        /// The configuration.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Create the key for this node's HSM slot inside the token that `[hsm]` names. It never leaves the token.
    /// `claviger operator slot add` then lets the HSM open the node. If `[hsm]` names a program, this only tests
    /// that it prints a key.
    HsmKey {
        /// The configuration.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The file with the PIN, instead of the one in `[hsm]`: a systemd credential exists only while the node runs.
        /// `-` reads standard input.
        #[arg(long, value_name = "FILE")]
        pin_file: Option<PathBuf>,
    },
    /// Run one node that opens itself, to try the API. Do not store anything valuable in it.
    Dev {
        /// The node's folder, created if it is missing. It must not hold other files.
        #[arg(long, value_name = "DIR", default_value = "claviger-dev")]
        data: PathBuf,
        /// The address on which it listens for callers.
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7001")]
        listen: SocketAddr,
        /// Accept rotation periods and waits for destruction from one second on, to try them.
        #[arg(long)]
        short_periods: bool,
        /// Also serve KMIP, on this address, such as 127.0.0.1:5696.
        #[arg(long, value_name = "ADDR")]
        kmip: Option<SocketAddr>,
        /// Also serve Vault's Transit API, on this address, such as 127.0.0.1:8200.
        #[arg(long, value_name = "ADDR")]
        transit: Option<SocketAddr>,
        /// Also serve the API of Google Cloud KMS, on the addresses for gRPC.
        #[arg(long)]
        google: bool,
        /// Also serve Vault's Transit API to callers with tokens, on this address, such as 127.0.0.1:8443.
        #[arg(long, value_name = "ADDR")]
        token_transit: Option<SocketAddr>,
        /// Also serve gRPC to callers with tokens, on this address, such as 127.0.0.1:7004.
        #[arg(long, value_name = "ADDR")]
        token_grpc: Option<SocketAddr>,
        /// Also serve the API of AWS KMS, on this address, such as 127.0.0.1:8444.
        #[arg(long, value_name = "ADDR")]
        token_aws: Option<SocketAddr>,
    },
    /// Print the version.
    Version,
}

#[cfg(test)]
mod released {
    use super::DaemonCli;
    use clap::CommandFactory;

    #[test]
    fn every_released_verb_and_option_is_there() {
        claviger_compat::command_line::keeps_verbs_and_options(DaemonCli::command());
    }

    #[test]
    fn no_released_verb_asks_for_more_than_it_did() {
        claviger_compat::command_line::requires_nothing_new(DaemonCli::command());
    }
}
