//! `clavigerd`: runs the verb of the command line, and turns its result into an exit status.

use clap::Parser;
use clavigerd::args::{Cli, Verb};
use std::{io::Write, process::ExitCode};

/// Wipes freed memory: secrets pass through buffers of libraries that do not wipe them.
#[global_allocator]
static ALLOCATOR: zeroizing_alloc::ZeroAlloc<mimalloc::MiMalloc> = zeroizing_alloc::ZeroAlloc(mimalloc::MiMalloc);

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
        Verb::Version => say(&format!("clavigerd {}\n", claviger_version::VERSION)),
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
