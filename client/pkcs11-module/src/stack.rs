//! Runs each call on a stack that the module allocates. A TLS handshake needs more stack than some programs give their threads. For
//! example, stunnel gives only 64 KiB.

use corosensei::stack::DefaultStack;
use std::io;
use std::sync::Mutex;

/// The size of each stack. A large size is cheap, because only the pages that a call touches use memory.
const STACK_BYTES: usize = 1 << 20;
const IDLE_STACKS_MAX: usize = 64;

/// Stacks that can be reused. Use only `try_lock`: if a thread of the parent held the lock during a fork, the child can never get it.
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
