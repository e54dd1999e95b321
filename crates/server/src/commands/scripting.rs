//! Argument parsing and replies for the EVAL and FCALL families, SCRIPT and FUNCTION. The implementation is in
//! [`holdfast_engine::scripting`].

pub mod eval;
pub mod fcall;
pub mod function;
pub mod function_dump;
pub mod script;

use holdfast_commands::args::Args;

use super::ServerError;

/// The text of the `notes` field in the key specs of script commands that may write, such as EVAL.
const READ_WRITE_KEYS_NOTE: &str =
    "a script may do anything with its keys, so reading and writing are assumed";
/// The text of the `notes` field in the key specs of read-only script commands, such as `EVAL_RO`.
const READ_ONLY_KEYS_NOTE: &str =
    "a script may do anything with its keys, so every kind of reading is assumed";

/// Parses `numkeys`, which is argument 2. Fails with the message `not_a_number` if it is not an integer.
fn number_of_keys(args: &Args<'_>, not_a_number: &str) -> Result<usize, ServerError> {
    let number = args.int(2).map_err(|_| ServerError::new(not_a_number))?;
    if number > args.len() as i64 - 3 {
        return Err(ServerError::new(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    usize::try_from(number).map_err(|_| ServerError::new("ERR Number of keys can't be negative"))
}
