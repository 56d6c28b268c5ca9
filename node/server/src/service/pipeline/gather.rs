//! Decides when the items that have arrived on a pipeline begin their read index round: once most of the expected items
//! are there.

use claviger_env::runtime::{self, Instant, Sleep};
use futures_util::FutureExt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Longest time that items wait for others.
const WAIT: Duration = Duration::from_millis(1);
/// Items wait while they are fewer than a quarter of the previous batch.
const FEW: usize = 4;
/// Items wait only if the previous batch began this recently. Later items are assumed to come alone.
const JUST_NOW: Duration = Duration::from_millis(5);

/// Delays the first items of a burst, so that they share a read index round with the rest.
///
/// A caller with many items under way sends a new one for each answer. Answers are sent together, and so are the new
/// items, except the first: the caller's transport sends it while the caller still builds the others. On its own, that
/// item would need a read index round, which costs as much as one round for all the others, and so would the item after
/// it.
#[derive(Default)]
pub(super) struct Gather {
    /// The size of the previous batch, and when it began.
    before: Option<(usize, Instant)>,
    wait: Option<Pin<Box<Sleep>>>,
}

impl Gather {
    /// True if the items should begin their read index round now. If false, call again when more have arrived or the
    /// wait is over. `accepts_more`: true if the pipeline accepts more items at all.
    pub fn is_over(&mut self, come: usize, more: bool, cx: &mut Context<'_>) -> bool {
        if more && self.are_few(come) && self.wait(cx).is_pending() {
            return false;
        }
        *self = Gather { before: Some((come, runtime::now())), wait: None };
        true
    }

    /// Once the items wait, the waiting time does not count against [`PREVIOUS_BATCH_AGE_MAX`].
    fn are_few(&self, come: usize) -> bool {
        let recent = |at: Instant| self.wait.is_some() || runtime::now() - at < JUST_NOW;
        self.before.is_some_and(|(before, at)| come * FEW < before && recent(at))
    }

    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.wait.get_or_insert_with(|| Box::pin(runtime::sleep(WAIT))).poll_unpin(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;
    use tokio::time::advance;

    fn over(gather: &mut Gather, come: usize, more: bool) -> bool {
        gather.is_over(come, more, &mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_of_many_waits_for_the_others() {
        let mut gather = Gather::default();
        assert!(over(&mut gather, 64, true), "there is no previous batch yet");
        assert!(!over(&mut gather, 1, true) && !over(&mut gather, 15, true));
        assert!(over(&mut gather, 16, true), "16 are a quarter of 64");
        assert!(!over(&mut gather, 3, true), "3 are less than a quarter of 16");
        assert!(over(&mut gather, 3, false), "no more items are accepted");
        assert!(over(&mut gather, 1, true), "1 is more than a quarter of 3");
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_long_or_twice() {
        let mut gather = Gather::default();
        assert!(over(&mut gather, 64, true) && !over(&mut gather, 1, true));
        advance(WAIT / 2).await;
        assert!(!over(&mut gather, 2, true), "new items do not restart the wait");
        advance(WAIT).await;
        assert!(over(&mut gather, 2, true));
        assert!(over(&mut gather, 1, true), "and the next one does not wait");
    }

    #[tokio::test(start_paused = true)]
    async fn what_comes_long_after_many_does_not_wait() {
        let mut gather = Gather::default();
        assert!(over(&mut gather, 64, true));
        advance(JUST_NOW).await;
        assert!(over(&mut gather, 1, true));
    }
}
