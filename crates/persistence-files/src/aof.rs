//! The append-only file (AOF). It consists of a base file, incremental files of commands, and a manifest that lists
//! these files. This is the Redis 7 layout:
//! <https://redis.io/docs/latest/operate/oss_and_stack/management/persistence/>.
//!
//! Must not know: the data, how commands are run.

mod commands;
mod dir;
mod increment;
mod manifest;
mod read;

pub use commands::{Commands, write_commands};
pub use dir::{AofDir, AofDirError, Unnamed, check_not_emptied};
pub use increment::{Increment, IncrementTail, ending};
pub use manifest::{AofPart, Manifest, ManifestError, PartKind};
pub use read::{AofError, AofItem, AofReader, Note, PositionMark};
