//! Runs calls on stacks of the module's own. A TLS handshake needs more than some programs give their threads: stunnel gives 64 KiB.

use corosensei::stack::DefaultStack;
use std::io;
use std::sync::Mutex;

/// Only the pages that a call touches take memory.
const STACK_BYTES: usize = 1 << 20;
const IDLE_STACKS_MAX: usize = 64;

/// No call waits for this lock: a thread of the parent may have held it during a fork.
static IDLE_STACKS: Mutex<Vec<DefaultStack>> = Mutex::new(Vec::new());

pub fn run_on_own_stack<T>(call: impl FnOnce() -> T) -> io::Result<T> {
    let idle = IDLE_STACKS.try_lock().ok().and_then(|mut stacks| stacks.pop());
    let mut stack = idle.map_or_else(|| DefaultStack::new(STACK_BYTES), Ok)?;
    let output = corosensei::on_stack(&mut stack, call);

    if let Ok(mut stacks) = IDLE_STACKS.try_lock()
        && stacks.len() < IDLE_STACKS_MAX
    {
        stacks.push(stack);
    }
    Ok(output)
}
