//! Faulty disks: shims that make syncs slow, or syncs or writes fail, and a small file system that can be filled.

use crate::error::{ErrorContext, Result};
use crate::folder::Folder;
use crate::node::NodeProcess;
use crate::pki::path;
use std::path::{Path, PathBuf};
use std::process::Command;

/// How a disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Every sync fails with EIO.
    SyncFails,
    /// Every write fails with ENOSPC.
    Full,
}

/// A disk that works until it is told to fail.
pub struct FaultyDisk {
    flag: PathBuf,
}

impl FaultyDisk {
    /// Installs the shim for a node that is not running yet. Compiles it with the system's C compiler.
    pub fn install(node: &mut NodeProcess, folder: &Folder, shim: &Path, fault: DiskFault) -> Result<FaultyDisk> {
        let source = std::fs::read_to_string(shim).context(shim.display())?;
        let library = compile_preload_library(folder, "shim", &source)?;
        let (variable, flag) = match fault {
            DiskFault::SyncFails => ("CLAVIGER_SHIM_EIO", folder.join("sync-fails")),
            DiskFault::Full => ("CLAVIGER_SHIM_ENOSPC", folder.join("disk-full")),
        };
        node.environment.push(("LD_PRELOAD".into(), library));
        node.environment.push((variable.into(), path(&flag).into()));
        Ok(FaultyDisk { flag })
    }

    /// Makes the disk fail from now on.
    pub fn start_failing(&self) -> Result<()> {
        std::fs::write(&self.flag, b"").context("flag")
    }

    /// Makes the disk work again.
    pub fn repair(&self) -> Result<()> {
        std::fs::remove_file(&self.flag).context("flag")
    }
}

/// A library for LD_PRELOAD that delays syncs, or makes them hang. Its first lines say how to control it.
pub const DELAYED_SYNC_SOURCE: &str = include_str!("delayed_sync.c");

/// A disk whose syncs can be made slow.
pub struct SlowDisk {
    file: PathBuf,
}

impl SlowDisk {
    /// Installs the shim for a node that is not running yet.
    pub fn install(node: &mut NodeProcess, folder: &Folder) -> Result<SlowDisk> {
        let library = compile_preload_library(folder, "delayed-sync", DELAYED_SYNC_SOURCE)?;
        let file = folder.join(format!("sync-ms-{}", node.id()));

        node.environment.push(("LD_PRELOAD".into(), library));
        node.environment.push(("CLAVIGER_SYNC_FILE".into(), path(&file).into()));
        Ok(SlowDisk { file })
    }

    /// Controls the shim of a process that the caller starts.
    pub fn controlled_by(file: PathBuf) -> SlowDisk {
        SlowDisk { file }
    }

    /// Makes every sync take this much longer.
    pub fn set_sync_ms(&self, ms: u32) -> Result<()> {
        // A sync that found the file empty would hang.
        let draft = self.file.with_extension("new");
        std::fs::write(&draft, ms.to_string())?;
        std::fs::rename(draft, &self.file).context(self.file.display())
    }

    /// True if a sync was delayed since the last `set_sync_ms`.
    pub fn has_delayed_a_sync(&self) -> Result<bool> {
        Ok(std::fs::read(&self.file)?.ends_with(b"s"))
    }

    /// Makes the disk fast again.
    pub fn repair(&self) -> Result<()> {
        std::fs::remove_file(&self.file).context(self.file.display())
    }
}

/// Compiles a library for LD_PRELOAD with the system's C compiler. Returns its path.
pub fn compile_preload_library(folder: &Folder, name: &str, source: &str) -> Result<String> {
    compile_shared_library(folder, name, source, "-ldl")
}

/// Compiles a shared library, and links it as `link` says.
pub fn compile_shared_library(folder: &Folder, name: &str, source: &str, link: &str) -> Result<String> {
    let (text, library) = (folder.join(format!("{name}.c")), folder.join(format!("{name}.so")));
    std::fs::write(&text, source).context(text.display())?;
    let mut compiler = Command::new("cc");
    compiler.args(["-std=gnu23", "-shared", "-fPIC", "-O1", "-o", path(&library), path(&text), link]);
    compiler.status().context("cc")?.success().then_some(()).context(format!("{name}.c does not compile"))?;
    Ok(path(&library).to_owned())
}

/// Runs `mount`. If that fails, reports the test as skipped and returns false.
pub fn try_mount(arguments: &[&str]) -> bool {
    let cause = match Command::new("mount").args(arguments).output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };

    let cause = cause.lines().next().and_then(|line| line.rsplit(": ").next()).unwrap_or("mount failed");
    claviger_needs::skip(&format!("to mount a file system ({})", cause.trim_end_matches('.')));
    false
}

/// A file system in memory, small enough to be filled.
pub struct SmallDisk {
    point: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs. If this process may not mount, reports the test as skipped and returns `None`.
    pub fn mount_if_permitted(folder: &Folder, megabytes: u32) -> Result<Option<SmallDisk>> {
        let point = folder.join("mounts/small");
        std::fs::create_dir_all(&point)?;
        let size = format!("size={megabytes}m,mode=0700");
        Ok(try_mount(&["-t", "tmpfs", "-o", &size, "tmpfs", path(&point)]).then_some(SmallDisk { point }))
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// Fills the remaining space, and any space that is freed meanwhile.
    pub fn fill(&self) -> Result<()> {
        self.fill_up_to(u64::MAX)
    }

    /// Fills only the space that is free now. A node releases its ballast when the disk is nearly full, and keeps that space.
    pub fn fill_free_space(&self) -> Result<()> {
        let blocks = rustix::fs::statvfs(&self.point).context("statvfs")?;
        self.fill_up_to(blocks.f_bavail * blocks.f_frsize)
    }

    fn fill_up_to(&self, bytes: u64) -> Result<()> {
        use std::io::{self, Read};

        let mut file = std::fs::File::create(self.ballast_path()).context("ballast")?;
        match io::copy(&mut io::repeat(0).take(bytes), &mut file) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            written => written.map(drop).context("filling the disk"),
        }
    }

    /// Frees the space that `fill` took.
    pub fn undo_fill(&self) -> Result<()> {
        std::fs::remove_file(self.ballast_path()).context("ballast")
    }

    fn ballast_path(&self) -> PathBuf {
        self.point.join("ballast")
    }
}
