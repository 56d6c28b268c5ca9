//! Contains one module for each command or group of commands. Modules outside this folder import these modules only to parse and dispatch
//! the command line.

pub mod access;
pub mod approval;
pub mod audit;
pub mod cert;
pub mod checks;
pub mod console;
pub mod credential;
pub mod crypt;
pub mod custody;
pub mod datakey;
pub mod diagnose;
pub mod doctor;
pub mod inspect;
pub mod key;
pub mod members;
pub mod object;
pub mod operator;
pub mod plan;
pub mod reencrypt;
pub mod report;
pub mod role;
pub mod security_key;
pub mod sign;
pub mod snapshot;
pub mod status;
pub mod tenant;
pub mod version_and_completions;
pub mod whoami;
