//! Keeps the reading of a long text from holding other clients up.

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::limits::LONG_TEXT_BYTES;

/// Runs `read`. If the text is long, another thread takes over this one's clients meanwhile.
pub(crate) fn reading<T>(text: &[u8], read: impl FnOnce() -> T) -> T {
    let can_block = || Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    if text.len() >= LONG_TEXT_BYTES && can_block() {
        tokio::task::block_in_place(read)
    } else {
        read()
    }
}
