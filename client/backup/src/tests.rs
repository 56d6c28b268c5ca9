//! Backups of a released snapshot, to a folder and to buckets that fail in every way that buckets do.

use crate::backup::{self, Backup};
use crate::destination::Destination;
use crate::failure::Failure;
use crate::retention::Retention;
use crate::storage::{Answer, Storage};
use bytes::Bytes;
use claviger_core::lineage::Named;
use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

/// A snapshot that the first release saved.
fn released() -> Vec<u8> {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/format-1/cluster.tar.gz");
    let unpacked = Command::new("tar").args(["-xzOf", archive, "cluster/after.snapshot"]).output().unwrap();
    assert!(unpacked.status.success());
    unpacked.stdout
}

/// A snapshot as a node sends it.
fn sent(file: &[u8]) -> impl futures_util::Stream<Item = Result<Bytes, Failure>> + Unpin {
    futures_util::stream::iter(file.chunks(100_000).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect::<Vec<_>>())
}

async fn keep(file: &[u8], to: &Destination) -> Result<Backup, Failure> {
    let retention = Retention { every: Some(Duration::from_secs(3_600)), ..Retention::default() };
    backup::keep(sent(file), to, None, &retention).await
}

fn said(failure: &Failure) -> String {
    failure.to_string()
}

#[tokio::test]
async fn a_backup_lies_in_the_folder_as_it_was_sent_and_old_ones_go() {
    let folder = tempfile::tempdir().unwrap();
    let to = Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap();
    let file = released();
    let made = keep(&file, &to).await.unwrap();
    assert_eq!((made.bytes, made.deleted, made.later), (file.len() as u64, 0, None));
    assert_eq!(fs::read(folder.path().join(made.name.to_string())).unwrap(), file);
    assert!(SystemTime::now().duration_since(made.name.time()).unwrap() < Duration::from_secs(60));

    fs::remove_file(folder.path().join(made.name.to_string())).unwrap();
    let old = |hours: u64| crate::name::BackupName { seconds: made.name.seconds - hours * 3_600, ..made.name.clone() };
    (2..=8).for_each(|hours| fs::write(folder.path().join(old(hours).to_string()), "").unwrap());
    fs::write(folder.path().join("letter.txt"), "no backup").unwrap();
    let again = keep(&file, &to).await.unwrap();
    assert_eq!(again.deleted, 1);
    let left = to.list().await.unwrap();
    assert_eq!((left.len(), &left[0].0, &left[6]), (7, &old(7), &(again.name, file.len() as u64)));
    assert!(folder.path().join("letter.txt").exists());
}

#[tokio::test]
async fn refuses_a_snapshot_that_is_cut_off_flipped_newer_or_of_another_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let to = Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap();
    let file = released();
    let (mut flipped, mut newer) = (file.clone(), file.clone());
    flipped[200_000] ^= 1;
    newer[9] = 2;
    for (spoilt, why) in [(&file[..300_000], "ends too early"), (&flipped, "was changed"), (&newer, "a newer release")]
    {
        let failure = keep(spoilt, &to).await.unwrap_err();
        assert!(said(&failure).contains(why), "{failure}");
    }
    let other: Named = "00000 00000 00000 00000 00000".parse().unwrap();
    let failure = backup::keep(sent(&file), &to, Some(&other), &Retention::default()).await.unwrap_err();
    assert!(said(&failure).contains("of another cluster"), "{failure}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "nothing was written there");
    keep(&file, &to).await.unwrap();
}

#[tokio::test]
async fn nothing_is_deleted_where_another_cluster_or_a_later_state_lies() {
    let folder = tempfile::tempdir().unwrap();
    let to = Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap();
    let file = released();
    let first = keep(&file, &to).await.unwrap().name;
    let foreign = "2020-01-03T04-00-00Z.c00000000.g1.r1.s1.snapshot";
    fs::write(folder.path().join(foreign), "").unwrap();
    let failure = keep(&file, &to).await.unwrap_err();
    assert!(said(&failure).contains(foreign) && said(&failure).contains("another cluster"), "{failure}");
    fs::remove_file(folder.path().join(foreign)).unwrap();

    let later = crate::name::BackupName { seconds: first.seconds - 7_200, revision: first.revision + 1, ..first };
    fs::write(folder.path().join(later.to_string()), "").unwrap();
    let made = keep(&file, &to).await.unwrap();
    assert_eq!((made.deleted, made.later), (0, Some(later)));
}

#[test]
fn refuses_destinations_that_are_not_there_or_have_no_credentials() {
    let refused = |to: &str, environment: &[(&str, &str)]| {
        let environment: Vec<_> = environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        Destination::open(to, &environment, false).err().map(|failure| said(&failure)).unwrap_or_default()
    };
    for (to, why) in [
        ("/no/such/folder", "there is no such folder"),
        ("file:///no/such/folder", "there is no such folder"),
        ("file://no/such/folder", "wanted file:///PATH"),
        ("ftp://example.org/backups", "wanted a folder, s3://"),
        ("https://example.org/backups", "wanted a folder, s3://"),
        ("s3://bucket/backups", "AWS_ACCESS_KEY_ID with AWS_SECRET_ACCESS_KEY"),
        ("gs://bucket/backups", "GOOGLE_APPLICATION_CREDENTIALS"),
        ("az://container/backups", "AZURE_STORAGE_ACCOUNT_KEY"),
    ] {
        assert!(refused(to, &[("AWS_ACCESS_KEY_ID", "")]).contains(why), "{to}: {}", refused(to, &[]));
    }
    assert_eq!(refused("s3://bucket/backups", &[("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")]), "");
    let azure = [("AZURE_STORAGE_ACCOUNT_NAME", "acme"), ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")];
    assert_eq!(refused("az://container/backups", &azure), "");
}

fn bucket(storage: &Storage) -> Destination {
    bucket_waiting(storage, "60s")
}

fn bucket_waiting(storage: &Storage, silence: &str) -> Destination {
    let settings = [
        ("AWS_READ_TIMEOUT", silence),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", &storage.address),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Destination::open("s3://bucket/backups", &settings, false).unwrap()
}

#[tokio::test]
async fn a_bucket_holds_the_backup_and_gives_it_back() {
    let storage = Storage::start(|_| Answer::Good);
    let (file, to) = (released(), bucket(&storage));
    let made = keep(&file, &to).await.unwrap();
    assert_eq!(made.bytes, file.len() as u64);
    assert_eq!(storage.object().unwrap(), file);
}

#[tokio::test]
async fn refuses_a_bucket_that_is_forbidden_full_or_wants_newer_credentials() {
    let file = released();
    for (request, status, code, next) in [
        ("GET /bucket?", 403, "AccessDenied", "list, write and read there"),
        ("PUT /bucket/backups/", 403, "AccessDenied", "list, write and read there"),
        ("PUT /bucket/backups/", 403, "QuotaExceeded", "make room there"),
        ("GET /bucket?", 400, "ExpiredToken", "new credentials"),
        ("GET /bucket?", 404, "NoSuchBucket", "check --to"),
    ] {
        let storage = Storage::start(move |line| match line.starts_with(request) {
            true => Answer::Refusal(status, code),
            false => Answer::Good,
        });
        let failure = keep(&file, &bucket(&storage)).await.unwrap_err();
        let said = said(&failure);
        assert!(said.contains(&format!("{code}: no")) && said.contains(next), "{said}");
        assert!(!said.contains("secret") && !said.contains("Signature"), "{said}");
        assert!(storage.object().is_none(), "{request}: nothing appears there");
    }
}

#[tokio::test]
async fn refuses_a_bucket_that_is_gone_in_the_middle_or_gives_back_something_else() {
    let file = released();
    let storage = Storage::start(|line| if line.starts_with("PUT ") { Answer::Gone } else { Answer::Good });
    let failure = keep(&file, &bucket(&storage)).await.unwrap_err();
    assert!(said(&failure).contains("check --to and the way there"), "{failure}");
    assert!(storage.object().is_none());

    let storage = Storage::start(|line| if line.starts_with("GET /bucket/") { Answer::Flipped } else { Answer::Good });
    let failure = keep(&file, &bucket(&storage)).await.unwrap_err();
    assert!(said(&failure).contains("read back, it is not what was uploaded"), "{failure}");
    assert!(storage.object().is_none(), "it was deleted there");
}

#[tokio::test]
async fn refuses_a_bucket_that_is_too_slow() {
    let storage = Storage::start(|line| if line.starts_with("PUT ") { Answer::Silent } else { Answer::Good });
    let failure = keep(&released(), &bucket_waiting(&storage, "1s")).await.unwrap_err();
    assert!(said(&failure).contains("too slow"), "{failure}");
    assert!(storage.object().is_none());
}

#[tokio::test]
async fn refuses_a_folder_that_has_vanished_and_does_not_make_it_again() {
    let disk = tempfile::tempdir().unwrap();
    let folder = disk.path().join("backups");
    fs::create_dir(&folder).unwrap();
    let (file, to) = (released(), Destination::open(folder.to_str().unwrap(), &[], false).unwrap());
    keep(&file, &to).await.unwrap();
    fs::rename(&folder, disk.path().join("unmounted")).unwrap();
    let failure = keep(&file, &to).await.unwrap_err();
    assert!(said(&failure).contains("mount the disk") && !folder.exists(), "{failure}");
    fs::rename(disk.path().join("unmounted"), &folder).unwrap();
    keep(&file, &to).await.unwrap();
}

#[tokio::test]
async fn an_upload_that_cannot_be_read_back_is_a_failure_and_stays() {
    let storage =
        Storage::start(
            |line| if line.starts_with("GET /bucket/") { Answer::Refusal(503, "SlowDown") } else { Answer::Good },
        );
    let failure = keep(&released(), &bucket(&storage)).await.unwrap_err();
    assert!(said(&failure).contains("uploaded and kept, but not read back"), "{failure}");
    assert_eq!(storage.object().unwrap(), released());
}

#[tokio::test]
async fn a_bucket_with_versions_is_noticed() {
    let (plain, versioned) = (Storage::start(|_| Answer::Good), Storage::start(|_| Answer::Versioned));
    assert!(!keep(&released(), &bucket(&plain)).await.unwrap().versioned);
    assert!(keep(&released(), &bucket(&versioned)).await.unwrap().versioned);
}
