//! `clavigerd`: runs the subcommand given on the command line, and turns its result into an exit status.

mod allocator;

use clap::Parser;
use clavigerd::args::{DaemonCli, DaemonVerb};
use std::io::Write;

/// Exit status if a person must act before the node is started again.
const EXIT_NEEDS_OPERATOR: u8 = 3;

fn main() {
    allocator::configure();

    let result = match DaemonCli::parse().verb {
        DaemonVerb::Run { config, ticket } => clavigerd::run_node(&config, ticket.as_deref()),
        DaemonVerb::Check { config, hsm, pin_file } => clavigerd::check_config_and_report_settings(&config)
            .and_then(|text| print_to_stdout(&text))
            .and_then(|()| if hsm { clavigerd::test_hsm(&config, pin_file.as_deref()) } else { Ok(()) }),
        DaemonVerb::HsmKey { config, pin_file } => {
            clavigerd::generate_hsm_key(&config, pin_file.as_deref()).and_then(|text| print_to_stdout(&text))
        }
        DaemonVerb::Dev {
            data,
            listen,
            allow_remote,
            keys,
            short_periods,
            kmip,
            transit,
            google,
            token_transit,
            token_grpc,
            token_aws,
        } => {
            let tokens = clavigerd::TokenPorts { transit: token_transit, grpc: token_grpc, aws: token_aws };
            let protocols = clavigerd::Protocols {
                kmip,
                kmip_tls12: true,
                transit,
                transit_tls12: true,
                google,
                tokens,
                ..Default::default()
            };
            clavigerd::run_dev_node(
                &data,
                clavigerd::DevOptions { listen, allow_remote, keys, short_periods, protocols },
            )
        }
        DaemonVerb::Version => print_to_stdout(&format!("clavigerd {}\n", claviger_version::VERSION)),
    };
    let status = match result {
        Ok(()) => 0,
        Err(e) => {
            // If standard error is closed, the message is lost.
            let _ = writeln!(std::io::stderr(), "clavigerd: {e}");
            if clavigerd::needs_operator_before_restart(&*e) { EXIT_NEEDS_OPERATOR } else { 1 }
        }
    };
    exit_without_handlers(status);
}

/// Exits without running exit handlers. A thread may still be inside RocksDB or the HSM module, and their static destructors would
/// crash that thread. No data is lost, because the node has synced everything that it acknowledged.
#[allow(unsafe_code, reason = "the standard library cannot exit without running exit handlers")]
fn exit_without_handlers(status: u8) -> ! {
    // If standard output is closed, the text is lost.
    let _ = std::io::stdout().flush();

    // SAFETY: every status is valid.
    unsafe { libc::_exit(status.into()) }
}

fn print_to_stdout(text: &str) -> clavigerd::CommandResult {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}
