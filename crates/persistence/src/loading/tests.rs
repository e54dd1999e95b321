use std::io::{self, Read};

use holdfast_rdb::EncodingLimits;
use holdfast_rdb::RdbFormat;
use holdfast_rdb::envelope::{Codec, Content, Encoder};
use holdfast_rdb::file::{Clocks, FileWriter};
use holdfast_replication_log::ReplicationLog;
use holdfast_storage::access::AccessPolicy;
use holdfast_storage::data::{Data, Expiry};
use holdfast_storage::effects::{Effects, Event};
use holdfast_storage::keyspace::{Keyspace, StripeSet};
use holdfast_storage::snapshot::{WalkProgress, Walker};
use holdfast_storage::types::list::{List, ListLimits};
use holdfast_storage::value::Value;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;

const NOW_MS: i64 = 1_000_000;

fn options(threads: usize) -> LoadOptions {
    LoadOptions {
        limits: EncodingLimits::default(),
        access: AccessPolicy::default(),
        check: true,
        skips_unsupported: false,
        existing: Existing::Refuse,
        keep_expired: false,
        log: None,
        now_ms: NOW_MS,
        threads,
        memory_limit: u64::MAX,
        cooler: None,
        base_of: None,
    }
}

fn with_data<R>(keyspace: &Keyspace, f: impl FnOnce(&mut Data<'_, '_>) -> R) -> R {
    let (mut locked, mut effects) = (keyspace.lock(&StripeSet::All), Effects::default());
    let mut rng = SmallRng::seed_from_u64(1);
    f(&mut Data::new(&mut locked, 0, NOW_MS, &mut effects, &mut rng))
}

/// Builds a keyspace with strings of many lengths, integers, expiring keys, and a list larger than a batch.
fn filled(keys: usize) -> Keyspace {
    let keyspace = Keyspace::new(4, 16);
    with_data(&keyspace, |d| {
        for i in 0..keys {
            d.db = (i % 3) as u32;
            let expiry = match i % 5 {
                0 => Expiry::At(NOW_MS + i as i64 + 1),
                _ => Expiry::Clear,
            };
            let text = format!("{i}").repeat(i % 40 + 1);
            d.set_string(format!("key:{i}").as_bytes(), text.as_bytes(), expiry, Event::SET);
        }
        let mut list = List::new();
        for i in 0..200_000 {
            list.push_back(
                format!("an element that takes some room: {i}").as_bytes(),
                &ListLimits::default(),
            );
        }
        d.put(3, b"long", Value::List(list), None);
    });
    keyspace
}

fn file(keyspace: &Keyspace) -> Vec<u8> {
    let clocks = Clocks {
        now_ms: NOW_MS,
        lfu: false,
        lfu_decay_minutes: 1,
        lru: false,
    };
    let mut file = FileWriter::new(false, true, RdbFormat::default(), clocks);
    file.aux("repl-id", b"0123456789012345678901234567890123456789");
    file.aux("repl-offset", b"4711");
    file.aux("repl-stream-db", b"2");
    file.aux("aof-base", b"1");
    file.aux("unheard-of", b"x");
    file.function(b"#!lua name=a\n");
    let mut walker = Walker::begin(&mut keyspace.lock(&StripeSet::All)).unwrap();
    while walker.step(&mut file) == Ok(WalkProgress::More) {}
    file.finish();
    file.drain(<[u8]>::to_vec)
}

/// Returns all keys and their contents, sorted.
fn contents(keyspace: &Keyspace) -> Vec<String> {
    let mut all = Vec::new();
    for (_, stripe) in keyspace.lock(&StripeSet::All).each() {
        for (db, content) in stripe.dbs.iter().enumerate() {
            all.extend(content.table.iter().map(|entry| {
                let payload = holdfast_rdb::payload::dump(entry.value(), false, holdfast_rdb::Dialect::Redis);
                let key = entry.key().escape_ascii();
                format!(
                    "{db} {key} {:?} {:x}",
                    entry.expire_at_ms(),
                    holdfast_rdb::crc64::checksum(&payload)
                )
            }));
        }
    }
    all.sort();
    all
}

fn load_into(target: &Keyspace, file: impl Read, options: &LoadOptions) -> Result<Loaded, String> {
    load_stream(file, target, options, &LoadProgress::new(NOW_MS, 0)).map_err(|e| e.to_string())
}

#[test]
fn snapshot_round_trips_with_aux_fields() {
    let origin = filled(20_000);
    let file = file(&origin);
    for threads in [1, 3] {
        let target = Keyspace::new(4, 8);
        let progress = LoadProgress::new(NOW_MS, file.len() as u64);
        let bytes = [&file[..], b"the stream continues"].concat();
        let loaded = load_stream(&bytes[..], &target, &options(threads), &progress).unwrap();
        assert_eq!((loaded.keys, loaded.expired, loaded.empty), (20_001, 0, 0));
        assert_eq!(loaded.bytes, file.len() as u64);
        assert_eq!(loaded.rest, b"the stream continues");
        assert_eq!(loaded.functions, [b"#!lua name=a\n"]);
        assert_eq!(
            loaded.repl_id.as_deref(),
            Some("0123456789012345678901234567890123456789")
        );
        assert_eq!(
            (loaded.repl_offset, loaded.repl_stream_db, loaded.aof_base),
            (Some(4711), Some(2), true)
        );
        assert_eq!((progress.bytes(), progress.keys()), (file.len() as u64, 20_001));
        assert!(contents(&target) == contents(&origin));
    }
}

#[test]
fn only_replicas_load_expired_keys() {
    let file = file(&filled(1_000));
    let late = LoadOptions {
        now_ms: NOW_MS + 501,
        ..options(2)
    };
    let target = Keyspace::new(4, 8);
    let loaded = load_into(&target, &file[..], &late).unwrap();
    assert_eq!((loaded.keys, loaded.expired), (901, 100));
    let replica = LoadOptions {
        keep_expired: true,
        ..late
    };
    let target = Keyspace::new(4, 8);
    assert_eq!(load_into(&target, &file[..], &replica).unwrap().keys, 1_001);
}

#[test]
fn keys_skipped_by_a_primary_are_logged_after_the_file_offset() {
    let file = file(&filled(1_000));
    for threads in [1, 3] {
        let log = Arc::new(ReplicationLog::new(1 << 20));
        let late = LoadOptions {
            now_ms: NOW_MS + 501,
            log: Some(Arc::clone(&log)),
            ..options(threads)
        };
        let loaded = load_into(&Keyspace::new(4, 8), &file[..], &late).unwrap();
        assert!(loaded.is_logged);
        assert_eq!(log.extent().first, 4711);
        let logged = log.read(4711, usize::MAX).unwrap();
        let logged = String::from_utf8(logged).unwrap();
        assert_eq!(logged.matches("\r\nDEL\r\n").count(), 100);
        assert!(logged.starts_with("*2\r\n$6\r\nSELECT\r\n"), "{logged:.40}");
        assert!(logged.contains("$7\r\nkey:495\r\n") && !logged.contains("key:505"));
        // Scenario: the file has no replication ID, so no replica can resume after the file is loaded.
        let bare = Arc::new(ReplicationLog::new(1 << 20));
        let options = LoadOptions {
            log: Some(Arc::clone(&bare)),
            ..late
        };
        let nameless: Vec<u8> = file.clone();
        let at = nameless.windows(7).position(|w| w == b"repl-id").unwrap();
        let mut nameless = nameless;
        nameless[at] = b'x';
        let len = nameless.len();
        nameless[len - 8..].fill(0);
        let loaded = load_into(&Keyspace::new(4, 8), &nameless[..], &options).unwrap();
        assert_eq!(
            (loaded.is_logged, loaded.expired, bare.end_offset()),
            (false, 100, 0)
        );
    }
}

#[test]
fn duplicate_key_fails_or_is_replaced() {
    let origin = filled(2_000);
    let file = file(&origin);
    let target = Keyspace::new(4, 8);
    with_data(&target, |d| {
        d.set_string(b"key:3", b"old", Expiry::Clear, Event::SET)
    });
    let error = load_into(&target, &file[..], &options(2)).unwrap_err();
    assert!(
        error.starts_with("the file has the key 'key:3' twice, at byte "),
        "{error}"
    );
    let replacing = LoadOptions {
        existing: Existing::Replace,
        ..options(2)
    };
    load_into(&target, &file[..], &replacing).unwrap();
    assert!(contents(&target) == contents(&origin));
    let narrow = Keyspace::new(3, 8);
    assert_eq!(
        load_into(&narrow, &file[..], &options(2)).unwrap_err(),
        "the file has a database 3, and `databases` is 3"
    );
}

#[test]
fn first_error_in_the_file_is_reported() {
    let mut file = b"REDIS0010".to_vec();
    for i in 0..50_000 {
        let bad = matches!(i, 30_000 | 40_000);
        // The bad value is an LZF string that declares a length of 5 bytes but decompresses to 1 byte.
        let value: &[u8] = if bad { b"\xc3\x02\x05\x00a" } else { b"\x04text" };
        let key = format!("{i:05}");
        file.extend_from_slice(&[&[0, 5], key.as_bytes(), value].concat());
    }
    file.extend_from_slice(b"\x63");
    let at = 9 + 30_000 * (2 + 5 + 5) + 2 + 5 + 5;
    for _ in 0..5 {
        let error = load_into(&Keyspace::new(1, 8), &file[..], &options(3)).unwrap_err();
        assert_eq!(
            error,
            format!("invalid LZF compressed string, at byte {at}, in the value of the key '30000'")
        );
    }
}

#[test]
fn damage_is_found_and_nothing_hangs() {
    let good = file(&filled(3_000));
    for end in [0, 5, 9, 40, 300, good.len() / 2, good.len() - 1] {
        assert!(load_into(&Keyspace::new(4, 8), &good[..end], &options(2)).is_err());
    }
    let mut bad = good.clone();
    let last = bad.len() - 1;
    bad[last] ^= 1;
    let error = load_into(&Keyspace::new(4, 8), &bad[..], &options(2)).unwrap_err();
    assert!(error.starts_with("RDB CRC error"), "{error}");
    let lax = LoadOptions {
        check: false,
        ..options(2)
    };
    assert!(load_into(&Keyspace::new(4, 8), &bad[..], &lax).is_ok());
}

#[test]
fn data_that_exceeds_the_memory_limit_is_refused() {
    let small = LoadOptions {
        memory_limit: 1 << 20,
        ..options(2)
    };
    let error = load_into(&Keyspace::new(4, 8), &file(&filled(3_000))[..], &small).unwrap_err();
    assert!(
        error.starts_with("the data does not fit into the 1 MB"),
        "{error}"
    );
}

/// A reader that succeeds `good` times, and then either returns an error or cancels loading.
struct Faulty<'a> {
    bytes: &'a [u8],
    good: usize,
    cancel: Option<&'a LoadProgress>,
}

impl Read for Faulty<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.good == 0 {
            match self.cancel {
                Some(progress) => progress.cancel(),
                None => return Err(io::Error::other("the disk is gone")),
            }
        }
        self.good = self.good.saturating_sub(1);
        self.bytes.read(buf)
    }
}

#[test]
fn graphs_after_the_keys_are_kept_unless_they_need_too_much_memory() {
    let clocks = Clocks {
        now_ms: NOW_MS,
        lfu: false,
        lfu_decay_minutes: 1,
        lru: false,
    };
    let (mut file, mut bytes) = (
        FileWriter::new(false, true, RdbFormat::default(), clocks),
        Vec::new(),
    );
    let chunks = vec![vec![7; 1000]; 10];
    file.aux_after_keys(
        holdfast_engine::definitions::GRAPH_AUX_FIELD,
        Box::new(chunks.clone().into_iter()),
    );
    file.finish_into(|part| io::Write::write_all(&mut bytes, part))
        .unwrap();
    for (memory_limit, expected) in [(1 << 20, chunks), (20_000, Vec::new())] {
        let (keyspace, options) = (
            Keyspace::new(4, 16),
            LoadOptions {
                memory_limit,
                ..options(1)
            },
        );
        let (locked, progress) = (&mut keyspace.lock(&StripeSet::All), LoadProgress::new(NOW_MS, 0));
        let loaded = load_locked(&bytes[..], locked, &mut Effects::default(), &options, &progress);
        assert_eq!(loaded.unwrap().graphs, expected);
    }
}

#[test]
fn progress_counts_compressed_bytes() {
    let origin = filled(20_000);
    let file = Encoder::new(Codec::Zstd, Content::Snapshot, true).finish(&file(&origin));
    let (target, progress) = (Keyspace::new(4, 8), LoadProgress::new(NOW_MS, file.len() as u64));
    let bytes = [&file[..], b"more"].concat();
    let loaded = load_stream(&bytes[..], &target, &options(2), &progress).unwrap();
    assert_eq!(
        (loaded.bytes, progress.bytes()),
        (progress.total(), progress.total())
    );
    assert_eq!(loaded.rest, b"more");
    assert!(contents(&target) == contents(&origin));
}

#[test]
fn memory_is_checked_while_a_small_file_expands() {
    let string = [&b"REDIS0009\x00\x01k\x80\x40\0\0\0"[..], &[0; 1 << 20]].concat();
    let options = LoadOptions {
        memory_limit: 1,
        ..options(1)
    };
    for codec in Codec::ALL {
        let bomb = Encoder::new(codec, Content::Snapshot, true).finish(&string);
        let error = load_into(&Keyspace::new(4, 8), &bomb[..], &options).unwrap_err();
        assert!(error.starts_with("the data does not fit"), "{error}");
    }
}

#[test]
fn read_error_and_cancellation() {
    let bytes = file(&filled(30_000));
    let faulty = |cancel| Faulty {
        bytes: &bytes,
        good: 5,
        cancel,
    };
    let error = load_into(&Keyspace::new(4, 8), faulty(None), &options(2)).unwrap_err();
    assert!(error.starts_with("the disk is gone, at byte "), "{error}");
    let progress = LoadProgress::new(NOW_MS, 0);
    let target = Keyspace::new(4, 8);
    let cancelled = load_stream(faulty(Some(&progress)), &target, &options(2), &progress);
    assert!(matches!(cancelled, Err(LoadError::Cancelled)));
    assert!(progress.bytes() < bytes.len() as u64);
}

/// A reader that panics once its bytes run out.
struct Panicking<'a>(&'a [u8]);

impl Read for Panicking<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        assert!(!self.0.is_empty(), "on purpose");
        self.0.read(buf)
    }
}

#[test]
fn a_panic_where_the_file_is_read_ends_the_load() {
    let bytes = file(&filled(100));
    let target = Keyspace::new(4, 8);
    let load = || load_into(&target, Panicking(&bytes[..bytes.len() / 2]), &options(2));
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(load)).is_err());
}

/// One day, in microseconds. A load that sleeps this long after each key ends only if it is cancelled.
const DAY_US: i64 = 86_400_000_000;

#[test]
fn delayed_load_can_be_cancelled() {
    let file = file(&filled(500));
    let loading = Loading::default();
    for (delay, least) in [(1_000, 500), (100, 50), (-1_000, 0)] {
        loading.set_key_delay(delay);
        let shown = loading.show(LoadProgress::new(NOW_MS, 0));
        let target = Keyspace::new(4, 8);
        load_stream(&file[..], &target, &options(2), &shown.progress).unwrap();
        assert!(shown.progress.seconds() * 1000.0 >= f64::from(least), "{delay}");
        assert!(contents(&target).len() == 501);
    }
    for cancelled in [false, true] {
        loading.set_key_delay(DAY_US);
        let shown = loading.show(LoadProgress::new(NOW_MS, 0));
        let target = Keyspace::new(4, 8);
        std::thread::scope(|scope| {
            let load = scope.spawn(|| load_stream(&file[..], &target, &options(2), &shown.progress));
            assert!(!load.is_finished());
            match cancelled {
                true => shown.progress.cancel(),
                false => loading.set_key_delay(0),
            }
            let loaded = load.join().expect("no panic");
            assert_eq!(matches!(loaded, Err(LoadError::Cancelled)), cancelled);
            assert_eq!(loaded.map_or(0, |loaded| loaded.keys) == 501, !cancelled);
        });
    }
}
