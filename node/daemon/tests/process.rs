//! Runs the daemon as an operator does: as a process with files and signals.

use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::mpsc::{Receiver, channel},
    time::Duration,
};
use tempfile::TempDir;

fn clavigerd_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_clavigerd"));
    command.args(arguments);
    command
}

fn run_clavigerd(arguments: &[&str]) -> Output {
    clavigerd_command(arguments).output().unwrap()
}

fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Longest silence of a daemon while a test waits for a line.
const LOG_LINE_TIMEOUT: Duration = Duration::from_secs(60);

/// A running daemon. It is killed if a test fails before it stops the daemon.
struct Daemon {
    child: Child,
    lines: Receiver<String>,
}

impl Daemon {
    /// Starts it, and reads its standard error.
    fn start(arguments: &[&str]) -> Daemon {
        let mut child = clavigerd_command(arguments).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let (stderr, (sender, lines)) = (BufReader::new(child.stderr.take().unwrap()), channel());
        std::thread::spawn(move || stderr.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Daemon { child, lines }
    }

    /// Reads on until a line contains the text.
    fn wait_for_log_line(&mut self, text: &str) -> String {
        let mut all = String::new();
        loop {
            let line = self.lines.recv_timeout(LOG_LINE_TIMEOUT);
            let line = line.unwrap_or_else(|error| panic!("has not said {text:?} ({error}):\n{all}"));
            if line.contains(text) {
                return line;
            }
            all += &(line + "\n");
        }
    }

    fn send_signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn stop_with_signal(mut self, signal: Signal) -> ExitStatus {
        self.send_signal(signal);
        self.wait_for_log_line("node has stopped");
        self.child.wait().unwrap()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The value of a field in a line of the log.
fn log_field(line: &str, name: &str) -> String {
    let plain: String = strip_colours(line);
    let rest = plain.split(&format!("{name}=")).nth(1).unwrap_or_else(|| panic!("{name} in {plain}"));
    rest.split_whitespace().next().unwrap().to_owned()
}

fn strip_colours(line: &str) -> String {
    let mut plain = String::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        plain.push_str(before);
        rest = after.split_once('m').map_or("", |(_, r)| r);
    }
    plain + rest
}

fn scrape_metrics(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Compares names and types in docs/metrics.md with a scrape, in both directions.
fn assert_metrics_match_docs(scrape: &str) {
    // These appear only later: with the first request, a barrier, a follower, an HSM, the first check of its keys, custodians,
    // feature level 9, or a cut.
    let later = [
        "claviger_audit_top_caller_ratio",
        "claviger_clock_offset_seconds",
        "claviger_confirmed_backup_revision",
        "claviger_cut_off_time_left_seconds",
        "claviger_key_material_without_backup",
        "claviger_shares_without_backup",
        "claviger_requests_total",
        "claviger_barrier_age_seconds",
        "claviger_raft_peer_lag_entries",
        "claviger_raft_peer_lag_seconds",
        "claviger_hsm_up",
        "claviger_hsm_keys_missing",
        "claviger_hsm_opens_node",
        "claviger_share_proven_time_seconds",
        "claviger_credential_expiry_timestamp_seconds",
        "claviger_issuer_refresh_timestamp_seconds",
    ];
    let exported: BTreeSet<_> =
        scrape.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(series_name_and_type).collect();
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md")).unwrap();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")).filter_map(|row| row.split_once("` | "));
    let kind = |rest: &str| rest.split(' ').next().unwrap_or_default().to_owned();
    let listed = rows.map(|(name, rest)| (name.to_owned(), kind(rest)));
    let ours = |name: &str| name.contains("claviger_") || name.contains("process_");
    // The metrics of `claviger-backup` and of `claviger audit unusual` are compared with the page by their own tests.
    let of_others = |name: &str| name.starts_with("claviger_backup_") || name.starts_with("claviger_unusual_");
    let listed: BTreeSet<_> = listed.filter(|(name, _)| ours(name) && !of_others(name)).collect();
    let missing: Vec<_> = exported.difference(&listed).collect();
    assert!(exported.len() > 20 && missing.is_empty(), "not in docs/metrics.md: {missing:?}");
    let gone: Vec<_> = listed.difference(&exported).filter(|(name, _)| !later.contains(&name.as_str())).collect();
    assert!(gone.is_empty(), "in docs/metrics.md, and no longer exported: {gone:?}");
}

/// Existing dashboards and alerts must go on working. Another test compares the page with a running node.
#[test]
fn every_released_metric_is_there_with_its_labels() {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md")).unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| `claviger_") || line.starts_with("| `process_"));
    let cells = rows.map(|row| row.split('|').map(|cell| cell.trim().replace(['`', ','], "")).collect::<Vec<_>>());
    let mut lines = BTreeSet::new();
    for cells in cells {
        let labels: Vec<&str> = cells[3].split_whitespace().collect();
        // An info metric has one series for each process, so a further label splits nothing that a query adds up.
        let fewest = if cells[2] == "info" { 1 } else { labels.len() };
        for count in fewest..=labels.len() {
            lines.insert(
                format!("metric {} {} {}", cells[1], cells[2], labels[..count].join(" ")).trim_end().to_owned(),
            );
        }
    }
    claviger_compat::keeps_what_is_released(&["metric"], &lines);
}

/// Name and type of a metric, as Prometheus stores it, from a line of OpenMetrics.
fn series_name_and_type(line: &str) -> (String, String) {
    let (name, kind) = line.split_once(' ').unwrap();
    let suffix = match kind {
        "counter" => "_total",
        "info" => "_info",
        _ => "",
    };
    (format!("{name}{suffix}"), kind.to_owned())
}

/// A folder in which a development node has run once, so that it has certificates.
fn folder_with_dev_certificates() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("dev");
    let mut daemon = Daemon::start(&["dev", "--data", data.to_str().unwrap(), "--listen", "127.0.0.1:0"]);
    daemon.wait_for_log_line("node is up");
    assert!(daemon.stop_with_signal(Signal::TERM).success());
    folder
}

/// A configuration for an ordinary node with those certificates.
fn write_node_config(folder: &Path) -> String {
    let file = folder.join("clavigerd.toml");
    let text = "[node]\nid = 1\ndata_dir = \"data\"\ncluster = \"acme\"\nregion = \"north\"\n\
        [listen]\nclients = \"127.0.0.1:0\"\npeers = \"127.0.0.1:0\"\nmetrics = \"127.0.0.1:0\"\n\
        [tls.clients]\nca = \"dev/tls/callers-ca.pem\"\ncert = \"dev/tls/server.pem\"\nkey = \"dev/tls/server.key\"\n\
        [tls.peers]\nca = \"dev/tls/peers-ca.pem\"\ncert = \"dev/tls/peer.pem\"\nkey = \"dev/tls/peer.key\"\n\
        [peers]\n1 = \"127.0.0.1:7002\"\n\
        [founders]\nadministrators = [\"spiffe://dev.claviger/claviger/operator/me\"]\n";
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn a_development_node_opens_itself_and_starts_again() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("dev");
    let arguments = ["dev", "--data", data.to_str().unwrap(), "--listen", "127.0.0.1:0"];
    for signal in [Signal::TERM, Signal::INT] {
        let mut daemon = Daemon::start(&arguments);
        let up = daemon.wait_for_log_line("node is up");
        let metrics = scrape_metrics(&log_field(&up, "metrics"));
        assert!(metrics.contains("claviger_tls_certificate_expiry_seconds{certificate=\"tls.peers\"} "), "{metrics}");
        assert!(metrics.contains("\nclaviger_connections_open{listener=\"clients\"} 0\n"), "{metrics}");
        assert_metrics_match_docs(&metrics);
        assert!(metrics.contains("\nclaviger_database_size_bytes ") && !metrics.contains("database_size_bytes 0\n"));
        assert!(metrics.contains("\nclaviger_disk_free_bytes ") && metrics.ends_with("# EOF\n"), "{metrics}");
        let second = run_clavigerd(&arguments);
        assert_eq!(second.status.code(), Some(1));
        assert!(
            lossy_string(&second.stderr).contains("another process uses the data folder"),
            "{}",
            lossy_string(&second.stderr)
        );
        let env = fs::read_to_string(data.join("env")).unwrap();
        assert!(env.contains(&format!("CLAVIGER_ADDR={}", log_field(&up, "clients"))), "{env}");
        assert!(daemon.stop_with_signal(signal).success());
    }
}

#[test]
fn refuses_to_run_a_dev_node_in_a_foreign_folder() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("thesis.tex"), "chapter").unwrap();
    let refused = run_clavigerd(&["dev", "--data", folder.path().to_str().unwrap()]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(lossy_string(&refused.stderr).contains("in use for something else"), "{}", lossy_string(&refused.stderr));
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[test]
fn refuses_a_bad_configuration_by_file_line_and_key_and_runs_the_mended_one() {
    let folder = folder_with_dev_certificates();
    let file = write_node_config(folder.path());
    let check = || run_clavigerd(&["check", "--config", &file]);
    let good = check();
    assert!(good.status.success(), "{}", lossy_string(&good.stderr));
    assert!(lossy_string(&good.stdout).contains("[raft]\nheartbeat_ms = 100\n"));
    assert!(lossy_string(&good.stdout).contains("# tls.peers: the certificate expires at "));

    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("cluster =", "clutser =")).unwrap();
    for verb in ["check", "run"] {
        let refused = run_clavigerd(&[verb, "--config", &file]);
        assert_eq!(refused.status.code(), Some(1));
        let stderr = lossy_string(&refused.stderr);
        assert!(
            stderr.contains(&format!("{file}:4: node.clutser: no such key; did you mean node.cluster?")),
            "{stderr}"
        );
    }
    fs::write(&file, text).unwrap();

    let key = folder.path().join("dev/tls/peer.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    for verb in ["check", "run"] {
        let refused = run_clavigerd(&[verb, "--config", &file]);
        assert_eq!(refused.status.code(), Some(1));
        let stderr = lossy_string(&refused.stderr);
        assert!(stderr.contains("peer.key: other users can read it"), "{stderr}");
    }
    assert!(!folder.path().join("data").exists(), "nothing was touched");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();

    let mut daemon = Daemon::start(&["run", "--config", &file]);
    daemon.wait_for_log_line("node is up");
    daemon.wait_for_log_line("this node belongs to no cluster yet: `claviger operator init` starts a new one");
    daemon.send_signal(Signal::HUP);
    daemon.wait_for_log_line("certificates were read again");
    fs::write(folder.path().join("dev/tls/server.pem"), "torn").unwrap();
    daemon.send_signal(Signal::HUP);
    daemon.wait_for_log_line("the node keeps the old ones");
    assert!(daemon.stop_with_signal(Signal::TERM).success());
}

#[test]
fn the_process_is_hardened() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("dev");
    let mut daemon = Daemon::start(&["dev", "--data", data.to_str().unwrap(), "--listen", "127.0.0.1:0"]);
    // Both results are right: the machine decides whether memory can be locked.
    let swap = daemon.wait_for_log_line("swap");
    daemon.wait_for_log_line("every algorithm gives its known answer");
    daemon.wait_for_log_line("node is up");
    let proc = format!("/proc/{}", daemon.child.id());
    let status = fs::read_to_string(format!("{proc}/status")).unwrap();
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap().trim() != "0 kB";
    assert_eq!(locked, swap.contains("memory is locked"), "{swap}\n{status}");
    assert!(status.contains("Umask:\t0077") && status.contains("NoNewPrivs:\t1"), "{status}");
    let limits = fs::read_to_string(format!("{proc}/limits")).unwrap();
    let core = limits.lines().find(|l| l.starts_with("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().nth(4), Some("0"), "{core}");
    for file in ["slot.key", "tls/me.key", "data/lock"] {
        assert_eq!(fs::metadata(data.join(file)).unwrap().permissions().mode() & 0o077, 0, "{file}");
    }
    assert!(daemon.stop_with_signal(Signal::TERM).success());
}

/// The node then compacts its database on another thread. With exit handlers, about one stop in twenty crashed.
#[test]
fn stop_right_after_the_first_start_exits_0() {
    for _ in 0..30 {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("dev");
        let mut daemon = Daemon::start(&["dev", "--data", data.to_str().unwrap(), "--listen", "127.0.0.1:0"]);
        daemon.wait_for_log_line("node is up");

        assert_eq!(daemon.stop_with_signal(Signal::TERM).code(), Some(0));
    }
}

/// Service managers act on the exit status.
#[test]
fn every_released_exit_status_means_what_it_did() {
    let folder = folder_with_dev_certificates();
    let file = write_node_config(folder.path());
    let mut daemon = Daemon::start(&["run", "--config", &file]);
    daemon.wait_for_log_line("node is up");
    let stopped = daemon.stop_with_signal(Signal::TERM);
    let usage = run_clavigerd(&["run"]).status;
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("cluster =", "clutser =")).unwrap();
    let refused = run_clavigerd(&["run", "--config", &file]).status;
    fs::write(&file, text).unwrap();
    for entry in fs::read_dir(folder.path().join("data/tables")).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.file_name().unwrap().to_string_lossy().starts_with("MANIFEST") {
            fs::write(entry, "not what it was").unwrap();
        }
    }
    let damaged = run_clavigerd(&["run", "--config", &file]).status;
    let ended = [("stopped", stopped), ("refused", refused), ("usage", usage), ("for people", damaged)];
    let lines = ended.map(|(what, status)| format!("exit-clavigerd {} {what}", status.code().unwrap()));
    claviger_compat::keeps_what_is_released(&["exit-clavigerd"], &lines.into());
}

#[test]
fn version_verb_prints_the_version() {
    let printed = run_clavigerd(&["version"]);
    assert_eq!(lossy_string(&printed.stdout), format!("clavigerd {}\n", env!("CARGO_PKG_VERSION")));
}
