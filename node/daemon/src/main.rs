//! The command line of `clavigerd`.

use clap::{Parser, Subcommand};
use std::{io::Write, net::SocketAddr, path::PathBuf, process::ExitCode};

/// Wipes freed memory: secrets pass through buffers of libraries that do not wipe them.
#[global_allocator]
static ALLOCATOR: zeroizing_alloc::ZeroAlloc<mimalloc::MiMalloc> = zeroizing_alloc::ZeroAlloc(mimalloc::MiMalloc);

/// A node of Claviger, a key store that an organisation runs itself.
#[derive(Parser)]
#[command(name = "clavigerd", version, max_term_width = 110, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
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
    /// `claviger operator slot add` then lets the HSM open the node.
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
        /// Also serve the API of Google Cloud KMS, on the address for callers.
        #[arg(long)]
        google: bool,
    },
    /// Print the version.
    Version,
}

/// Exit status if a person must act before the node is started again.
const FOR_PEOPLE: u8 = 3;

fn main() -> ExitCode {
    let done = match Cli::parse().verb {
        Verb::Run { config, ticket } => clavigerd::run(&config, ticket.as_deref()),
        Verb::Check { config } => clavigerd::check(&config).and_then(|text| say(&text)),
        Verb::HsmKey { config, pin_file } => {
            clavigerd::make_hsm_key(&config, pin_file.as_deref()).and_then(|text| say(&text))
        }
        Verb::Dev { data, listen, short_periods, kmip, transit, google } => clavigerd::develop(
            &data,
            listen,
            short_periods,
            clavigerd::Protocols { kmip, kmip_tls12: false, transit, google },
        ),
        Verb::Version => say(&format!("clavigerd {}\n", env!("CARGO_PKG_VERSION"))),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            // If standard error is closed, the message is lost.
            let _ = writeln!(std::io::stderr(), "clavigerd: {e}");
            if clavigerd::is_for_people(&*e) { ExitCode::from(FOR_PEOPLE) } else { ExitCode::FAILURE }
        }
    }
}

fn say(text: &str) -> clavigerd::Done {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}
