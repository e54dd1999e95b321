//! The arguments and errors that VADD and VSIM share.

use std::ops::RangeInclusive;

use holdfast_commands::args::ArgCursor;
use holdfast_commands::error::CmdError;

use crate::projection::Projection;
use crate::set::{DIMENSIONS, VectorSet, floats};

/// The valid values of the EF option.
pub(super) const EF_RANGE: RangeInclusive<usize> = 1..=1_000_000;

/// The name that error messages use for a vector argument.
pub(super) const VECTOR: &str = "vector specification";

/// Consumes `FP32 blob` or `VALUES count value...`.
pub(super) fn vector(cursor: &mut ArgCursor<'_>) -> Result<Vec<f32>, CmdError> {
    let components = if cursor.accept("FP32") {
        cursor
            .next()
            .filter(|blob| DIMENSIONS.contains(&(blob.len() / 4)))
            .and_then(floats)
    } else if cursor.accept("VALUES") {
        let count = integer(cursor, DIMENSIONS, VECTOR)?;
        (0..count)
            .map(|_| cursor.float().ok().map(|x| x as f32))
            .collect()
    } else {
        None
    };
    components.ok_or_else(|| invalid(VECTOR))
}

/// Consumes the next argument if it is the keyword `name` and another argument follows. Leaves that following argument,
/// the option's value, to the caller.
pub(super) fn option(cursor: &mut ArgCursor<'_>, name: &str) -> bool {
    cursor.left() >= 2 && cursor.accept(name)
}

/// Consumes an integer in `range`. `name` appears in the error message.
pub(super) fn integer(
    cursor: &mut ArgCursor<'_>,
    range: RangeInclusive<usize>,
    name: &str,
) -> Result<usize, CmdError> {
    let value = cursor.int().ok().and_then(|n| usize::try_from(n).ok());
    value.filter(|n| range.contains(n)).ok_or_else(|| invalid(name))
}

pub(super) fn invalid(name: &str) -> CmdError {
    CmdError::msg(format!("ERR invalid {name}"))
}

pub(super) fn dimension_mismatch(set: &VectorSet, vector: &[f32]) -> CmdError {
    let (got, expected) = (vector.len(), set.format().dimensions);
    CmdError::msg(format!(
        "ERR Vector dimension mismatch - got {got} but set has {expected}"
    ))
}

/// Checks that `projection` can be applied to `vector`.
pub(super) fn check_input(projection: &Projection, vector: &[f32]) -> Result<(), CmdError> {
    let (got, expected) = (vector.len(), projection.input_dimensions);
    if got == expected {
        return Ok(());
    }
    Err(CmdError::msg(format!(
        "ERR Input dimension mismatch for projection - got {got} but projection expects {expected}"
    )))
}
