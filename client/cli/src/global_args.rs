//! The options that every command takes.

use crate::output_format::OutputFormat;
use clap::Args;
use std::path::PathBuf;

/// Options of every command.
#[derive(Args, Default)]
#[command(next_help_heading = "Connection and output")]
pub struct GlobalArgs {
    /// The nodes' addresses, separated by commas. Addresses after a semicolon are fallbacks, used only while no earlier
    /// node responds.
    #[arg(long, global = true, env = "CLAVIGER_ADDR", hide_env_values = true, value_name = "HOST:PORT,...")]
    pub addr: Option<String>,
    /// The CA certificates that verify the nodes' certificates (PEM).
    #[arg(long = "tls-ca", global = true, env = "CLAVIGER_CA", hide_env_values = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Your certificate (PEM).
    #[arg(long = "tls-cert", global = true, env = "CLAVIGER_CERT", hide_env_values = true, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Your certificate's private key file (PEM, mode 0600).
    #[arg(long = "tls-key", global = true, env = "CLAVIGER_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// A file with an access key or a JWT, to use instead of a certificate. --addr must then list the nodes' token
    /// ports.
    #[arg(long, global = true, env = "CLAVIGER_TOKEN_FILE", hide_env_values = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The file that ssh-keygen wrote for your security key [default: ~/.ssh/claviger].
    #[arg(long, global = true, env = "CLAVIGER_SECURITY_KEY", hide_env_values = true, value_name = "FILE")]
    pub security_key: Option<PathBuf>,
    /// The tenant for short key names, and for commands that work on one tenant [default: default].
    #[arg(long, global = true, env = "CLAVIGER_TENANT", hide_env_values = true, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// True if `tenant` is from the command line, and not from the variable.
    #[arg(skip)]
    pub is_tenant_typed: bool,
    /// The timeout for each call, in milliseconds [default: 10000].
    #[arg(long, global = true, env = "CLAVIGER_DEADLINE_MS", hide_env_values = true, value_name = "MS")]
    pub deadline_ms: Option<u64>,
    /// Output format [default: table].
    #[arg(long, global = true, env = "CLAVIGER_OUTPUT", hide_env_values = true, value_enum, value_name = "FORM")]
    pub output: Option<OutputFormat>,
    /// The configuration file [default: ~/.config/claviger/config.toml].
    #[arg(long, global = true, env = "CLAVIGER_CONFIG", hide_env_values = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
}
