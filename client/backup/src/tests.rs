//! Backups of a released snapshot, to a folder and to buckets that fail in every way that buckets do.

use crate::backup::{self, Backup, BackupReason};
use crate::destination::{Destination, PART_BYTES};
use crate::failure::{BackupFailure, storage_failure};
use crate::fake_s3::{FakeResponse, FakeS3};
use crate::name::BackupName;
use crate::retention::Retention;
use bytes::Bytes;
use claviger_core::cluster::lineage::LineageArg;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

/// A snapshot that the first release saved.
fn released_snapshot() -> Vec<u8> {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/format-1/cluster.tar.gz");
    let unpacked = Command::new("tar").args(["-xzOf", archive, "cluster/after.snapshot"]).output().unwrap();
    assert!(unpacked.status.success());
    unpacked.stdout
}

/// A snapshot as a node sends it.
fn snapshot_stream(file: &[u8]) -> impl futures_util::Stream<Item = Result<Bytes, BackupFailure>> + Unpin {
    futures_util::stream::iter(file.chunks(100_000).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect::<Vec<_>>())
}

async fn store_and_prune_after_an_hour(file: &[u8], to: &Destination) -> Result<Backup, BackupFailure> {
    let retention = Retention { every: Some(Duration::from_secs(3_600)), ..Retention::default() };
    backup::store_verify_and_prune(snapshot_stream(file), to, None, &retention, BackupReason::Schedule, None).await
}

fn failure_text(failure: &BackupFailure) -> String {
    failure.to_string()
}

#[tokio::test]
async fn folder_stores_backup_unchanged_and_prunes_old_ones() {
    let folder = tempfile::tempdir().unwrap();
    let to = Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap();
    let file = released_snapshot();
    let stored = store_and_prune_after_an_hour(&file, &to).await.unwrap();
    assert_eq!((stored.bytes, stored.deleted, stored.later), (file.len() as u64, 0, None));
    assert_eq!(fs::read(folder.path().join(stored.name.to_string())).unwrap(), file);
    assert!(SystemTime::now().duration_since(stored.name.time()).unwrap() < Duration::from_secs(60));

    fs::remove_file(folder.path().join(stored.name.to_string())).unwrap();
    let old = |hours: u64| BackupName { seconds: stored.name.seconds - hours * 3_600, ..stored.name.clone() };
    (2..=8).for_each(|hours| fs::write(folder.path().join(old(hours).to_string()), "").unwrap());
    fs::write(folder.path().join("letter.txt"), "no backup").unwrap();
    let again = store_and_prune_after_an_hour(&file, &to).await.unwrap();
    assert_eq!(again.deleted, 1);
    let left = to.list().await.unwrap();
    assert_eq!((left.len(), &left[0].name, &left[6].name, left[6].bytes), (7, &old(7), &again.name, file.len() as u64));
    assert!(folder.path().join("letter.txt").exists());
}

#[tokio::test]
async fn refuses_a_snapshot_that_is_cut_off_flipped_newer_or_of_another_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let to = Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap();
    let file = released_snapshot();
    let (mut flipped, mut newer) = (file.clone(), file.clone());
    flipped[200_000] ^= 1;
    newer[9] = 2;
    for (spoilt, why) in [(&file[..300_000], "ends too early"), (&flipped, "was changed"), (&newer, "a newer release")]
    {
        let failure = store_and_prune_after_an_hour(spoilt, &to).await.unwrap_err();
        assert!(failure_text(&failure).contains(why), "{failure}");
    }
    let other: LineageArg = "00000 00000 00000 00000 00000".parse().unwrap();
    let failure = backup::store_verify_and_prune(
        snapshot_stream(&file),
        &to,
        Some(&other),
        &Retention::default(),
        BackupReason::Schedule,
        None,
    )
    .await
    .unwrap_err();
    assert!(failure_text(&failure).contains("belongs to another cluster"), "{failure}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "nothing was written there");
    store_and_prune_after_an_hour(&file, &to).await.unwrap();
}

#[tokio::test]
async fn nothing_is_pruned_beside_foreign_or_later_backups() {
    let folder = tempfile::tempdir().unwrap();
    let to = Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap();
    let file = released_snapshot();
    let first = store_and_prune_after_an_hour(&file, &to).await.unwrap().name;
    let foreign = "2020-01-03T04-00-00Z.c00000000.g1.r1.s1.snapshot";
    fs::write(folder.path().join(foreign), "").unwrap();
    let failure = store_and_prune_after_an_hour(&file, &to).await.unwrap_err();
    assert!(
        failure_text(&failure).contains(foreign) && failure_text(&failure).contains("another cluster"),
        "{failure}"
    );
    fs::remove_file(folder.path().join(foreign)).unwrap();

    let later = BackupName { seconds: first.seconds - 7_200, revision: first.revision + 1, ..first };
    fs::write(folder.path().join(later.to_string()), "").unwrap();
    let stored = store_and_prune_after_an_hour(&file, &to).await.unwrap();
    assert_eq!((stored.deleted, stored.later), (0, Some(later)));
}

#[test]
fn refuses_destinations_that_are_not_there_or_have_no_credentials() {
    let refused = |to: &str, environment: &[(&str, &str)]| {
        let environment: Vec<_> = environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        Destination::open(to, &environment, false).err().map(|failure| failure_text(&failure)).unwrap_or_default()
    };
    for (to, why) in [
        ("/no/such/folder", "there is no such folder"),
        ("file:///no/such/folder", "there is no such folder"),
        ("file://no/such/folder", "must have the form file:///PATH"),
        ("ftp://example.org/backups", "must be a folder, s3://"),
        ("https://example.org/backups", "must be a folder, s3://"),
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

fn open_bucket(storage: &FakeS3) -> Destination {
    open_bucket_with(storage, &[]).unwrap()
}

/// `changed` replace the usual settings.
fn open_bucket_with(storage: &FakeS3, changed: &[(&str, &str)]) -> Result<Destination, BackupFailure> {
    let usual = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", &storage.address),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let settings: Vec<_> = usual.iter().chain(changed).map(|(name, value)| ((*name).into(), (*value).into())).collect();
    Destination::open("s3://bucket/backups", &settings, false)
}

fn backup_name_hours_before(name: &BackupName, hours: u64) -> BackupName {
    BackupName { seconds: name.seconds - hours * 3_600, ..name.clone() }
}

#[tokio::test]
async fn bucket_stores_backup_unchanged() {
    let storage = FakeS3::start(|_| FakeResponse::Good);
    let (file, to) = (released_snapshot(), open_bucket(&storage));
    let stored = store_and_prune_after_an_hour(&file, &to).await.unwrap();
    assert_eq!(stored.bytes, file.len() as u64);
    assert_eq!(storage.first_backup().unwrap(), file);
}

#[tokio::test]
async fn refuses_a_bucket_that_is_forbidden_full_or_wants_newer_credentials() {
    let file = released_snapshot();
    for (request, status, code, next) in [
        ("GET /bucket?", 403, "AccessDenied", "list, write and read there"),
        ("PUT /bucket/backups/", 403, "AccessDenied", "list, write and read there"),
        ("PUT /bucket/backups/", 403, "QuotaExceeded", "make room there"),
        ("GET /bucket?", 400, "ExpiredToken", "new credentials"),
        ("GET /bucket?", 403, "RequestTimeTooSkewed", "clocks"),
        ("GET /bucket?", 400, "AuthorizationHeaderMalformed", "AWS_REGION"),
        ("GET /bucket?", 404, "NoSuchBucket", "check --to"),
    ] {
        let storage = FakeS3::start(move |line| match line.starts_with(request) {
            true => FakeResponse::Refusal(status, code),
            false => FakeResponse::Good,
        });
        let failure = store_and_prune_after_an_hour(&file, &open_bucket(&storage)).await.unwrap_err();
        let text = failure_text(&failure);
        assert!(text.contains(&format!("{code}: no")) && text.contains(next), "{text}");
        assert!(!text.contains("secret") && !text.contains("Signature"), "{text}");
        assert!(storage.first_backup().is_none(), "{request}: nothing appears there");
    }
}

#[tokio::test]
async fn refuses_a_bucket_that_disconnects_or_corrupts_the_backup() {
    let file = released_snapshot();
    let storage = FakeS3::start(|line| if line.starts_with("PUT ") { FakeResponse::Gone } else { FakeResponse::Good });
    let failure = store_and_prune_after_an_hour(&file, &open_bucket(&storage)).await.unwrap_err();
    assert!(failure_text(&failure).contains("check --to and the network connection"), "{failure}");
    assert!(storage.first_backup().is_none());

    let storage =
        FakeS3::start(|line| if line.starts_with("GET /bucket/") { FakeResponse::Flipped } else { FakeResponse::Good });
    let failure = store_and_prune_after_an_hour(&file, &open_bucket(&storage)).await.unwrap_err();
    assert!(failure_text(&failure).contains("the stored copy differs from the upload"), "{failure}");
    assert!(storage.first_backup().is_none(), "it was deleted there");
}

#[tokio::test]
async fn refuses_a_bucket_that_is_too_slow() {
    let storage =
        FakeS3::start(|line| if line.starts_with("PUT ") { FakeResponse::Silent } else { FakeResponse::Good });
    let failure = store_and_prune_after_an_hour(
        &released_snapshot(),
        &open_bucket_with(&storage, &[("AWS_READ_TIMEOUT", "1s")]).unwrap(),
    )
    .await
    .unwrap_err();
    assert!(failure_text(&failure).contains("too slow"), "{failure}");
    assert!(storage.first_backup().is_none());
}

#[tokio::test]
async fn refuses_a_folder_that_has_vanished_and_does_not_make_it_again() {
    let disk = tempfile::tempdir().unwrap();
    let folder = disk.path().join("backups");
    fs::create_dir(&folder).unwrap();
    let (file, to) = (released_snapshot(), Destination::open(folder.to_str().unwrap(), &[], false).unwrap());
    store_and_prune_after_an_hour(&file, &to).await.unwrap();
    fs::rename(&folder, disk.path().join("unmounted")).unwrap();
    let failure = store_and_prune_after_an_hour(&file, &to).await.unwrap_err();
    assert!(failure_text(&failure).contains("mount the disk") && !folder.exists(), "{failure}");
    fs::rename(disk.path().join("unmounted"), &folder).unwrap();
    store_and_prune_after_an_hour(&file, &to).await.unwrap();
}

#[tokio::test]
async fn upload_that_cannot_be_read_back_fails_but_is_kept() {
    let storage = FakeS3::start(|line| {
        if line.starts_with("GET /bucket/") { FakeResponse::Refusal(503, "SlowDown") } else { FakeResponse::Good }
    });
    let failure = store_and_prune_after_an_hour(&released_snapshot(), &open_bucket(&storage)).await.unwrap_err();
    assert!(failure_text(&failure).contains("uploaded and kept, but not read back"), "{failure}");
    assert_eq!(storage.first_backup().unwrap(), released_snapshot());
}

#[tokio::test]
async fn versioned_bucket_is_detected() {
    let (plain, versioned) = (FakeS3::start(|_| FakeResponse::Good), FakeS3::start(|_| FakeResponse::Versioned));
    assert!(!store_and_prune_after_an_hour(&released_snapshot(), &open_bucket(&plain)).await.unwrap().versioned);
    assert!(store_and_prune_after_an_hour(&released_snapshot(), &open_bucket(&versioned)).await.unwrap().versioned);
}

#[tokio::test]
async fn a_bucket_may_require_checksums_or_refuse_them() {
    let name: BackupName = "2027-01-03T04-00-00Z.c8d2c5f0a.g1.r1.s1.snapshot".parse().unwrap();
    for (locked, bytes) in [(true, 100), (true, PART_BYTES + 100), (false, 100), (false, PART_BYTES + 100)] {
        let storage = FakeS3::start(move |head| match head.contains("x-amz-checksum-") {
            false if locked && head.starts_with("PUT ") => FakeResponse::Refusal(400, "InvalidRequest"),
            true if !locked => FakeResponse::Refusal(400, "InvalidArgument"),
            // A crash would leave its parts behind.
            _ if bytes < PART_BYTES && head.contains("?uploads") => {
                FakeResponse::Refusal(400, "NeedlessMultipartUpload")
            }
            _ => FakeResponse::Good,
        });
        let (to, mut file) = (open_bucket(&storage), tempfile::tempfile().unwrap());
        let content = [b"start".to_vec(), vec![7; bytes]].concat();
        file.write_all(&content).unwrap();
        to.upload_backup(&name, &file).await.unwrap();
        to.put_peers("[peers]".into()).await.unwrap();
        assert!(storage.first_backup().unwrap() == content, "locked: {locked}, {bytes} bytes");
    }
}

#[tokio::test]
async fn settings_are_trimmed_and_errors_name_the_bad_variable() {
    let storage = FakeS3::start(|_| FakeResponse::Good);
    let endpoint = format!("{}\r\n", storage.address);
    let ended = [
        ("AWS_ACCESS_KEY_ID", "id\n"),
        ("AWS_SESSION_TOKEN", "token\r\n"),
        ("AWS_REGION", "us-east-1\r"),
        ("AWS_ENDPOINT_URL", &endpoint),
        ("AWS_OF_ANOTHER_PROGRAM", "a\nb"),
    ];
    open_bucket_with(&storage, &ended).unwrap().list().await.unwrap();
    for (name, value) in [
        ("AWS_SESSION_TOKEN", "secret\nsecret"),
        ("AWS_ENDPOINT_URL", "localhost:9000"),
        ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL_S3", "\"http://127.0.0.1\""),
        ("AWS_ENDPOINT", "http://127.0.0.1/a b"),
    ] {
        let text = failure_text(&open_bucket_with(&storage, &[(name, value)]).err().unwrap());
        assert!(text.contains(&format!("{name}: ")) && !text.contains("secret"), "{text}");
    }
    let failure = open_bucket_with(&storage, &[("AWS_ALLOW_HTTP", "false")]).unwrap().list().await.unwrap_err();
    assert!(failure_text(&failure).contains("AWS_ALLOW_HTTP=true"), "{failure}");
}

#[test]
fn errors_of_tls_and_of_other_clouds_get_their_own_hints() {
    for (error, hint) in [
        ("invalid peer certificate: UnknownIssuer", "SSL_CERT_FILE"),
        ("invalid peer certificate: Expired", "its dates"),
        ("403 Forbidden: <Code>AuthenticationFailed</Code><Detail>Request date header too old</Detail>", "clocks"),
        ("Read-only file system (os error 30)", "ReadWritePaths="),
    ] {
        assert!(storage_failure("there", &io::Error::other(error)).hint.unwrap().contains(hint), "{error}");
    }
}

#[tokio::test]
async fn slow_upload_outlasts_the_idle_timeout() {
    let (arrive, mut arrived) = tokio::sync::mpsc::unbounded_channel();
    let (release, released_put) = mpsc::channel::<()>();
    let storage = FakeS3::start(move |head| {
        if head.starts_with("PUT ") {
            arrive.send(()).unwrap();
            released_put.recv().ok();
        }
        FakeResponse::Good
    });
    let (file, to) = (released_snapshot(), open_bucket(&storage));
    let slow_link = async {
        arrived.recv().await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(75)).await;
        tokio::time::resume();
        tokio::task::yield_now().await;
        drop(release);
    };
    tokio::join!(store_and_prune_after_an_hour(&file, &to), slow_link).0.unwrap();
    assert!(arrived.try_recv().is_err(), "the upload was not started again");
}

#[tokio::test]
async fn cleanup_removes_only_abandoned_partial_files() {
    let folder = tempfile::tempdir().unwrap();
    let (file, to) = (released_snapshot(), Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap());
    let first = store_and_prune_after_an_hour(&file, &to).await.unwrap().name;
    let (crashed, written) =
        (format!("{}#1", backup_name_hours_before(&first, 3)), format!("{}#1", backup_name_hours_before(&first, 2)));
    let files: [(&[u8], u64, bool); 6] = [
        (b"Icon\r", 2, true),
        (b"Pr\xfcfung.txt", 2, true),
        (b"letter#1", 2, true),
        (written.as_bytes(), 0, true),
        (crashed.as_bytes(), 2, false),
        (b"peers.toml#1", 2, false),
    ];
    let path = |name| folder.path().join(OsStr::from_bytes(name));
    for (name, hours, _) in files {
        let modified = SystemTime::now() - Duration::from_secs(hours * 3_600);
        fs::File::create(path(name)).unwrap().set_modified(modified).unwrap();
    }
    std::os::unix::fs::symlink("loop", path(b"loop")).unwrap();
    store_and_prune_after_an_hour(&file, &to).await.unwrap();
    for (name, _, stays) in files {
        assert_eq!(path(name).exists(), stays, "{}", name.escape_ascii());
    }
}

#[tokio::test]
async fn foreign_object_in_bucket_is_skipped_or_named_in_the_error() {
    let storage = FakeS3::start(|_| FakeResponse::Good);
    storage.add_empty_object("backups/Icon\r");
    let to = open_bucket(&storage);
    let name = store_and_prune_after_an_hour(&released_snapshot(), &to).await.unwrap().name;
    storage.add_empty_object(&format!("backups/{}", backup_name_hours_before(&name, 1)));
    assert_eq!(to.list().await.unwrap().len(), 2);
    storage.add_empty_object("backups/2020\rnotes");
    let failure = to.list().await.unwrap_err();
    assert!(
        failure_text(&failure).contains("backups/2020?notes") && failure_text(&failure).contains("rename"),
        "{failure}"
    );
}

#[tokio::test]
async fn fetching_a_damaged_backup_names_the_one_before() {
    let folder = tempfile::tempdir().unwrap();
    let (file, to) = (released_snapshot(), Destination::open(folder.path().to_str().unwrap(), &[], false).unwrap());
    let newest = store_and_prune_after_an_hour(&file, &to).await.unwrap().name;
    let names = [0, 1, 2].map(|hours| backup_name_hours_before(&newest, hours));
    names.iter().for_each(|name| fs::write(folder.path().join(name.to_string()), &file[..1_000]).unwrap());
    for (name, hint) in [(&names[0], names[1].to_string()), (&names[2], "no older backup".into())] {
        let failure = backup::fetch_and_verify(&to, name, None, io::sink()).await.unwrap_err();
        assert!(failure.hint.as_ref().unwrap().contains(&hint), "{failure}");
    }
}

#[tokio::test]
async fn uploads_that_were_not_read_back_do_not_count_among_the_newest_seven() {
    let readable = Arc::new(AtomicBool::new(false));
    let storage = FakeS3::start({
        let readable = readable.clone();
        move |head| match head.starts_with("GET /bucket/") && !readable.load(Ordering::SeqCst) {
            true => FakeResponse::Refusal(403, "AccessDenied"),
            false => FakeResponse::Good,
        }
    });
    let (file, to) = (released_snapshot(), open_bucket(&storage));
    store_and_prune_after_an_hour(&file, &to).await.unwrap_err();
    let upload = to.list().await.unwrap().remove(0);
    assert!(upload.unchecked);
    to.delete(&upload.name, true).await.unwrap();

    let old = |hours| backup_name_hours_before(&upload.name, hours);
    (2..=12).for_each(|hours| storage.add_empty_object(&format!("backups/{}", old(hours))));
    for hours in [2, 3, 4, 12] {
        to.mark_unchecked(&old(hours)).await.unwrap();
    }
    readable.store(true, Ordering::SeqCst);
    assert_eq!(store_and_prune_after_an_hour(&file, &to).await.unwrap().deleted, 2);
    assert_eq!(to.list().await.unwrap()[0].name, old(10));
    assert_eq!(
        storage.keys().iter().filter(|key| key.ends_with(".unchecked")).count(),
        3,
        "a marker goes with its backup"
    );
}

async fn store_copy(to: &Destination, generation: u64, revision: u64) -> Result<Backup, BackupFailure> {
    let reason = BackupReason::Change { generation, revision };
    backup::store_verify_and_prune(snapshot_stream(&released_snapshot()), to, None, &Retention::default(), reason, None)
        .await
}

#[tokio::test]
async fn refuses_a_copy_from_a_lagging_node() {
    let to = open_bucket(&FakeS3::start(|_| FakeResponse::Good));
    let name = store_copy(&to, 0, 0).await.unwrap().name;

    let failure = store_copy(&to, name.generation, name.revision + 1).await.unwrap_err();
    assert!(failure.message.contains("has not reached revision"), "{failure}");
    assert_eq!(to.uploaded_backups(), 1);
}

#[tokio::test]
async fn latest_accepts_copies_out_of_order_but_not_a_rollback() {
    let storage = FakeS3::start(|_| FakeResponse::Good);
    let to = open_bucket(&storage);
    let name = store_copy(&to, 0, 0).await.unwrap().name;
    let later = BackupName { revision: name.revision + 1, ..backup_name_hours_before(&name, 1) };
    storage.add_empty_object(&format!("backups/{later}"));
    assert_eq!(crate::latest_backup_unless_went_back(&to, "").await.unwrap(), later);

    // The later state was there before this snapshot began.
    store_copy(&to, 0, 0).await.unwrap();
    let failure = crate::latest_backup_unless_went_back(&to, "").await.unwrap_err();
    assert!(failure.message.contains("went back in time"), "{failure}");
}

#[tokio::test]
async fn locked_bucket_is_detected_after_a_few_deletions() {
    let storage = FakeS3::start(|head| match head.starts_with("GET ") || head.starts_with("PUT ") {
        true => FakeResponse::Good,
        false => FakeResponse::Refusal(403, "AccessDenied"),
    });
    let to = open_bucket(&storage);
    let mut copy = store_copy(&to, 0, 0).await.unwrap();
    for hours in 1..10 {
        storage.add_empty_object(&format!("backups/{}", backup_name_hours_before(&copy.name, hours)));
    }

    backup::delete_replaced_copies(&to, &Retention { days: Some(1), ..Retention::default() }, &mut copy).await;
    assert!(!copy.replaced_copies);
    assert_eq!(copy.undeleted.len(), 3);
}
