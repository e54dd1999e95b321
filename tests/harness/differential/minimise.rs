//! Shortens a failing command stream by delta debugging. The result is the smallest sequence that still causes the same
//! kind of difference.

use std::time::Instant;

use anyhow::Result;

use super::driver::{Difference, Driver};
use super::stream::Unit;
use super::{Config, Servers};

/// Replays `units` on flushed servers and compares their final state.
///
/// # Errors
/// Fails if a connection breaks.
pub fn replay(units: &[Unit], config: &Config, servers: &Servers) -> Result<Option<Difference>> {
    let mut driver = Driver::new(config, servers)?;
    for unit in units {
        if let Err(difference) = driver.take(unit)? {
            return Ok(Some(difference));
        }
    }
    Ok(driver.compare_state()?.err())
}

/// Shortens a command sequence that makes the two servers behave differently. The sequence consists of `units`, which
/// are groups of commands. The difference must have appeared in the last unit. This function removes the units that are
/// not needed to reproduce it, and stops after the time limit `config.minimise`.
///
/// # Errors
/// Fails if a connection breaks.
pub fn minimise(units: Vec<Unit>, kind: &str, config: &Config, servers: &Servers) -> Result<Vec<Unit>> {
    let deadline = Instant::now() + config.minimise;
    let mut units = units;
    let mut pieces = 2;
    while pieces <= units.len() && Instant::now() < deadline {
        let size = units.len().div_ceil(pieces);
        let mut start = 0;
        let mut removed = false;
        while start < units.len() && Instant::now() < deadline {
            let end = (start + size).min(units.len());
            let candidate = [&units[..start], &units[end..]].concat();
            let shows = !candidate.is_empty()
                && replay(&candidate, config, servers)?.is_some_and(|difference| difference.kind == kind);
            if shows {
                units = candidate;
                removed = true;
            } else {
                start = end;
            }
        }
        if size == 1 && !removed {
            break;
        }
        pieces = if removed {
            pieces.max(2)
        } else {
            (pieces * 2).min(units.len().max(2))
        };
        if size == 1 && removed {
            pieces = units.len();
        }
    }
    Ok(units)
}
