use super::*;
use crate::tests::run_with_paused_time;
use claviger_core::name::NodeId;
use claviger_env::memory_disk::MemoryDisk;
use std::sync::atomic::{AtomicBool, Ordering};

const DISK: DiskId = DiskId([4; 16]);

fn progress_at(term: u64, index: u64) -> LogProgress {
    let leader = Ballot { term, node: NodeId(1) };
    LogProgress { vote: Some(leader), last: Some(WatermarkPosition { leader, index }) }
}

async fn open_writer_and_record_start(disk: &Arc<MemoryDisk>) -> WatermarkWriter {
    let watermarks = WatermarkWriter::open(disk.clone()).unwrap();
    let blank = watermarks.last_before_start().is_none();
    let starts = watermarks.last_before_start().map_or(0, |mark| mark.incarnation);
    let reach =
        watermarks.last_before_start().map_or_else(LogProgress::default, |mark| LogProgress::of_watermark(&mark));
    watermarks.create_or_repair_file(DISK, blank).await.unwrap();
    watermarks.record_start(starts + 1, reach).await.unwrap();
    watermarks
}

fn read_last_watermark(disk: &Arc<MemoryDisk>) -> Result<Option<DurableWatermark>, StartFailed> {
    WatermarkWriter::open(disk.clone()).map(|watermarks| watermarks.last_before_start())
}

fn file_bytes(disk: &MemoryDisk, name: &str) -> Option<Vec<u8>> {
    disk.files.lock().get(name).map(|file| file.bytes.lock().clone())
}

fn overwrite_file(disk: &MemoryDisk, name: &str, bytes: &[u8]) {
    *disk.get_or_create_file(name).bytes.lock() = bytes.to_vec();
}

#[test]
fn last_watermark_counts_even_if_it_is_lower() {
    run_with_paused_time(async {
        let disk = Arc::<MemoryDisk>::default();
        let watermarks = open_writer_and_record_start(&disk).await;
        for reach in [progress_at(1, 7), progress_at(1, 9), progress_at(1, 9), progress_at(2, 8)] {
            watermarks.record_progress(WatermarkUrgency::Now, || reach).await.unwrap();
        }
        let mark = read_last_watermark(&disk).unwrap().unwrap();
        assert_eq!(
            (LogProgress::of_watermark(&mark), mark.incarnation, mark.number),
            (progress_at(2, 8), 1, 5),
            "the repeated one was not written"
        );
    });
}

#[test]
fn torn_last_watermark_is_dropped_and_other_damage_is_reported() {
    run_with_paused_time(async {
        let disk = Arc::<MemoryDisk>::default();
        let watermarks = open_writer_and_record_start(&disk).await;
        for index in 1..4 {
            watermarks.record_progress(WatermarkUrgency::Now, || progress_at(1, index)).await.unwrap();
        }
        drop(watermarks);
        let whole = file_bytes(&disk, FILE_NAMES[0]).unwrap();
        assert_eq!(whole.len(), 5 * WATERMARK_BYTES);

        for torn in 1..=WATERMARK_BYTES {
            overwrite_file(&disk, FILE_NAMES[0], &whole[..whole.len() - torn]);
            assert_eq!(
                read_last_watermark(&disk).unwrap().unwrap().last,
                progress_at(1, 2).last,
                "{torn} bytes are not there"
            );
        }

        for byte in 0..whole.len() {
            let flipped: Vec<u8> = whole.iter().enumerate().map(|(at, b)| b ^ u8::from(at == byte)).collect();
            overwrite_file(&disk, FILE_NAMES[0], &flipped);
            let last = byte >= whole.len() - WATERMARK_BYTES;
            assert_eq!(read_last_watermark(&disk).is_ok(), last, "byte {byte}: only the last may have been torn");
        }

        overwrite_file(&disk, FILE_NAMES[0], &whole[..whole.len() - 9]);
        open_writer_and_record_start(&disk)
            .await
            .record_progress(WatermarkUrgency::Now, || progress_at(1, 3))
            .await
            .unwrap();
        let mark = read_last_watermark(&disk).unwrap().unwrap();
        assert_eq!((mark.last, mark.incarnation), (progress_at(1, 3).last, 2), "it goes on behind what was cut");
    });
}

#[test]
fn repeated_starts_do_not_overflow_the_watermark_file() {
    run_with_paused_time(async {
        let disk = Arc::<MemoryDisk>::default();
        for starts in 1..=2 * FILE_BYTES_MAX / WATERMARK_BYTES {
            drop(open_writer_and_record_start(&disk).await);
            assert_eq!(read_last_watermark(&disk).unwrap().unwrap().incarnation, starts as u64);
        }
    });
}

#[test]
fn old_file_is_removed_on_the_blocking_pool() {
    static HAS_POOL_STARTED: AtomicBool = AtomicBool::new(false);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).on_thread_start(|| HAS_POOL_STARTED.store(true, Ordering::Relaxed));

    builder.build().unwrap().block_on(async {
        let disk = Arc::<MemoryDisk>::default();
        let watermarks = open_writer_and_record_start(&disk).await;

        let mut index = 0;
        while file_bytes(&disk, FILE_NAMES[0]).is_some() {
            assert!(!HAS_POOL_STARTED.load(Ordering::Relaxed), "only the removal needs the pool");
            index += 1;
            watermarks.record_progress(WatermarkUrgency::Now, || progress_at(1, index)).await.unwrap();
        }
        assert!(HAS_POOL_STARTED.load(Ordering::Relaxed));
    });
}

#[test]
fn crash_during_file_rotation_loses_no_watermark() {
    run_with_paused_time(async {
        let disk = Arc::<MemoryDisk>::default();
        let watermarks = open_writer_and_record_start(&disk).await;
        let mut index = 0;
        let mut before = Vec::new();
        while file_bytes(&disk, FILE_NAMES[1]).is_none() {
            before = file_bytes(&disk, FILE_NAMES[0]).unwrap();
            index += 1;
            watermarks.record_progress(WatermarkUrgency::Now, || progress_at(1, index)).await.unwrap();
        }

        drop(watermarks);
        assert_eq!((before.len(), file_bytes(&disk, FILE_NAMES[0])), (FILE_BYTES_MAX, None), "the old file is gone");
        let after = file_bytes(&disk, FILE_NAMES[1]).unwrap();
        assert_eq!(
            (after.len(), read_last_watermark(&disk).unwrap().unwrap().last),
            (WATERMARK_BYTES, progress_at(1, index).last)
        );

        for written in 0..=WATERMARK_BYTES {
            overwrite_file(&disk, FILE_NAMES[0], &before);
            overwrite_file(&disk, FILE_NAMES[1], &after[..written]);
            let expected = if written == WATERMARK_BYTES { index } else { index - 1 };
            assert_eq!(
                read_last_watermark(&disk).unwrap().unwrap().last,
                progress_at(1, expected).last,
                "{written} bytes of the first mark"
            );
            drop(open_writer_and_record_start(&disk).await);
            assert_eq!(disk.list_files().unwrap().len(), 1);
            disk.files.lock().clear();
        }
    });
}
