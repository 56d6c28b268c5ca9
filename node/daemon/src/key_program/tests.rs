use super::*;
use crate::entropy::MachineEntropy;
use std::fs;
use tempfile::TempDir;

const HEX: &str = "8f3a11c2d94e70b5a6e80c27f1539bd4026d7ce9b84f35a0197ec3d25a68f40b";
/// "seed" under that key with the context "context", computed in Python by docs/formats.md.
const LOCKED: &str = "0470726f6772616d7debfbcedbd8f48c000102030405060708090a0b0c0d0e0f1011\
                      12131415161718191a1b1c1d1e1f42b5710144e559cdb9e3f762ce70d9f70be1bd00";

/// Runs `sh script` in a folder of its own, and counts the runs in the file `runs`.
fn shell_program(script: &str, limit: Duration) -> (KeyProgram, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("script"), script).unwrap();
    let arguments = vec!["-c".into(), "echo >> runs; . ./script".into()];
    let settings = ProgramSection { program: "sh".into(), arguments, folder: folder.path().into() };
    (KeyProgram::new(settings, limit, Arc::new(MachineEntropy)), folder)
}

fn count_runs(folder: &TempDir) -> usize {
    fs::read(folder.path().join("runs")).unwrap().len()
}

async fn probe_error(script: &str) -> String {
    shell_program(script, RUN_TIME_MAX).0.probe().await.unwrap_err().to_string()
}

/// Lets time pass only between runs: a paused clock would jump to the time limit of a run.
async fn let_pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn keeps_the_contract_of_an_hsm() {
    claviger_env::contract::check_hsm(&shell_program(&format!("echo {HEX}"), RUN_TIME_MAX).0).await;
}

#[test]
fn a_key_is_the_same_in_every_encoding() {
    let raw = hex::decode(HEX).unwrap();
    let base64 = data_encoding::BASE64.encode(&raw);
    for printed in [raw.clone(), format!("{HEX}\n").into(), format!("{}\r\n", HEX.to_uppercase()).into(), base64.into()]
    {
        assert_eq!(output::parse_key(&SecretBytes::from_vec(printed)).unwrap().expose()[..], raw);
    }
}

#[tokio::test]
async fn a_slot_of_0_3_0_unlocks() {
    let locked = hex::decode(LOCKED).unwrap();
    let (program, _folder) = shell_program(&format!("echo {HEX}"), RUN_TIME_MAX);
    assert_eq!(program.unlock(locked, b"context".to_vec()).await.unwrap().expose(), b"seed");
}

#[tokio::test]
async fn errors_name_the_cause_and_no_secret() {
    for (script, expected) in [
        ("true", "printed 0 bytes that are not a key"),
        (&format!("echo {HEX}; echo done"), "printed 70 bytes that are not a key"),
        ("printf 'Error: the token has expired now'", "text or a pattern"),
        ("head -c 32 /dev/zero | tr '\\0' '\\377'", "text or a pattern"),
        ("head -c 1000000 /dev/zero", "that are not a key"),
        (&format!("echo {HEX}; printf 'no\\n\\033[2Jentry\\n' >&2; exit 3"), "failed (exit status: 3): no [2Jentry"),
        (&format!("set -x; echo {HEX}; false"), "+ echo (hidden) + false"),
        (r"printf '%s\n' '+ key=$\217:\021 \302\331Np' denied >&2; false", "(exit status: 1): denied"),
    ] {
        let error = probe_error(script).await;
        assert!(
            error.starts_with("the program `sh` ") && error.contains(expected) && !error.contains(&HEX[..8]),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_shell_line_is_named_as_the_cause() {
    for (items, is_shell_line) in [
        (&["/bin/cat slot.key"][..], true),
        (&["cat", "<", "slot.key"], true),
        (&["cat", "slot.key | base64"], true),
        (&["cat", "$HOME/slot.key"], true),
        (&["TOKEN=a", "cat", "slot.key"], true),
        (&["cat", "slot.key"], false),
        (&["sh", "-ec", "cat < slot.key"], false),
    ] {
        let arguments = items[1..].iter().map(ToString::to_string).collect();
        let settings = ProgramSection { program: items[0].into(), arguments, folder: "/".into() };
        let error = KeyProgram::new(settings, RUN_TIME_MAX, Arc::new(MachineEntropy)).probe().await.unwrap_err();
        assert_eq!(error.to_string().contains("without a shell"), is_shell_line, "{error}");
    }
}

#[tokio::test]
async fn a_program_that_hangs_is_killed_with_its_children() {
    let (program, folder) = shell_program("echo waiting >&2; flock lock sleep 600; true", Duration::from_secs(3));
    let error = program.probe().await.unwrap_err().to_string();
    assert!(error.ends_with("did not end within 3 s, and was killed: waiting"), "{error}");
    let released = std::process::Command::new("flock").args(["-w", "30", "lock", "true"]).current_dir(&folder).status();
    assert!(released.unwrap().success());
}

#[tokio::test]
async fn an_agent_that_keeps_the_pipes_open_does_not_hold_the_key_back() {
    let (program, folder) = shell_program(&format!("mkfifo hold; timeout 40 cat hold & echo {HEX}"), RUN_TIME_MAX);
    assert_eq!(program.probe().await, Ok(()));
    fs::write(folder.path().join("hold"), "").unwrap();
}

#[tokio::test]
async fn probes_run_a_working_program_rarely_and_retry_a_wrong_one() {
    let (program, folder) = shell_program(&format!("echo {HEX}"), RUN_TIME_MAX);
    let locked = program.lock(SecretBytes::from_vec(vec![7]), Vec::new()).await.unwrap();
    let_pass(RETRY_AFTER.1).await;
    assert_eq!((program.probe().await, count_runs(&folder)), (Ok(()), 1));

    let replace_script = |script: &str| fs::write(folder.path().join("script"), script).unwrap();
    replace_script("false");
    let_pass(RECHECK_AFTER).await;
    assert!(program.probe().await.is_err());
    for _ in 0..10 {
        assert!(program.lock(SecretBytes::from_vec(vec![7]), Vec::new()).await.is_err());
    }
    assert_eq!(count_runs(&folder), 2 + LOCK_FAILURES_MAX as usize);
    replace_script(&format!("echo 00{}", &HEX[2..]));
    let_pass(RETRY_AFTER.1).await;
    assert_eq!((program.probe().await, count_runs(&folder)), (Ok(()), 6));
    assert_eq!(program.unlock(locked.clone(), Vec::new()).await.err(), Some(HsmFailed::CannotDecrypt));

    replace_script(&format!("echo {HEX}"));
    let_pass(RETRY_AFTER.1).await;
    assert_eq!((program.probe().await, count_runs(&folder)), (Ok(()), 7));
    assert_eq!(program.unlock(locked, Vec::new()).await.unwrap().expose(), [7]);

    replace_script(&format!("echo 00{}", &HEX[2..]));
    let_pass(RECHECK_AFTER).await;
    assert!(program.probe().await.unwrap_err().to_string().contains("a key that does not unlock the node's slot"));
}

#[tokio::test]
async fn a_program_that_generates_keys_is_refused() {
    let (program, _folder) = shell_program("head -c 32 /dev/urandom", RUN_TIME_MAX);
    assert!(program.check_prints_one_key().await.unwrap_err().to_string().contains("another key each time"));
}
