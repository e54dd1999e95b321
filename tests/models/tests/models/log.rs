//! Parallel appends to the replication log (ADR 0063): each record is at the offset that its writer was given, under the
//! right SELECT, and a reader never finds a gap.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use holdfast_models::log::{LogRecord, LogWriter, ReplicationLog};
use shuttle::future::block_on;
use shuttle::thread;

/// A record's database, its bytes, and the offset just past it.
type Appended = (u32, String, u64);

/// Starts a writer that appends one record for each of `dbs`. The writer is returned, so that its buffer stays open.
fn append(
    log: &Arc<ReplicationLog>,
    name: char,
    dbs: &'static [u32],
) -> thread::JoinHandle<(Vec<Appended>, LogWriter)> {
    let log = Arc::clone(log);
    thread::spawn(move || {
        let mut writer = LogWriter::new(Arc::clone(&log));
        let append_one = |(i, &db)| {
            let text = format!("<{name}{i}>");
            let commands = text.as_bytes();
            let end = writer.append(LogRecord { db, commands });
            assert!(log.last_change_offset() >= end);
            log.notify();
            (db, text, end)
        };
        (dbs.iter().enumerate().map(append_one).collect(), writer)
    })
}

/// Checks a record against `stream`, a copy of the log that starts at offset `start`.
fn assert_in_place(stream: &[u8], start: u64, (db, text, end): &Appended) {
    let before = str::from_utf8(&stream[..(end - start) as usize]).expect("ASCII");
    assert!(before.ends_with(text), "{text} in {before:?}");
    let (_, selected) = before.rsplit_once("SELECT\r\n$1\r\n").expect("a SELECT");
    assert!(selected.starts_with(&db.to_string()), "{text} in {before:?}");
}

#[test]
fn a_reader_gets_every_record_at_its_offset() {
    super::check(|| {
        let log = Arc::new(ReplicationLog::new(0));
        let mut reader = log.reader(0).unwrap();
        let writers = [
            append(&log, 'a', &[0, 0, 0, 0]),
            append(&log, 'b', &[0, 0, 0, 0]),
            append(&log, 'c', &[0, 1]),
        ];
        let mut stream = Vec::new();
        while stream.iter().filter(|byte| **byte == b'>').count() < 10 {
            block_on(poll_fn(|cx| match reader.register(reader.place(), cx.waker()) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }));
            let end = log.end_offset();
            let chunk = reader.read(usize::MAX).unwrap();
            stream.extend(chunk.pieces.concat());
            assert!(chunk.end >= end && stream.ends_with(b">"));
            reader.advance_to(chunk.end);
        }
        for writer in writers {
            let (records, _) = writer.join().unwrap();
            records
                .iter()
                .for_each(|record| assert_in_place(&stream, 0, record));
        }
        assert_eq!(log.end_offset(), stream.len() as u64);
    });
}

#[test]
fn a_cut_is_followed_by_a_select_and_a_ping_is_no_change() {
    super::check(|| {
        let log = Arc::new(ReplicationLog::new(0));
        let writers = [append(&log, 'a', &[0, 0, 0, 0]), append(&log, 'b', &[0, 0, 0])];
        let pinging = thread::spawn({
            let log = Arc::clone(&log);
            move || log.append_control(b"PING")
        });
        let (cut, _) = log.cut();
        let changed = log.last_change_offset();
        let writers = writers.map(|writer| writer.join().unwrap());
        pinging.join().unwrap();
        let records = || writers.iter().flat_map(|(records, _)| records);
        let stream = log.read(cut, usize::MAX).unwrap();
        for record in records().filter(|(_, _, end)| *end > cut) {
            assert_in_place(&stream, cut, record);
        }
        assert!(changed == 0 || records().any(|(_, _, end)| *end == changed));
        let last = records().map(|(_, _, end)| *end).max();
        assert_eq!(Some(log.last_change_offset()), last);
    });
}
