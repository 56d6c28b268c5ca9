//! claviger-kms-plugin: lets kube-apiserver encrypt what it stores in etcd, under a key of the cluster (Kubernetes KMS v2).

mod plugin;
mod socket;

use clap::{CommandFactory, FromArgMatches, Parser};
use claviger_client::{Client, Config, Files};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::name::{BadName, KeyName};
use claviger_host::variables;
use plugin::Plugin;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::wrappers::UnixListenerStream;

/// The deadline of a call to the cluster. It is shorter than kube-apiserver's default timeout of 3 s, so that kube-apiserver receives our
/// error before it times out.
const DEADLINE: Duration = Duration::from_secs(2);
/// The connect timeout is short enough to leave time for other nodes if the first node does not answer.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// Claviger's KMS v2 plugin for Kubernetes 1.32 or newer. Run it next to each kube-apiserver.
#[derive(Parser)]
#[command(name = "claviger-kms-plugin", version = claviger_version::VERSION_AND_COMMIT)]
#[command(max_term_width = 110)]
struct Cli {
    /// The socket path from the EncryptionConfiguration. Only the user that runs the plugin can connect to it.
    #[arg(long, value_name = "FILE", default_value = "/run/claviger-kms/kms.sock")]
    socket: PathBuf,
    /// The key's name: tenants/TENANT/keys/KEY, or KEY for the tenant `default`. The plugin needs the `encrypt` and
    /// `decrypt` rights on this key.
    #[arg(long, env = "CLAVIGER_KEY", hide_env_values = true, value_parser = parse_key_name)]
    key: KeyName,
    /// An encryption context pair that binds ciphertexts to this Kubernetes cluster. Can be repeated. Stored secrets
    /// can be decrypted only with the same pairs.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_context_pair)]
    context: Vec<(String, String)>,
    /// The nodes' addresses, separated by commas. The program uses any node that responds.
    #[arg(long, env = "CLAVIGER_ADDR", hide_env_values = true, value_name = "HOST:PORT,...")]
    addr: String,
    /// The CA certificates that verify the nodes' certificates (PEM).
    #[arg(long, env = "CLAVIGER_CA", hide_env_values = true, value_name = "FILE")]
    tls_ca: PathBuf,
    /// The plugin's certificate (PEM).
    #[arg(long, env = "CLAVIGER_CERT", hide_env_values = true, value_name = "FILE")]
    tls_cert: PathBuf,
    /// The certificate's private key file (PEM, mode 0600).
    #[arg(long, env = "CLAVIGER_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    tls_key: PathBuf,
}

fn parse_key_name(text: &str) -> Result<KeyName, BadName> {
    if text.contains('/') { text.parse() } else { format!("tenants/default/keys/{text}").parse() }
}

fn parse_context_pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.into(), value.into())).ok_or("write NAME=VALUE")
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = Cli::from_arg_matches(&variables::ignore_empty(Cli::command()).get_matches())
        .unwrap_or_else(|usage| usage.exit());

    match serve_until_signal(cli).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log(error);
            ExitCode::FAILURE
        }
    }
}

async fn serve_until_signal(cli: Cli) -> Result<(), Box<dyn std::error::Error>> {
    EncryptionContext::new(&cli.context)?;
    let files = Files { ca: cli.tls_ca, cert: cli.tls_cert, key: cli.tls_key };
    let config = Config { deadline: DEADLINE, connect: CONNECT_TIMEOUT, ..Config::new(cli.addr.parse()?, files) };
    let client = Client::new(&config)?;

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Without a handler, SIGHUP would end the process. No reload is needed, because each new connection reads renewed certificates.
    let _hangup = signal(SignalKind::hangup())?;

    let listener =
        socket::bind_private_socket(&cli.socket).map_err(|error| format!("{}: {error}", cli.socket.display()))?;
    log(format_args!("serving {} on {}", cli.key, cli.socket.display()));

    let plugin = Plugin { client, key: cli.key.to_string(), context: cli.context };
    // Stopping at once is safe: no call changes anything, and kube-apiserver retries an interrupted call.
    tokio::select! {
        served = tonic::transport::Server::builder().serve_with_incoming(plugin.into_server(), UnixListenerStream::new(listener)) => served?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

fn log(line: impl std::fmt::Display) {
    // If standard error is closed, the line is lost.
    let _ = std::io::stderr().write_all(format!("claviger-kms-plugin: {line}\n").as_bytes());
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
