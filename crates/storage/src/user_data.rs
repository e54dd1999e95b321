//! Keeps keys and values out of diagnostic messages (`hide-user-data-from-log`).
//!
//! The setting is process-wide, like the server log.

use std::sync::atomic::{AtomicBool, Ordering};

static HIDDEN: AtomicBool = AtomicBool::new(false);

/// Sets whether [`redact`] hides its argument.
pub fn set_hidden(hidden: bool) {
    HIDDEN.store(hidden, Ordering::Relaxed);
}

/// Formats text that may contain keys or values. Returns a placeholder if user data is hidden.
pub fn redact(text: impl ToString) -> String {
    if HIDDEN.load(Ordering::Relaxed) {
        "*redacted*".to_owned()
    } else {
        text.to_string()
    }
}
