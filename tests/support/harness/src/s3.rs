//! A third-party S3 server on loopback: moto, which `make setup` installs from PyPI.

use crate::error::{ErrorContext, HarnessError, Result};
use crate::folder::Folder;
use crate::ports;
use crate::process::{LOOK_EVERY, Process};
use crate::tool::{Tool, binary};
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

const READY_WITHIN: Duration = Duration::from_secs(60);

/// An empty bucket, and the server that has it.
pub struct S3Bucket {
    address: SocketAddrV4,
    process: Process,
}

impl S3Bucket {
    /// Starts the server and makes the bucket.
    pub fn start_server_and_create_bucket(folder: &Folder) -> Result<S3Bucket> {
        let moto = binary("claviger-backup")?.with_file_name("../tools/moto");
        moto.is_dir().then_some(()).context(format!("{} is missing; run `make setup` first", moto.display()))?;
        let address = ports::free()?;
        let mut command = Command::new("python3");
        command.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &address.port().to_string()]);
        let process = Process::start(folder, "moto", command.env("PYTHONPATH", moto))?;
        let bucket = S3Bucket { address, process };
        let started = Instant::now();
        while !bucket.put("/keys", "").is_ok_and(|response| response.contains(" 200 OK")) {
            if started.elapsed() > READY_WITHIN {
                let log = std::fs::read_to_string(bucket.process.log())?;
                return Err(HarnessError::new(format!("moto did not create the bucket: {log}")));
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(bucket)
    }

    /// Where backups go.
    pub fn url(&self) -> &'static str {
        "s3://keys/prod"
    }

    /// The environment variables with which a program reaches the bucket.
    pub fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ALLOW_HTTP", "true".into()),
            ("AWS_ACCESS_KEY_ID", "backups".into()),
            ("AWS_SECRET_ACCESS_KEY", "of no worth".into()),
        ]
    }

    /// Runs `claviger-backup` against this bucket, with the environment of `tool`.
    pub fn run_backup_command(&self, tool: &Tool, args: &[&str]) -> Result<()> {
        let mut command = Command::new(binary("claviger-backup")?);
        tool.apply_env_to(&mut command).envs(self.environment()).env("CLAVIGER_BACKUP_TO", self.url()).args(args);
        let out = command.output().context("claviger-backup")?;
        let output = String::from_utf8_lossy(&out.stderr);
        out.status.success().then_some(()).context(format!("claviger-backup {}: {output}", args.join(" ")))
    }

    /// From now on, the bucket keeps deleted objects as old versions.
    pub fn enable_versioning(&self) -> Result<()> {
        let response = self
            .put("/keys?versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")?;
        response.contains(" 200 OK").then_some(()).context(response)
    }

    fn put(&self, path: &str, body: &str) -> Result<String> {
        let mut stream = TcpStream::connect(self.address)?;
        let head = format!("host: {}\r\nconnection: close\r\ncontent-length: {}", self.address, body.len());
        write!(stream, "PUT {path} HTTP/1.1\r\n{head}\r\n\r\n{body}")?;

        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}
