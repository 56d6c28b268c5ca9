//! Decides when the items that have arrived on a pipeline begin their read index round. The round begins once most of the expected items
//! have arrived.

use claviger_env::runtime::{self, Instant, Sleep};
use futures_util::FutureExt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Longest time that items wait for more items to arrive.
const COALESCE_WAIT_MAX: Duration = Duration::from_millis(1);
/// Items wait for more items while their number is below a quarter of the previous batch's size.
const SMALL_BATCH_DIVISOR: usize = 4;
/// Items wait only if the previous batch began within this time. Items that arrive later are assumed not to be part of a burst.
const PREVIOUS_BATCH_AGE_MAX: Duration = Duration::from_millis(5);

/// Delays the first items of a burst, so that they share a read index round with the rest.
///
/// A caller with many items in flight sends a new item for each answer. The answers are sent together, so the new items also arrive
/// together. The exception is the first item: the caller's transport sends it while the caller is still building the others. Without a
/// delay, that item would need its own read index round, which costs as much as one round for all the others. The same would then happen
/// to the item after it.
#[derive(Default)]
pub(super) struct ItemCoalescer {
    /// The size of the previous batch, and when it began.
    previous_batch: Option<(usize, Instant)>,
    wait: Option<Pin<Box<Sleep>>>,
}

impl ItemCoalescer {
    /// Returns true if the items should begin their read index round now. If it returns false, call it again when more items have arrived
    /// or the wait is over. `accepts_more` is true if the pipeline can still accept items.
    pub fn poll_batch_ready(&mut self, arrived: usize, accepts_more: bool, cx: &mut Context<'_>) -> bool {
        if accepts_more && self.is_batch_too_small(arrived) && self.poll_coalescing_delay(cx).is_pending() {
            return false;
        }

        *self = ItemCoalescer { previous_batch: Some((arrived, runtime::now())), wait: None };
        true
    }

    /// Returns true if the items should wait for more. Once they have begun to wait, [`PREVIOUS_BATCH_AGE_MAX`] no longer applies.
    fn is_batch_too_small(&self, arrived: usize) -> bool {
        let recent = |at: Instant| self.wait.is_some() || runtime::now() - at < PREVIOUS_BATCH_AGE_MAX;
        self.previous_batch
            .is_some_and(|(previous_size, at)| arrived * SMALL_BATCH_DIVISOR < previous_size && recent(at))
    }

    fn poll_coalescing_delay(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.wait.get_or_insert_with(|| Box::pin(runtime::sleep(COALESCE_WAIT_MAX))).poll_unpin(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;
    use tokio::time::advance;

    fn is_ready(coalescer: &mut ItemCoalescer, arrived: usize, accepts_more: bool) -> bool {
        coalescer.poll_batch_ready(arrived, accepts_more, &mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test(start_paused = true)]
    async fn coalescer_delays_a_batch_below_a_quarter_of_the_previous_one() {
        let mut coalescer = ItemCoalescer::default();
        assert!(is_ready(&mut coalescer, 64, true), "there is no previous batch yet");
        assert!(!is_ready(&mut coalescer, 1, true) && !is_ready(&mut coalescer, 15, true));
        assert!(is_ready(&mut coalescer, 16, true), "16 are a quarter of 64");
        assert!(!is_ready(&mut coalescer, 3, true), "3 are less than a quarter of 16");
        assert!(is_ready(&mut coalescer, 3, false), "no more items are accepted");
        assert!(is_ready(&mut coalescer, 1, true), "1 is more than a quarter of 3");
    }

    #[tokio::test(start_paused = true)]
    async fn coalescer_waits_only_briefly_and_not_twice_in_a_row() {
        let mut coalescer = ItemCoalescer::default();
        assert!(is_ready(&mut coalescer, 64, true) && !is_ready(&mut coalescer, 1, true));
        advance(COALESCE_WAIT_MAX / 2).await;
        assert!(!is_ready(&mut coalescer, 2, true), "new items do not restart the wait");
        advance(COALESCE_WAIT_MAX).await;
        assert!(is_ready(&mut coalescer, 2, true));
        assert!(is_ready(&mut coalescer, 1, true), "and the next one does not wait");
    }

    #[tokio::test(start_paused = true)]
    async fn coalescer_does_not_delay_an_item_long_after_a_large_batch() {
        let mut coalescer = ItemCoalescer::default();
        assert!(is_ready(&mut coalescer, 64, true));
        advance(PREVIOUS_BATCH_AGE_MAX).await;
        assert!(is_ready(&mut coalescer, 1, true));
    }
}
