//! `claviger datakey` and `claviger random`: return data keys and random bytes, for encryption outside the cluster.

use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::pairs::parse_name_value_pair;
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::v1;
use data_encoding::BASE64;
use serde_json::json;

pub const DATAKEY_EXAMPLES: &str = "\
Generates a random data key, and prints a plaintext copy and an encrypted copy in Base64. Encrypt your data with the \
plaintext copy, and store the encrypted copy next to the data. To get the data key back, pass the encrypted copy to \
`claviger decrypt`. The cluster stores neither copy.

Examples:
  claviger datakey --key invoices
  claviger datakey --key invoices --context table=customers --output json
  claviger datakey --key invoices --without-plaintext";

pub const RANDOM_EXAMPLES: &str = "\
A node generates the random bytes, and the command prints them in Base64.

Examples:
  claviger random
  claviger random --bytes 64";

/// Which data key.
#[derive(Args)]
pub struct DataKeyArgs {
    /// The key that encrypts the data key, such as `invoices` or tenants/acme/keys/invoices.
    #[arg(long, short, env = "CLAVIGER_KEY", hide_env_values = true, value_name = "KEY")]
    key: Option<String>,
    /// A pair of the encryption context. Decryption needs the same pairs as encryption. Can be used up to 64 times.
    #[arg(long = "context", short, value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    context: Vec<(String, String)>,
    /// The length of the data key, in bytes.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u32).range(16..=1_024))]
    bytes: u32,
    /// Print only the encrypted data key.
    #[arg(long)]
    without_plaintext: bool,
}

/// How many bytes.
#[derive(Args)]
pub struct RandomArgs {
    /// The number of random bytes.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    bytes: u32,
}

pub async fn generate_data_key(args: DataKeyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let context = args.context.into_iter().map(|(name, value)| v1::ContextPair { name, value }).collect();
    let request = v1::GenerateDataKeyRequest {
        name: settings.full_key_name_or_default(args.key.as_deref())?,
        context,
        length_bytes: args.bytes,
        without_plaintext: args.without_plaintext,
        read: None,
    };
    let response = settings.new_client()?.generate_data_key_with(request).await?;

    let plaintext = BASE64.encode(&response.plaintext);
    let ciphertext = BASE64.encode(&response.ciphertext);
    let json = json!({
        "plaintext": (!args.without_plaintext).then_some(&plaintext), "ciphertext": ciphertext, "version": response.version,
        "revision": response.revision,
    });

    let mut rows = vec![vec!["ciphertext".to_owned(), ciphertext]];
    if !args.without_plaintext {
        rows.insert(0, vec!["plaintext".to_owned(), plaintext]);
    }
    Ok(CommandReport::new(json, format_table(&["data key", "base64"], &rows)))
}

pub async fn generate_random(args: RandomArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let response = settings.new_client()?.generate_random_bytes(args.bytes).await?;
    let text = BASE64.encode(&response.data);
    Ok(CommandReport::new(json!({ "data": text }), text))
}
