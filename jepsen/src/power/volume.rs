//! A disk that can lose power: ext4 in a file behind a loop device. A cut is ext4's SHUTDOWN ioctl without a journal
//! flush. After it nothing reaches the file, and unsynced data is gone at the next mount.

use super::prerequisites::search_path;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::folder::Folder;
use claviger_harness::pki::path;
use rustix::fs::FallocateFlags;
use rustix::ioctl::{Setter, ioctl};
use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

/// Size of a volume, in megabytes. Its file has holes where nothing was written.
pub const VOLUME_MB: u64 = 512;
/// `EXT4_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`.
const SHUTDOWN: u32 = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: stop, and flush nothing.
const NO_LOG_FLUSH: u32 = 2;
/// How long killed processes may take to release a volume.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// One volume, mounted or not. Dropping it unmounts it, which also frees its loop device.
pub struct Volume {
    image: PathBuf,
    point: PathBuf,
}

impl Volume {
    /// Creates and mounts a volume in a folder. The folder unmounts it if this process is killed.
    pub fn create(folder: &Folder, name: &str, megabytes: u64) -> Result<Volume> {
        Volume::create_at(folder.join(format!("{name}.ext4")), folder.join(format!("mounts/{name}")), megabytes)
    }

    /// Creates one in the file `image`, and mounts it at `point`.
    pub fn create_at(image: PathBuf, point: PathBuf, megabytes: u64) -> Result<Volume> {
        fs::create_dir_all(&point).context(point.display())?;
        File::create(&image).and_then(|file| file.set_len(megabytes << 20)).context(image.display())?;
        run_command(Command::new("mkfs.ext4").args(["-q", "-F", path(&image)]))?;
        let volume = Volume { image, point };
        volume.mount()?;
        Ok(volume)
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// Mounts it; ext4 replays its journal.
    pub fn mount(&self) -> Result<()> {
        run_command(Command::new("mount").args(["-t", "ext4", "-o", "loop", path(&self.image), path(&self.point)]))
    }

    /// Unmounts it. Retries while it is still in use.
    pub fn unmount(&self) -> Result<()> {
        let started = Instant::now();
        loop {
            let unmounted = run_command(Command::new("umount").arg(&self.point));
            if unmounted.is_ok() || started.elapsed() > FREE_WITHIN {
                return unmounted;
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Flushes all writes so far to the disk, as the kernel does by itself after some seconds.
    pub fn sync_all(&self) -> Result<()> {
        let root = File::open(&self.point).context(self.point.display())?;
        rustix::fs::syncfs(root).context("syncfs")
    }

    /// Fills all free space with a ballast file.
    pub fn fill(&self) -> Result<()> {
        let mut ballast = File::create(self.ballast_path()).context("ballast")?;
        // Allocating is much faster than writing. It fails too, when it has taken nearly all blocks.
        rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, fs::metadata(&self.image)?.len()).ok();
        ballast.seek(SeekFrom::End(0))?;
        let block = [0; 4_096];
        // Ends with "no space left", which is what is wanted.
        while std::io::Write::write_all(&mut ballast, &block).is_ok() {}
        Ok(())
    }

    /// Fills the volume until only `free_bytes` are left.
    pub fn fill_except(&self, free_bytes: u64) -> Result<()> {
        let space = rustix::fs::statvfs(&self.point).context("statvfs")?;
        let length = (space.f_bavail * space.f_frsize).saturating_sub(free_bytes);
        let ballast = File::create(self.ballast_path()).context("ballast")?;
        rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, length).context("ballast")
    }

    /// Removes the ballast file.
    pub fn free(&self) -> Result<()> {
        fs::remove_file(self.ballast_path()).context("ballast")
    }

    fn ballast_path(&self) -> PathBuf {
        self.point.join("ballast")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The folder's cleanup may have unmounted it already, or may still do so. So an error is ignored.
        run_command(Command::new("umount").arg(&self.point)).ok();
    }
}

/// Cuts the power of these volumes as simultaneously as threads allow.
pub fn cut_power(volumes: &[&Volume]) -> Result<()> {
    let roots = volumes.iter().map(|v| File::open(&v.point).context(v.point.display())).collect::<Result<Vec<_>>>()?;
    let start = Barrier::new(roots.len());
    let cut = |root: &File| {
        start.wait();
        shut_down(root)
    };
    let done: Vec<Result<()>> = thread::scope(|scope| {
        let threads: Vec<_> = roots.iter().map(|root| scope.spawn(|| cut(root))).collect();
        threads.into_iter().map(|t| t.join().unwrap_or_else(|_| Err(HarnessError::new("a cut panicked")))).collect()
    });
    done.into_iter().collect()
}

#[allow(unsafe_code, reason = "no safe function knows this ioctl")]
fn shut_down(root: &File) -> Result<()> {
    // SAFETY: the opcode takes a pointer to one u32, which the kernel reads and does not keep.
    let done = unsafe { ioctl(root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
    done.context("the SHUTDOWN ioctl")
}

fn run_command(command: &mut Command) -> Result<()> {
    let output =
        command.env("PATH", search_path()).stdin(Stdio::null()).output().context(command.get_program().display())?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(HarnessError::new(format!("{}: {}", command.get_program().display(), stderr.trim())))
}
