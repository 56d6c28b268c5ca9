//! Where backups are stored: a folder, or a bucket of Amazon S3, Google Cloud Storage or Azure Blob Storage. No other
//! file uses `object_store`, except for the texts of its errors.

use crate::failure::{Failure, refused};
use crate::name::BackupName;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    ClientOptions, ObjectStore, ObjectStoreExt, ObjectStoreScheme, PutResult, RetryConfig, WriteMultipart,
};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// Bytes of one part of an upload. S3 accepts 10,000 parts, which is enough for the longest snapshot.
const PART_BYTES: usize = 8 << 20;
/// Parts that are uploaded at once.
const PARTS_AT_ONCE: usize = 2;
/// Longest silence of a server while it accepts a part or sends an object.
const SILENCE: Duration = Duration::from_secs(60);
/// How often a request is repeated before the backup fails. The next backup tries again.
const RETRIES: usize = 5;
/// A file beside the backups with the addresses of the nodes: a restore needs them, and a snapshot does not contain
/// them.
const PEERS: &str = "peers.toml";

/// Environment variables with credentials. One group is enough, but all its variables must be set.
type Groups = &'static [&'static [&'static str]];
const AMAZON: Groups = &[
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const GOOGLE: Groups =
    &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]];
const AZURE: Groups = &[
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_SAS_KEY"],
    &["AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET"],
    &["AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
];

/// Builds the client of one cloud, with its settings from the environment.
macro_rules! bucket {
    ($builder:ty, $url:expr, $settings:expr) => {{
        let options = ClientOptions::new().with_timeout_disabled().with_read_timeout(SILENCE);
        let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };
        let start = <$builder>::new().with_url($url.as_str()).with_client_options(options).with_retry(retry);
        let built = $settings.fold(start, |builder, (name, value)| match name.to_ascii_lowercase().parse() {
            Ok(key) => builder.with_config(key, value),
            Err(_) => builder, // a variable of other programs
        });
        built.build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
    }};
}

/// A folder or a bucket, with the path of the backups in it.
pub struct Destination {
    store: Arc<dyn ObjectStore>,
    folder: Path,
    /// As it was given, for messages.
    given: String,
    kind: Kind,
}

enum Kind {
    /// With the device that it was on when it was opened.
    Folder { path: PathBuf, device: u64 },
    /// `names_versions`: an upload gets a version only if the bucket keeps versions. Google gives one to every object.
    Bucket { names_versions: bool },
}

impl Destination {
    /// Opens `to`: a path, or a URL such as `s3://bucket/folder`. Does not connect yet. `environment` has the settings
    /// and credentials of a cloud. `instance_identity`: without credentials, ask the cloud for those of this machine.
    pub fn open(to: &str, environment: &[(String, String)], instance_identity: bool) -> Result<Destination, Failure> {
        let Some(url) = Url::parse(to).ok().filter(|_| to.contains("://")) else { return Destination::folder(to, to) };
        if url.scheme() == "file" {
            let path = url.to_file_path().map_err(|()| Failure::at(to, "wanted file:///PATH"))?;
            return Destination::folder(to, path);
        }
        let unknown =
            || Failure::at(to, "wanted a folder, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER");
        let (scheme, folder) = ObjectStoreScheme::parse(&url).map_err(|_| unknown())?;
        let settings = |prefix: &'static str| {
            let ours = environment.iter().filter(move |(name, value)| name.starts_with(prefix) && !value.is_empty());
            ours.map(|(name, value)| (name.clone(), value.clone()))
        };
        let has_credentials = |groups: Groups| {
            let set = |name: &&str| environment.iter().any(|(known, value)| known == name && !value.is_empty());
            if instance_identity || groups.iter().any(|group| group.iter().all(set)) {
                return Ok(());
            }
            let groups: Vec<String> = groups.iter().map(|group| group.join(" with ")).collect();
            Err(Failure::at(to, "there are no credentials").next(format!(
                "set {}; or give --instance-identity, if the cloud gives this machine an identity",
                groups.join(", or ")
            )))
        };
        let store = match scheme {
            ObjectStoreScheme::AmazonS3 => {
                has_credentials(AMAZON).map(|()| bucket!(AmazonS3Builder, url, settings("AWS_")))
            }
            ObjectStoreScheme::GoogleCloudStorage => {
                has_credentials(GOOGLE).map(|()| bucket!(GoogleCloudStorageBuilder, url, settings("GOOGLE_")))
            }
            ObjectStoreScheme::MicrosoftAzure => {
                has_credentials(AZURE).map(|()| bucket!(MicrosoftAzureBuilder, url, settings("AZURE_")))
            }
            _ => Err(unknown()),
        }?;
        let kind = Kind::Bucket { names_versions: scheme != ObjectStoreScheme::GoogleCloudStorage };
        Ok(Destination {
            store: store.map_err(|e| refused(to, &e))?,
            folder,
            given: to.trim_end_matches('/').into(),
            kind,
        })
    }

    /// The folder must exist: if its disk is not mounted, a new folder would be on another disk.
    fn folder(given: &str, path: impl AsRef<std::path::Path>) -> Result<Destination, Failure> {
        let kind = Kind::Folder { path: path.as_ref().to_owned(), device: device_of(given, path.as_ref())? };
        let store = LocalFileSystem::new_with_prefix(path).map_err(|e| refused(given, &e))?.with_fsync(true);
        Ok(Destination {
            store: Arc::new(store),
            folder: Path::default(),
            given: given.trim_end_matches('/').into(),
            kind,
        })
    }

    /// Fails if a folder has vanished since it was opened: `object_store` would make it again, on the wrong disk.
    fn check_in_place(&self) -> Result<(), Failure> {
        let Kind::Folder { path, device } = &self.kind else { return Ok(()) };
        // A disk that was mounted again may have another number, but it has the file of earlier backups.
        if device_of(&self.given, path)? != *device && !path.join(PEERS).exists() {
            return Err(Failure::at(&self.given, "is now on another disk, which has no backups")
                .next("mount the disk that has them; or start the program again, to use this one"));
        }
        Ok(())
    }

    /// The place of a backup, for messages.
    pub fn place(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.given)
    }

    /// All backups with their lengths in bytes, the oldest first.
    pub async fn list(&self) -> Result<Vec<(BackupName, u64)>, Failure> {
        self.check_in_place()?;
        let listed = self.store.list_with_delimiter(Some(&self.folder)).await.map_err(|e| refused(&self.given, &e))?;
        let backup = |object: object_store::ObjectMeta| Some((object.location.filename()?.parse().ok()?, object.size));
        let mut backups: Vec<(BackupName, u64)> = listed.objects.into_iter().filter_map(backup).collect();
        backups.sort_unstable();
        Ok(backups)
    }

    /// Uploads a file. The backup becomes visible only when it is complete. True if the bucket keeps versions.
    pub async fn put(&self, name: &BackupName, mut file: &File) -> Result<bool, Failure> {
        self.check_in_place()?;
        let is_versioned = |put: PutResult| {
            matches!(self.kind, Kind::Bucket { names_versions: true })
                && put.version.is_some_and(|version| version != "null")
        };
        let failed = |e| refused(self.place(name), &e);
        let path = self.folder.clone().join(name.to_string());
        let upload = self.store.put_multipart(&path).await.map_err(failed)?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        loop {
            let mut part = Vec::new();
            let read = (&mut file).take(PART_BYTES as u64).read_to_end(&mut part);
            let ready = upload.wait_for_capacity(PARTS_AT_ONCE).await;
            let failure = match (read, ready) {
                (Ok(0), Ok(())) => return upload.finish().await.map(is_versioned).map_err(failed),
                (Ok(_), Ok(())) => {
                    upload.put(part.into());
                    continue;
                }
                (Err(unread), _) => Failure::at("the snapshot on this host", unread),
                (Ok(_), Err(refusal)) => failed(refusal),
            };
            upload.abort().await.ok(); // only the first failure is reported
            return Err(failure);
        }
    }

    pub async fn get(&self, name: &BackupName) -> Result<impl Stream<Item = Result<Bytes, Failure>> + Unpin, Failure> {
        let place = self.place(name);
        let object =
            self.store.get(&self.folder.clone().join(name.to_string())).await.map_err(|e| refused(&place, &e))?;
        Ok(object.into_stream().map_err(move |e| refused(&place, &e)).boxed())
    }

    pub async fn delete(&self, name: &BackupName) -> Result<(), Failure> {
        let deleted = self.store.delete(&self.folder.clone().join(name.to_string())).await;
        deleted.map_err(|e| refused(self.place(name), &e))
    }

    /// Saves the addresses of the nodes, in place of the earlier ones.
    pub async fn put_peers(&self, peers: String) -> Result<(), Failure> {
        self.check_in_place()?;
        let put = self.store.put(&self.folder.clone().join(PEERS), peers.into()).await;
        put.map(drop).map_err(|e| refused(self.place(PEERS), &e))
    }

    /// The addresses of the nodes when the last backup was made, if they are known.
    pub async fn peers(&self) -> Option<String> {
        let bytes = self.store.get(&self.folder.clone().join(PEERS)).await.ok()?.bytes().await.ok()?;
        String::from_utf8(bytes.into()).ok()
    }
}

fn device_of(given: &str, folder: &std::path::Path) -> Result<u64, Failure> {
    let found = folder.metadata().ok().filter(std::fs::Metadata::is_dir);
    let missing = || Failure::at(given, "there is no such folder").next("create it, or mount the disk that has it");
    found.map(|folder| folder.dev()).ok_or_else(missing)
}
