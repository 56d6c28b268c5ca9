//! An archive holds what a release really wrote. One that was made again by newer programs would prove nothing.

use std::process::Command;

#[test]
fn every_archive_is_listed_and_unchanged() {
    let mut sums = Command::new("sh");
    let out = sums
        .args(["-c", "sha256sum format-*/*"])
        .env("LC_ALL", "C")
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&out.stdout), include_str!("../../SHA256SUMS"));
}
