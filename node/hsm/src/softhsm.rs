//! Runs tests against SoftHSM, which stores a token in files. SoftHSM finds these files through an environment variable, so each test
//! needs its own process.

use crate::Pkcs11Settings;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::Entropy;
use claviger_env::fakes::CounterEntropy;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

const DEVICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/device.c");
const FOLDER: &str = "SOFTHSM_TEST_FOLDER";
const MODULE: &str = "CLAVIGER_TEST_MODULE";

pub fn test_entropy() -> Arc<dyn Entropy> {
    Arc::new(CounterEntropy(AtomicU64::new(0)))
}

pub fn module_path() -> PathBuf {
    std::env::var(MODULE).expect("set by `run_child_test`").into()
}

pub fn settings_with_pin(pin: &'static str) -> Pkcs11Settings {
    Pkcs11Settings {
        module: module_path(),
        token: "claviger".into(),
        key: Some("root".into()),
        pin: Box::new(|| Ok(SecretBytes::from_vec(pin.into()))),
        on_pin_refused: Box::new(|| ()),
    }
}

/// Runs the `#[ignore]` test named `test_name` in a child process, with a new token.
pub fn run_child_test(test_name: &str) {
    run_child_test_on_device(test_name, None);
}

/// Like [`run_child_test`], but with a module that imitates `device`, as defined in `tests/device.c`.
pub fn run_child_test_on_device(test_name: &str, device: Option<&str>) {
    if claviger_needs::skip_without("softhsm2-util") {
        return;
    }

    let softhsm = claviger_needs::find_softhsm_module().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let tokens = folder.path().join("tokens");
    let conf = folder.path().join("softhsm2.conf");
    std::fs::create_dir(&tokens).unwrap();
    std::fs::write(&conf, format!("directories.tokendir = {}\nlog.level = ERROR\n", tokens.display())).unwrap();

    let module = device.map_or(PathBuf::from(&softhsm), |_| folder.path().join("device.so"));
    let run = |command: &mut Command| {
        command.env("SOFTHSM2_CONF", &conf).env(FOLDER, folder.path()).env(MODULE, &module);
        command.env("CLAVIGER_TEST_SOFTHSM", &softhsm).env("CLAVIGER_TEST_DEVICE", device.unwrap_or_default());
        let out = command.output().unwrap();
        (out.status, String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
    };
    let prepare = |command: &mut Command| {
        let (status, output) = run(command);
        assert!(status.success(), "{device:?}: {output}");
    };

    if device.is_some() {
        prepare(Command::new("cc").args(["-std=gnu23", "-shared", "-fPIC", "-o"]).arg(&module).args([DEVICE, "-ldl"]));
    }
    let init = ["--init-token", "--free", "--label", "claviger", "--so-pin", "87654321", "--pin", "1234"];
    prepare(Command::new("softhsm2-util").args(init));

    // The report decides, and not the exit status. After the report, OpenSSL's exit handler can crash a thread that is just ending.
    // `clavigerd` runs no exit handlers.
    let (status, output) =
        run(Command::new(std::env::current_exe().unwrap()).args(["--exact", test_name, "--ignored"]));
    assert!(output.contains("test result: ok. 1 passed"), "{device:?}, {status}: {output}");
}

pub fn tokens_folder() -> PathBuf {
    Path::new(&std::env::var(FOLDER).expect("set by `run_child_test`")).join("tokens")
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}
