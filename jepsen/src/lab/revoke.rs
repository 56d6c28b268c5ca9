//! The hidden verb `jepsen revoke`. It prints as soon as one node has acknowledged a revocation, whereas `claviger` waits for all nodes.

use claviger_client::{Client, Config, Files};
use claviger_harness::narrator::print_line;
use claviger_harness::{ErrorContext, Result};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct RevokeArgs {
    kind: RevokedKind,
    /// The key's short name, or the identity that loses its roles.
    name: String,
    #[arg(long, env = "CLAVIGER_ADDR")]
    addr: String,
    #[arg(long, env = "CLAVIGER_CA")]
    ca: PathBuf,
    #[arg(long, env = "CLAVIGER_CERT")]
    cert: PathBuf,
    #[arg(long, env = "CLAVIGER_KEY_FILE")]
    key_file: PathBuf,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum RevokedKind {
    Key,
    Role,
}

pub fn run(args: RevokeArgs) -> Result<()> {
    let files = Files { ca: args.ca, cert: args.cert, key: args.key_file };
    let config = Config::new(args.addr.parse().context(&args.addr)?, files);

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = Client::new(&config)?;
        let revision = match args.kind {
            RevokedKind::Key => client.disable_key(&format!("tenants/default/keys/{}", args.name)).await?.revision,
            RevokedKind::Role => client.delete_role(&args.name).await?.revision,
        };

        print_line(format_args!("acknowledged at revision {revision}"));
        Ok(())
    })
}
