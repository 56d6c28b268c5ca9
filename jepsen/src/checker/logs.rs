//! The checker `logs`: no node has panicked, and no log or data file holds a secret.

use super::CheckerVerdict;
use super::secrets::SecretFinder;
use crate::history::{FinalState, History};
use crate::run_folder::Run;
use claviger_harness::{ErrorContext, Result};

pub fn check(run: &Run, history: &History) -> Result<CheckerVerdict> {
    let mut logs = Vec::new();
    for node in run.nodes.iter().filter(|node| run.folder.join(&node.log).exists()) {
        let content = std::fs::read(run.folder.join(&node.log)).context(node.log.display())?;
        logs.push((node.log.display().to_string(), String::from_utf8_lossy(&content).into_owned()));
    }
    Ok(check_logs(&logs, &SecretFinder::new(&run.secrets), &history.final_state))
}

/// Each log is a name and its text.
fn check_logs(logs: &[(String, String)], finder: &SecretFinder, final_state: &FinalState) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    for (name, text) in logs {
        if let Some((line, number)) = text.lines().zip(1..).find(|(line, _)| line.contains("panicked")) {
            verdict.add_violation(format!("A node has panicked. {name}, line {number}: {line}"));
        }
        for secret in finder.find(text.as_bytes()) {
            verdict.add_violation(format!("{name} contains {secret}."));
        }
    }
    final_state.leaks.iter().for_each(|leak| verdict.add_violation(leak.clone()));
    if logs.is_empty() || final_state.files_searched == 0 {
        verdict.add_unknown("The nodes' logs or their data files were not found.".into());
    }
    verdict.summary = format!("{} logs and {} data files", logs.len(), final_state.files_searched);
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;
    use crate::workload::{KEY_MATERIAL, PLAINTEXT};

    fn check_with_log_line(line: &str) -> CheckerVerdict {
        let logs = [("n1.log".to_owned(), format!("started\n{line}\n"))];
        let final_state = FinalState { files_searched: 1, ..Default::default() };
        check_logs(&logs, &SecretFinder::new(&["AGE-SECRET-KEY-1".into()]), &final_state)
    }

    #[test]
    fn panic_is_invalid() {
        assert_valid(&check_with_log_line("the node is open"));
        assert_violation(&check_with_log_line("thread 'main' panicked at src/main.rs:1:1"), "n1.log, line 2");
    }

    #[test]
    fn secret_is_found_in_each_encoding() {
        assert_violation(&check_with_log_line("identity=AGE-SECRET-KEY-1"), "secret 1 of run.json in clear");
        assert_violation(&check_with_log_line(&hex::encode(KEY_MATERIAL)), "key in hexadecimal");
        assert_violation(
            &check_with_log_line(&data_encoding::BASE64.encode(PLAINTEXT.as_bytes())),
            "plaintext in base64",
        );
        assert_violation(&check_with_log_line(&format!("{:?}", PLAINTEXT.as_bytes())), "list of numbers");
    }
}
