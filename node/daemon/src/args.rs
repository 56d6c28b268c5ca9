//! The command line of `clavigerd`.

use clap::{Parser, Subcommand};
use std::{net::SocketAddr, path::PathBuf};

/// The server of Claviger, a self-hosted key management service. Each process is one node.
#[derive(Parser)]
#[command(name = "clavigerd", version = claviger_version::VERSION_AND_COMMIT)]
#[command(max_term_width = 110, arg_required_else_help = true)]
pub struct DaemonCli {
    #[command(subcommand)]
    pub verb: DaemonVerb,
}

#[derive(Subcommand)]
pub enum DaemonVerb {
    /// Run a node.
    ///
    /// SIGTERM drains and stops the node, and SIGINT stops it at once. SIGHUP reloads its certificates. If the node exits 3, do not restart it
    /// automatically. Its log says what you must do first.
    Run {
        /// The configuration file. deploy/clavigerd.example.toml describes all settings.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Join the cluster with this ticket from `claviger operator join`. After the node has joined, it no longer
        /// needs the ticket.
        #[arg(long = "join", value_name = "FILE")]
        ticket: Option<PathBuf>,
    },
    /// Check a configuration and the files that it refers to, and print the effective settings without secrets.
    Check {
        /// The configuration file.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Also log in to the HSM, and try each mechanism that a node can use. The test generates keys, and deletes them again. It
        /// does not log in if the token says that one more wrong PIN would lock it.
        #[arg(long)]
        hsm: bool,
        /// Read the PIN from this file instead of the file set under `[hsm]`. Use `-` for standard input.
        #[arg(long, value_name = "FILE", requires = "hsm")]
        pin_file: Option<PathBuf>,
    },
    /// Create the key for this node's slot inside its HSM.
    ///
    /// The command creates the key in the token that is set under `[hsm]`. The key never leaves the token. Then run
    /// `claviger operator slot add` to let the HSM open the node. If `[hsm]` sets a program instead, the command only
    /// checks that the program prints a key.
    HsmKey {
        /// The configuration file.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Read the PIN from this file instead of the file set under `[hsm]`. Use this if the PIN is a systemd
        /// credential, which exists only while the node runs. Use `-` for standard input.
        #[arg(long, value_name = "FILE")]
        pin_file: Option<PathBuf>,
    },
    /// Run a single development node that opens itself. Do not store anything valuable in it.
    Dev {
        /// The node's directory. It is created if needed, and must not contain other files.
        #[arg(long, value_name = "DIR", default_value = "claviger-dev")]
        data: PathBuf,
        /// The address to listen on for callers. With --allow-remote, the default is 0.0.0.0:7001.
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7001")]
        #[arg(default_value_if("allow_remote", "true", "0.0.0.0:7001"))]
        listen: SocketAddr,
        /// Allow addresses other than loopback, for example in a container. Callers still need a certificate or a token.
        #[arg(long)]
        allow_remote: bool,
        /// Create this key in the tenant `default`, unless it exists. The default algorithm is aes_256_gcm. Can be repeated.
        #[arg(long = "key", value_name = "NAME[=ALGORITHM]")]
        keys: Vec<crate::DevKey>,
        /// Allow rotation intervals and destruction waiting periods as short as one second, for testing.
        #[arg(long)]
        short_periods: bool,
        /// Also serve KMIP on this address, such as 127.0.0.1:5696. This port also accepts TLS 1.2.
        #[arg(long, value_name = "ADDR")]
        kmip: Option<SocketAddr>,
        /// Also serve Vault's Transit API on this address, such as 127.0.0.1:8200. Both Transit ports also accept TLS 1.2.
        #[arg(long, value_name = "ADDR")]
        transit: Option<SocketAddr>,
        /// Also serve the Google Cloud KMS API on the gRPC addresses.
        #[arg(long)]
        google: bool,
        /// Serve Vault's Transit API for callers with tokens on this address, such as 127.0.0.1:8443.
        #[arg(long, value_name = "ADDR")]
        token_transit: Option<SocketAddr>,
        /// Serve gRPC for callers with tokens on this address, such as 127.0.0.1:7004.
        #[arg(long, value_name = "ADDR")]
        token_grpc: Option<SocketAddr>,
        /// Also serve the AWS KMS API on this address, such as 127.0.0.1:8444.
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
