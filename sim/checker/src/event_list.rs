//! The invocations and completions of calls in order of time, as a linked list. A call can be removed and put back in
//! constant time (Lowe, §4.1).

use crate::HistoryCall;

/// Slot 0 is before the first event; event `i` is slot `i + 1`.
pub(crate) struct EventList {
    next: Vec<usize>,
    previous: Vec<usize>,
    /// For each slot: the call that begins there, or none where one ends.
    begins: Vec<Option<usize>>,
    /// Slots from here on are the ends of open calls, which never completed.
    open_from: usize,
    /// For each call: where it begins and where it ends.
    places: Vec<(usize, usize)>,
}

impl EventList {
    pub fn new<O>(calls: &[HistoryCall<O>]) -> EventList {
        let mut order: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * calls.len());
        for (call, c) in calls.iter().enumerate() {
            order.push((c.began, false, call));
            order.push((c.ended.unwrap_or(u64::MAX), true, call));
        }
        order.sort_unstable();
        let mut places = vec![(0, 0); calls.len()];
        let mut begins = vec![None];
        for (slot, (_, end, call)) in (1..).zip(&order) {
            begins.push((!end).then_some(*call));
            let place = &mut places[*call];
            *(if *end { &mut place.1 } else { &mut place.0 }) = slot;
        }
        let open = calls.iter().filter(|c| c.ended.is_none()).count();
        let (slots, open_from) = (begins.len(), begins.len() - open);
        let next = (1..=slots).collect();
        let previous = (0..=slots).map(|slot| slot.saturating_sub(1)).collect();
        EventList { next, previous, begins, open_from, places }
    }

    /// The first event that is left.
    pub fn first_remaining_event(&self) -> Option<usize> {
        self.next_after(0)
    }

    /// The event after `slot`.
    pub fn next_after(&self, slot: usize) -> Option<usize> {
        Some(self.next[slot]).filter(|next| *next < self.begins.len())
    }

    /// The call that begins at `slot`; none where one ends.
    pub fn call_beginning_at(&self, slot: usize) -> Option<usize> {
        self.begins[slot]
    }

    /// True if `slot` is the end of an open call.
    pub fn is_end_of_unfinished_call(&self, slot: usize) -> bool {
        slot >= self.open_from
    }

    /// Takes a call out.
    pub fn unlink_call(&mut self, call: usize) {
        let (begin, end) = self.places[call];
        for slot in [begin, end] {
            let (before, after) = (self.previous[slot], self.next[slot]);
            self.next[before] = after;
            self.previous[after] = before;
        }
    }

    /// Puts the call that was removed last back in. Returns the event after its invocation.
    pub fn relink_call(&mut self, call: usize) -> Option<usize> {
        let (begin, end) = self.places[call];
        for slot in [end, begin] {
            let (before, after) = (self.previous[slot], self.next[slot]);
            self.next[before] = slot;
            self.previous[after] = slot;
        }
        self.next_after(begin)
    }
}
