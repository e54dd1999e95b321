//! Catches panics while reading possibly corrupt files. redb validates parts of its format with assertions, and a
//! failed assertion must not terminate the process.
//!
//! Must not know: the contents of the files.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// True while this thread is inside `catch`, which converts a panic into an error for the caller to report.
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, returning any panic message as an error instead of printing it. After a panic, the caller must not use
/// anything that `work` modified.
pub(super) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_GUARDED.get() {
                print(info);
            }
        }));
    });
    let was_guarded = IS_GUARDED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_GUARDED.set(was_guarded);
    result.map_err(|payload| {
        let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| payload.downcast_ref::<String>().cloned());
        text.unwrap_or_else(|| "it cannot be read".to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::catch;

    #[test]
    fn a_panic_is_an_error_with_its_message() {
        assert_eq!(catch(|| 7), Ok(7));
        assert_eq!(catch(|| panic!("page {}", 3)), Err::<(), _>("page 3".to_owned()));
        assert_eq!(
            catch(|| assert!(std::hint::black_box(false), "length")),
            Err("length".to_owned())
        );
    }
}
