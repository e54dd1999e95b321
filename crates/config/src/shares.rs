//! Parses `reserve-shares`, which has pairs of a name and a size.
//!
//! Must not know: the automatic size of a share.

use holdfast_base_memory::reserve::Share;

use super::value::memory;

/// The shares that the directive can set. Clients have Redis's `maxmemory-clients`.
const NAMES: [(&str, Share); 5] = [
    ("commands", Share::Commands),
    ("log", Share::Log),
    ("queries", Share::Queries),
    ("scripts", Share::Scripts),
    ("snapshot", Share::Snapshot),
];

/// A smaller size is probably a percentage, or lacks its unit.
const MIN_BYTES: u64 = 1 << 10;
/// Sums of sizes up to this one cannot overflow.
const MAX_BYTES: u64 = 1 << 50;

/// Returns the size of each share in bytes, indexed by `Share as usize`. A share that is not named has 0.
pub(crate) fn parse(text: &[u8]) -> Result<[u64; Share::ALL.len()], &'static str> {
    let mut sizes = [0; Share::ALL.len()];
    let mut words = text.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    while let Some(word) = words.next() {
        let named = NAMES
            .iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        let (_, share) = named.ok_or("the shares are commands, log, queries, scripts and snapshot")?;
        sizes[*share as usize] = match words.next().and_then(memory) {
            Some(bytes) if bytes >= MIN_BYTES => bytes.min(MAX_BYTES),
            _ => return Err("each share needs a size of at least 1kb, as in 'scripts 2gb'"),
        };
    }
    Ok(sizes)
}

/// Validates `reserve-shares`.
pub(crate) fn check(text: &[u8]) -> Result<(), &'static str> {
    parse(text).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Param};

    #[test]
    fn a_valid_value_replaces_all_shares_and_an_invalid_one_none() {
        let config = Config::default();
        let store = |text: &str| {
            let words: Vec<_> = text.split(' ').map(str::as_bytes).collect();
            config.store(Param::ReserveShares, &words)
        };
        let sizes = || [Share::Log, Share::Scripts].map(|share| config.reserve_share(share));
        store("scripts 2mb LOG 5k").unwrap();
        for invalid in ["log", "log 10", "log 10%", "1mb", "log 1mb clients 1mb"] {
            assert!(store(invalid).is_err(), "{invalid}");
        }
        assert_eq!(sizes(), [Some(5000), Some(2 << 20)]);
        store("log 1mb").unwrap();
        assert_eq!(sizes(), [Some(1 << 20), None]);
        store("").unwrap();
        assert_eq!(sizes(), [None, None]);
    }
}
