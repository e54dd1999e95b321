//! Tests of writers and queries that use one partition at the same time.

use std::sync::mpsc;
use std::thread;

use holdfast_search_query::analysis::Language;

use super::*;
use crate::fingerprint::DocumentFingerprints;
use crate::prepare::PreparedDocument;
use crate::short_bytes::ShortBytes;
use crate::{FieldInput, SourceDocument};

fn definition() -> Arc<IndexDefinition> {
    Arc::new(IndexDefinition::parse(&[b"i", b"SCHEMA", b"n", b"NUMERIC"]).unwrap())
}

fn partition(max_queued_bytes: usize) -> SharedPartition {
    SharedPartition::new(&definition(), max_queued_bytes)
}

fn put(key: &str, number: u32) -> IndexChange {
    let text = number.to_string();
    let source = SourceDocument {
        key: key.as_bytes(),
        slot: 0,
        expires_at_ms: None,
        score: 1.0,
        language: Language::English,
        fields: [FieldInput::Bytes(text.as_bytes())].into_iter().collect(),
    };
    let fingerprints = DocumentFingerprints {
        complete: number.into(),
        without_numbers: 0,
    };
    IndexChange::Put(PreparedDocument::new(&definition(), &source, fingerprints).unwrap())
}

fn number(
    partition: &SharedPartition,
    key: &str,
    limit: Option<Duration>,
) -> Result<Option<f64>, QueryTimeout> {
    let deadline = QueryDeadline::after(limit);
    partition.catch_up(&deadline)?;
    partition.read(&deadline, |content, _| {
        let id = content.documents().find(key.as_bytes());
        Ok(id.and_then(|id| content.numbers(0)?.first(id)))
    })
}

/// Runs `action` while a query holds the partition's read lock. Returns the result of that query.
fn during_query(partition: &SharedPartition, action: impl FnOnce()) -> Result<(), QueryTimeout> {
    let (started, has_started) = mpsc::channel();
    let (finish, must_finish) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let query = scope.spawn(move || {
            partition.read(&QueryDeadline::after(None), |_, deadline| {
                started.send(()).unwrap();
                while must_finish.try_recv() == Err(mpsc::TryRecvError::Empty) {
                    deadline.spend(100)?;
                    thread::yield_now();
                }
                Ok(())
            })
        });
        has_started.recv().unwrap();
        action();
        drop(finish);
        query.join().unwrap()
    })
}

#[test]
fn writers_and_statistics_do_not_wait_for_a_query() {
    let partition = partition(MAX_QUEUE_BYTES);
    let query = during_query(&partition, || {
        partition.submit(put("removed", 1));
        (0..1000).for_each(|value| partition.submit(put("changed", value)));
        partition.submit(IndexChange::Remove(ShortBytes::new(b"removed")));
        partition.catch_up_if_idle();
        let mut stats = IndexStats::default();
        partition.add_to_stats(&mut stats);
        assert_eq!(stats.documents, 0);
        assert!(stats.document_bytes > 100_000);
    });
    assert_eq!(query, Ok(()));
    // The lock is free now, but this change must still be applied after the queued changes.
    partition.submit(put("changed", 5000));
    assert_eq!(number(&partition, "changed", None), Ok(Some(5000.0)));
    assert_eq!(number(&partition, "removed", None), Ok(None));
}

#[test]
fn a_query_times_out_rather_than_miss_a_queued_write() {
    let partition = partition(MAX_QUEUE_BYTES);
    let query = during_query(&partition, || {
        assert_eq!(number(&partition, "key", None), Ok(None));
        partition.submit(put("key", 1));
        let limit = Some(Duration::from_millis(5));
        assert_eq!(number(&partition, "key", limit), Err(QueryTimeout::Elapsed));
    });
    assert_eq!(query, Ok(()));
    partition.catch_up_if_idle();
    assert_eq!(partition.queued_bytes(), 0);
}

#[test]
fn a_full_queue_interrupts_the_query_and_loses_no_change() {
    const LIMIT: usize = 10_000;
    let partition = partition(LIMIT);
    let query = during_query(&partition, || {
        for value in 0..100 {
            partition.submit(put(&format!("key{value}"), value));
            assert!(partition.queued_bytes() <= LIMIT);
        }
    });
    assert_eq!(query, Err(QueryTimeout::Interrupted));
    assert_eq!(partition.queued_bytes(), 0, "the writers empty the queue");
    for value in 0..100 {
        assert_eq!(
            number(&partition, &format!("key{value}"), None),
            Ok(Some(value.into()))
        );
    }
}

#[test]
fn each_thread_reads_its_own_writes() {
    let partition = &partition(MAX_QUEUE_BYTES);
    thread::scope(|scope| {
        for key in ["a", "b", "c", "d"] {
            scope.spawn(move || {
                for value in 0..2000 {
                    partition.submit(put(key, value));
                    assert_eq!(number(partition, key, None), Ok(Some(value.into())));
                    let hold = |_: &PartitionContent, _: &QueryDeadline| {
                        (0..value % 8 / 7).for_each(|_| thread::yield_now());
                        Ok(())
                    };
                    partition.read(&QueryDeadline::after(None), hold).unwrap();
                }
            });
        }
    });
}
