//! Measures the resident memory of 100 streams with two small fields per entry, using the production allocator.
//! redis-server 7.0.15 takes 14.3 bytes per entry for the same data.

use holdfast_storage::types::stream::{Stream, StreamId, StreamLimits};

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

const STREAMS: u64 = 100;
const ENTRIES: u64 = 1_000_000;
const PAGE: usize = 4096;
/// Maximum bytes per entry, including node, tree and allocator overhead.
///
/// Nearly one byte of this limit is for memory that is free but still resident. A growing stream frees its small
/// blocks. The other streams grow at the same rate, so those blocks are too small for them too.
const MAX_ENTRY_BYTES: f64 = 15.0;

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<usize>().ok())
        .expect("pages")
        * PAGE
}

/// Fills the streams with entries that have two short fields, `f` and `g`. Several entry ids share each millisecond.
fn fill(streams: &mut [Stream]) {
    let limits = StreamLimits::default();
    for n in 0..ENTRIES {
        let stream = &mut streams[(n % STREAMS) as usize];
        let id = StreamId::new(1_700_000_000_000 + n / 500, n % 500 / STREAMS);
        let value = (n % 100).to_string();
        let fields = [(&b"f"[..], value.as_bytes()), (&b"g"[..], &b"7"[..])];
        stream
            .append(id, fields.into_iter(), &limits)
            .expect("ids ascend");
    }
}

#[test]
fn an_entry_of_two_small_fields_takes_about_fourteen_bytes() {
    let before = resident_bytes();
    let mut streams: Vec<Stream> = (0..STREAMS).map(|_| Stream::new()).collect();
    fill(&mut streams);
    let each = (resident_bytes() - before) as f64 / ENTRIES as f64;
    let estimated: usize = streams.iter().map(|stream| stream.memory_usage()).sum();
    let estimated = estimated as f64 / ENTRIES as f64;
    println!("resident {each:.1} B, estimated {estimated:.1} B for each entry");
    assert!(each <= MAX_ENTRY_BYTES, "{each:.1} bytes for each entry");
    assert!(
        (estimated - each).abs() < 4.0,
        "MEMORY USAGE tells {estimated:.1}, {each:.1} are taken"
    );
}
