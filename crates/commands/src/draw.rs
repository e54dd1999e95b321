//! Helpers shared by the commands that return random elements. They parse the count argument, and limit the reply size
//! when elements may repeat.
//!
//! Must not know: the type of the sampled collection.

use holdfast_resp::Reply;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::args;
use crate::ctx::Ctx;
use crate::error::CmdError;

/// Size of the shortest bulk string in bytes: `$0` plus two CRLFs.
const MIN_BULK_REPLY_BYTES: usize = 6;

/// The number of elements to sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Draw {
    /// A request for this many distinct elements. A smaller collection is returned in full.
    Distinct(usize),
    /// A request for exactly this many elements. An element may be picked more than once.
    Repeated(usize),
}

impl Draw {
    /// Parses a count. A negative count allows repetition.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, CmdError> {
        let count = args::int(text)?;
        let magnitude = usize::try_from(count.unsigned_abs()).map_err(|_| CmdError::OutOfRange)?;
        if count == i64::MIN {
            return Err(CmdError::msg(
                "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
            ));
        }
        Ok(if count < 0 {
            Self::Repeated(magnitude)
        } else {
            Self::Distinct(magnitude)
        })
    }

    /// Returns the absolute value of the requested count.
    pub(crate) fn count(self) -> usize {
        match self {
            Self::Distinct(count) | Self::Repeated(count) => count,
        }
    }
}

/// Returns a new random generator, seeded from the one in `ctx`. The caller can use the new generator while it borrows
/// a value from `ctx.data`.
pub fn fork(ctx: &mut Ctx<'_, '_>) -> SmallRng {
    SmallRng::from_rng(ctx.data.rng)
}

/// Writes `count` elements by calling `draw` once for each. `strings` is the number of bulk strings per element.
///
/// The reply is limited to `max` bytes (`proto-max-bulk-len`). Without a limit, even a small collection could produce a
/// huge reply, because elements may repeat.
///
/// # Errors
/// Returns an error if the reply would exceed `max` bytes.
pub fn repeat(
    reply: &mut Reply,
    (count, strings, max): (usize, usize, usize),
    mut draw: impl FnMut(&mut Reply),
) -> Result<(), CmdError> {
    if count > max / (MIN_BULK_REPLY_BYTES * strings) {
        return Err(CmdError::OutOfRange);
    }
    let start = reply.len();
    for _ in 0..count {
        draw(reply);
        if reply.len() - start > max {
            return Err(CmdError::OutOfRange);
        }
    }
    Ok(())
}
