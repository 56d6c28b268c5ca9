//! The writer: one thread that joins queued batches into one synced write. After the first failure it refuses all
//! writes.

use claviger_env::disk::{Batch, BoxFuture, DiskChange, DiskFailed};
use std::{io, sync::mpsc, thread};
use tokio::sync::oneshot;

/// Called once, on the writer's thread, when a write has failed. The node must exit, because the content of the disk is
/// uncertain.
pub type FatalHook = Box<dyn Fn(&DiskFailed) + Send>;

/// The writer stops adding batches to one synced write once their total size reaches this many bytes. A single batch may be larger.
const GROUP_BYTES_MAX: usize = 4 << 20;

pub(crate) trait BatchSink: Send + 'static {
    /// Writes the batches in order, all or none, and returns when they are durable.
    fn write(&mut self, group: &[Batch]) -> Result<(), DiskFailed>;
}

/// Queues batches for the writer's thread. The queue is unbounded, because queueing must not block. To wait for a write, callers await
/// the returned future.
pub(crate) struct GroupCommitWriter {
    queue: Option<mpsc::Sender<QueuedBatch>>,
    thread: Option<thread::JoinHandle<()>>,
}

struct QueuedBatch {
    batch: Batch,
    done: oneshot::Sender<Result<(), DiskFailed>>,
}

impl GroupCommitWriter {
    pub(crate) fn start(sink: impl BatchSink, fatal: FatalHook) -> io::Result<GroupCommitWriter> {
        let (queue, waiting) = mpsc::channel();
        let thread = thread::Builder::new().name("disk-writer".into());
        let thread = thread.spawn(move || run_writer_loop(&waiting, sink, &fatal))?;
        Ok(GroupCommitWriter { queue: Some(queue), thread: Some(thread) })
    }

    /// Queues a batch immediately. The future completes when it is durable.
    pub(crate) fn write(&self, batch: Batch) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let (done, receiver) = oneshot::channel();
        if let Some(queue) = &self.queue {
            // If the writer has ended, this drops `done`, and the future returns an error.
            let _ = queue.send(QueuedBatch { batch, done });
        }
        Box::pin(async move { receiver.await.unwrap_or_else(|_| Err(writer_ended_error())) })
    }
}

impl Drop for GroupCommitWriter {
    /// Writes the queued batches, then ends the thread.
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // If the writer panicked, its callers got an error when `done` was dropped.
            let _ = thread.join();
        }
    }
}

fn run_writer_loop(queue: &mpsc::Receiver<QueuedBatch>, mut sink: impl BatchSink, fatal: &FatalHook) {
    let mut failed: Option<DiskFailed> = None;
    while let Ok(first) = queue.recv() {
        let (group, waiters) = collect_write_group(first, queue);
        let result = match &failed {
            Some(failure) => Err(failure.clone()),
            None => sink.write(&group).inspect_err(|failure| {
                fatal(failure);
                failed = Some(failure.clone());
            }),
        };

        for waiter in waiters {
            // Ignore a failed send, because the caller may have dropped the future.
            let _ = waiter.send(result.clone());
        }
    }
}

type WriteGroup = (Vec<Batch>, Vec<oneshot::Sender<Result<(), DiskFailed>>>);

fn collect_write_group(first: QueuedBatch, queue: &mpsc::Receiver<QueuedBatch>) -> WriteGroup {
    let mut bytes = batch_size_bytes(&first.batch);
    let mut batches = vec![first.batch];
    let mut waiters = vec![first.done];

    while bytes < GROUP_BYTES_MAX {
        let Ok(next) = queue.try_recv() else { break };
        bytes += batch_size_bytes(&next.batch);
        batches.push(next.batch);
        waiters.push(next.done);
    }
    (batches, waiters)
}

fn batch_size_bytes(batch: &Batch) -> usize {
    let change_bytes = |change: &DiskChange| match change {
        DiskChange::Put(_, key, value) => key.len() + value.len(),
        DiskChange::Delete(_, key) => key.len(),
        DiskChange::DeleteRange(_, from, to) => from.len() + to.len(),
    };
    batch.0.iter().map(change_bytes).sum()
}

fn writer_ended_error() -> DiskFailed {
    DiskFailed { operation: "writing a batch", cause: "the writer thread has ended".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_env::disk::Space;
    use std::sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    };

    /// Writes one group for each message on `gate`, `good` groups in total, and then fails.
    struct GatedSink {
        gate: mpsc::Receiver<()>,
        good: usize,
        sizes: Arc<Mutex<Vec<usize>>>,
    }

    impl BatchSink for GatedSink {
        fn write(&mut self, group: &[Batch]) -> Result<(), DiskFailed> {
            self.gate.recv().expect("the test holds the gate");
            self.sizes.lock().unwrap().push(group.len());
            self.good = self.good.checked_sub(1).ok_or_else(fsync_failure)?;
            Ok(())
        }
    }

    fn gated_sink(good: usize) -> (GatedSink, mpsc::Sender<()>, Arc<Mutex<Vec<usize>>>) {
        let ((open, gate), sizes) = (mpsc::channel(), Arc::default());
        (GatedSink { gate, good, sizes: Arc::clone(&sizes) }, open, sizes)
    }

    fn fsync_failure() -> DiskFailed {
        DiskFailed { operation: "writing a batch", cause: "fsync".into() }
    }

    fn batch_of_size(bytes: usize) -> Batch {
        let mut b = Batch::default();
        b.put(Space::Log, vec![0], vec![0; bytes]);
        b
    }

    #[tokio::test]
    async fn refuses_every_write_after_one_that_failed_and_says_so_once() {
        let (sink, open, sizes) = gated_sink(1);
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let writer =
            GroupCommitWriter::start(sink, Box::new(move |_| _ = counted.fetch_add(1, Ordering::SeqCst))).unwrap();

        let waiting: Vec<_> = (0..4).map(|_| writer.write(batch_of_size(GROUP_BYTES_MAX))).collect();
        open.send(()).unwrap();
        open.send(()).unwrap();
        let mut results = Vec::new();
        for write in waiting {
            results.push(write.await);
        }
        assert_eq!(results, [Ok(()), Err(fsync_failure()), Err(fsync_failure()), Err(fsync_failure())]);
        assert_eq!(writer.write(batch_of_size(1)).await, Err(fsync_failure()));
        assert_eq!(calls.load(Ordering::SeqCst), 1);
        assert_eq!(*sizes.lock().unwrap(), [1, 1], "nothing is written after a failure");
    }

    #[tokio::test]
    async fn queued_batches_are_written_as_one_group() {
        let (sink, open, sizes) = gated_sink(9);
        let writer = GroupCommitWriter::start(sink, Box::new(|_| ())).unwrap();
        let first = writer.write(batch_of_size(GROUP_BYTES_MAX)); // fills a group alone, and blocks the thread until `open` sends
        let waiting: Vec<_> = (0..100).map(|_| writer.write(batch_of_size(1))).collect();
        open.send(()).unwrap();
        open.send(()).unwrap();
        assert_eq!(first.await, Ok(()));
        for write in waiting {
            assert_eq!(write.await, Ok(()));
        }
        assert_eq!(*sizes.lock().unwrap(), [1, 100]);
    }
}
