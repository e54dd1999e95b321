//! Parses the arguments of HOTKEYS START. The error messages match Redis 8.8.

use std::ops::RangeInclusive;
use std::time::Duration;

use holdfast_cluster_state::SLOTS;
use holdfast_commands::args::{ArgCursor, Args};
use holdfast_commands::error::CmdError;
use holdfast_engine::observe::hot_keys::{MAX_REQUESTED_KEYS, Request};

/// Default number of keys reported per metric.
const DEFAULT_COUNT: u64 = 10;
/// Maximum tracking duration, in seconds.
const MAX_DURATION_SECS: u64 = 1_000_000;

/// Parses a complete HOTKEYS START command.
pub(super) fn parse(args: Args<'_>, is_cluster: bool) -> Result<Request, CmdError> {
    let mut words = args.cursor(2);
    let mut request = Request {
        count: DEFAULT_COUNT,
        sample: 1,
        ..Request::default()
    };
    metrics(&mut words, &mut request)?;
    while words.left() > 1 {
        if words.accept("COUNT") {
            request.count = positive(&mut words, "COUNT", MAX_REQUESTED_KEYS)?;
        } else if words.accept("DURATION") {
            let seconds = positive(&mut words, "DURATION", MAX_DURATION_SECS)?;
            request.duration = Some(Duration::from_secs(seconds));
        } else if words.accept("SAMPLE") {
            request.sample = number(&mut words, 1..=i32::MAX as u64, "SAMPLE ratio must be positive")?;
        } else if words.accept("SLOTS") {
            ensure(is_cluster, "SLOTS parameter cannot be used in non-cluster mode")?;
            ensure(request.slots.is_empty(), "SLOTS parameter already specified")?;
            request.slots = slots(&mut words)?;
        } else {
            break;
        }
    }
    if words.left() > 0 {
        return Err(CmdError::Syntax);
    }
    Ok(request)
}

/// Parses the METRICS clause. Unknown metrics are skipped, as in Redis.
fn metrics(words: &mut ArgCursor<'_>, request: &mut Request) -> Result<(), CmdError> {
    ensure(
        words.left() > 1 && words.accept("METRICS"),
        "METRICS parameter is required",
    )?;
    let count = number(words, 1..=2, "METRICS count must be > 0 and <= 2")?;
    ensure(
        count <= words.left() as u64,
        "METRICS count does not match number of metric types provided",
    )?;
    for _ in 0..count {
        if words.accept("CPU") {
            ensure(!request.cpu, "METRICS CPU defined more than once!")?;
            request.cpu = true;
        } else if words.accept("NET") {
            ensure(!request.net, "METRICS NET defined more than once!")?;
            request.net = true;
        } else {
            words.next();
        }
    }
    ensure(
        request.cpu || request.net,
        "METRICS no valid metrics passed. Supported: CPU|NET",
    )
}

/// Parses the arguments of SLOTS and sorts the slots.
fn slots(words: &mut ArgCursor<'_>) -> Result<Vec<u16>, CmdError> {
    let count = positive(words, "SLOTS count", SLOTS.into())?;
    ensure(count <= words.left() as u64, "not enough slot numbers provided")?;
    let mut slots = Vec::new();
    for _ in 0..count {
        slots.push(number(words, 0..=u64::from(SLOTS - 1), "Invalid or out of range slot")? as u16);
    }
    slots.sort_unstable();
    ensure(slots.is_sorted_by(|a, b| a < b), "duplicate slot number")?;
    Ok(slots)
}

fn positive(words: &mut ArgCursor<'_>, name: &str, max: u64) -> Result<u64, CmdError> {
    number(words, 1..=max, &format!("{name} must be between 1 and {max}"))
}

fn number(words: &mut ArgCursor<'_>, range: RangeInclusive<u64>, message: &str) -> Result<u64, CmdError> {
    let number = words.int().ok().and_then(|number| u64::try_from(number).ok());
    number
        .filter(|number| range.contains(number))
        .ok_or_else(|| error(message))
}

fn ensure(condition: bool, message: &str) -> Result<(), CmdError> {
    if condition { Ok(()) } else { Err(error(message)) }
}

fn error(message: &str) -> CmdError {
    CmdError::msg(format!("ERR {message}"))
}
