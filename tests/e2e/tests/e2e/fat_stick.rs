//! Private files on a file system that ignores modes.

use claviger_harness::disk::compile_preload_library;
use claviger_harness::folder::Folder;
use claviger_harness::pki::identity_uri;
use claviger_harness::tool::Tool;

/// Gives every new file the mode 0755, as FAT does. Mounting a real one needs root and a driver.
const IGNORE_MODES: &str = r"
#include <fcntl.h>
#include <sys/stat.h>
int open64(const char *path, int flags, ...) {
    umask(0);
    return openat(AT_FDCWD, path, flags, 0755);
}";

#[test]
fn keygen_warns_and_later_commands_name_a_way_out() {
    let folder = Folder::new("fat-stick").unwrap();
    let on_disk = Tool::at_home(folder.path()).in_folder(folder.path());
    let on_stick = on_disk.clone().with("LD_PRELOAD", compile_preload_library(&folder, "fat", IGNORE_MODES).unwrap());
    let ada = identity_uri("custodian", "ada");

    for command in [&["custodian", "keygen", "--name", &ada, "--out"][..], &["cert", "create-ca", "--out"]] {
        assert_eq!(on_disk.must(&[command, &["disk"]].concat()).unwrap().stderr, "");

        let written = on_stick.must(&[command, &["stick"]].concat()).unwrap();
        assert!(written.stderr.contains("umask=077"), "{}", written.stderr);
        assert!(written.text().contains("(mode 0755)"), "{}", written.text());
    }

    let show = ["custodian", "show", "stick/ada.custodian"];
    let advice = on_stick.run(&show).unwrap().stderr;
    assert!(advice.contains("umask=077"), "{advice}");
    assert!(!advice.contains("chmod"), "{advice}");
    assert!(on_disk.run(&show).unwrap().stderr.contains("chmod 600 stick/ada.custodian"));
}
