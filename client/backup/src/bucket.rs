//! The settings of a bucket, from environment variables, and the clients that use them.

use crate::failure::{BackupFailure, storage_failure};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectMeta, ObjectStore, ObjectStoreScheme, RetryConfig};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// How long a server may be silent before it answers, or while it sends an object.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The slowest expected upload speed. An upload's timeout is extended by its size divided by this speed.
const UPLOAD_BYTES_PER_SECOND: u64 = 2_000;
/// Longest time for one request. It is enough to upload two parts concurrently at 10 kB per second.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1_800);
/// How many times a request is retried before the backup fails. The next backup tries again.
const RETRIES: usize = 5;

/// Alternative groups of environment variables that hold credentials. All variables of at least one group must be set.
type CredentialGroups = &'static [&'static [&'static str]];
const AMAZON: CredentialGroups = &[
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", TOKEN_FILE],
];
const GOOGLE: CredentialGroups =
    &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]];
const AZURE: CredentialGroups = &[
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_SAS_KEY"],
    &["AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET"],
    &["AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
];
const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const S3_ENDPOINTS: &[&str] = &["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"];
/// Variables whose names have one of these suffixes hold a URL.
const URL_SUFFIXES: &[&str] =
    &["_ENDPOINT", "_ENDPOINT_URL", "_URL_S3", "_URL_STS", "_BASE_URL", "_FULL_URI", "_AUTHORITY_HOST"];

/// A client of any of the three clouds.
pub trait BucketClient: ObjectStore + PaginatedListStore {}
impl<T: ObjectStore + PaginatedListStore> BucketClient for T {}

#[derive(Clone, Copy, PartialEq)]
pub enum Cloud {
    Amazon,
    Google,
    Azure,
}

/// A bucket of Amazon S3, Google Cloud Storage or Azure Blob Storage, with checked settings.
pub struct Bucket {
    pub cloud: Cloud,
    /// The path of the backups in the bucket.
    pub folder: Path,
    url: Url,
    settings: BTreeMap<String, String>,
}

impl Bucket {
    /// If `instance_identity` is true and no credentials are set, the cloud is asked for this machine's credentials.
    pub fn new(url: Url, environment: &[(String, String)], instance_identity: bool) -> Result<Bucket, BackupFailure> {
        let (cloud, folder, credentials, settings) = match ObjectStoreScheme::parse(&url) {
            Ok((ObjectStoreScheme::AmazonS3, folder)) => {
                (Cloud::Amazon, folder, AMAZON, settings_from_env::<AmazonS3ConfigKey>("AWS_", environment))
            }
            Ok((ObjectStoreScheme::GoogleCloudStorage, folder)) => {
                (Cloud::Google, folder, GOOGLE, settings_from_env::<GoogleConfigKey>("GOOGLE_", environment))
            }
            Ok((ObjectStoreScheme::MicrosoftAzure, folder)) => {
                (Cloud::Azure, folder, AZURE, settings_from_env::<AzureConfigKey>("AZURE_", environment))
            }
            _ => {
                let wanted = "must be a folder, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER";
                return Err(BackupFailure::new(url, wanted)
                    .with_hint("for an S3-compatible service, use s3://BUCKET/FOLDER and set AWS_ENDPOINT_URL"));
            }
        };

        let is_complete = |group: &&[&str]| group.iter().all(|name| settings.contains_key(*name));
        if !instance_identity && !credentials.iter().any(is_complete) {
            let groups: Vec<String> = credentials.iter().map(|group| group.join(" with ")).collect();
            return Err(BackupFailure::new(url, "there are no credentials").with_hint(format!(
                "set {}; or give --instance-identity, if the cloud gives this machine an identity",
                groups.join(", or ")
            )));
        }

        validate_settings(&settings)?;
        Ok(Bucket { cloud, folder, url, settings })
    }

    /// Creates a client whose timeouts allow for uploading `upload_bytes` at once. If `checksum` is true, uploads to S3 carry a checksum.
    /// Does not connect yet.
    pub fn new_client(&self, upload_bytes: u64, checksum: bool) -> Result<Arc<dyn BucketClient>, BackupFailure> {
        // The read timeout runs from the start of a request, so it must include the upload time. TCP detects a dead link before this
        // timeout expires.
        let wait = REQUEST_TIME_MAX.min(IDLE_TIMEOUT + Duration::from_secs(upload_bytes / UPLOAD_BYTES_PER_SECOND));
        let options = ClientOptions::new().with_timeout_disabled().with_read_timeout(wait);
        let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };

        macro_rules! build {
            ($builder:expr) => {{
                let mut builder = $builder.with_url(self.url.as_str()).with_client_options(options).with_retry(retry);
                for (name, value) in &self.settings {
                    let key = name.to_ascii_lowercase().parse().map_err(|e| storage_failure(name, &e))?;
                    builder = builder.with_config(key, value);
                }
                Ok(Arc::new(builder.build().map_err(|e| storage_failure(&self.url, &e))?))
            }};
        }

        match self.cloud {
            Cloud::Amazon if checksum => build!(AmazonS3Builder::new().with_checksum_algorithm(Checksum::SHA256)),
            Cloud::Amazon => build!(AmazonS3Builder::new()),
            Cloud::Google => build!(GoogleCloudStorageBuilder::new()),
            Cloud::Azure => build!(MicrosoftAzureBuilder::new()),
        }
    }

    /// Lists the objects in the folder. The list may omit objects that this program did not write.
    pub async fn list(&self, client: &dyn BucketClient) -> object_store::Result<Vec<ObjectMeta>> {
        match client.list_with_delimiter(Some(&self.folder)).await {
            Err(object_store::Error::InvalidPath { .. }) => {}
            listed => return listed.map(|listed| listed.objects),
        }

        // One name with a control character makes the whole listing fail. So list only the names that start with "20": a backup's name
        // starts with the year. This is only a fallback, because an access policy may forbid listing any prefix but the folder itself.
        let prefix = self.folder.clone().join("20");
        let mut objects = Vec::new();
        let mut page_token = None;
        loop {
            let options = PaginatedListOptions { delimiter: Some("/".into()), page_token, ..Default::default() };
            let page = client.list_paginated(Some(prefix.as_ref()), options).await?;
            objects.extend(page.result.objects);
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(objects);
            }
        }
    }
}

/// Returns the variables whose names parse as a `Key`, and strips the line endings that `echo` and Windows add.
fn settings_from_env<Key: FromStr>(prefix: &str, environment: &[(String, String)]) -> BTreeMap<String, String> {
    let is_known = |name: &str| name.starts_with(prefix) && name.to_ascii_lowercase().parse::<Key>().is_ok();
    let set = environment.iter().filter(|(name, value)| is_known(name) && !value.trim().is_empty());
    set.map(|(name, value)| (name.clone(), value.trim().to_owned())).collect()
}

/// Refuses values that are invalid in a URL or a header, because `object_store` panics on them. Errors never include the value.
fn validate_settings(settings: &BTreeMap<String, String>) -> Result<(), BackupFailure> {
    let has_endpoint = S3_ENDPOINTS.iter().any(|name| settings.contains_key(*name));
    for (name, value) in settings {
        let is_document = name == "GOOGLE_SERVICE_ACCOUNT_KEY" || name.ends_with("_CERTIFICATE");
        if !is_document && value.contains(char::is_control) {
            return Err(BackupFailure::new(name, "has a line break or another control character in it")
                .with_hint("set it to the value alone, on one line"));
        }

        if URL_SUFFIXES.iter().any(|end| name.ends_with(end)) && !name.contains("_USE_") && !is_http_url(value) {
            return Err(BackupFailure::new(name, "is not a URL that starts with https:// or http://")
                .with_hint("write it as https://HOST or https://HOST:PORT, without quotes"));
        }

        if name.ends_with("_REGION") && !has_endpoint && !value.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
            return Err(BackupFailure::new(name, "is not the name of a region")
                .with_hint("write it as eu-central-1, without quotes"));
        }
    }

    let token_file = settings.get(TOKEN_FILE).filter(|_| !settings.contains_key("AWS_ACCESS_KEY_ID"));
    let token = token_file.and_then(|file| std::fs::read(file).ok());
    if token.is_some_and(|token| token.iter().any(u8::is_ascii_control)) {
        return Err(BackupFailure::new(TOKEN_FILE, "the token in this file has a line break")
            .with_hint("write it with `printf %s`"));
    }
    Ok(())
}

/// Checks more strictly than `Url`, which silently repairs `http:host` and escapes spaces.
fn is_http_url(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~:/?@[]%&=+,".contains(c);
    let has_scheme = text.split_once("://").is_some_and(|(scheme, rest)| {
        ["http", "https"].contains(&scheme.to_ascii_lowercase().as_str()) && !rest.starts_with('/')
    });
    has_scheme && text.chars().all(is_allowed) && Url::parse(text).is_ok()
}
