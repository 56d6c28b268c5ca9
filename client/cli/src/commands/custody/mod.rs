//! The commands for key custody: custodians and their files, shares, ceremonies, key slots and recovery.

pub mod cluster_proof;
pub mod custodian;
pub mod custodian_file_format;
pub mod custodian_files;
pub mod dealt_shares;
pub mod key_slots;
pub mod offer_share;
pub mod openpgp;
pub mod paper_backup;
pub mod prove_share;
pub mod recovery;
pub mod reshare;
pub mod rollback_check;
pub mod snapshot_decrypt;
pub mod transcripts;
