//! Tests of commits and views that overlap.

use std::thread;
use std::time::Duration;

use holdfast_search_index::{QueryDeadline, QueryTimeout};

use crate::support::*;

#[test]
fn a_view_keeps_its_state_and_does_not_delay_writers() {
    let index = index_of("SCHEMA n NUMERIC", &["1"; 6]);
    let ones = plan(&index, "@n:[1 1]");
    let view = index.view(&unlimited()).unwrap();
    for number in 0..5 {
        index.put(&hash(&format!("doc{number}"), &["2"])).unwrap();
    }
    index.remove(b"doc0", slot("doc0"));
    index.apply_queued_changes();
    assert_eq!(view.search(&ones, None).unwrap().total, 6);
    // A later query times out rather than miss these writes.
    let soon = QueryDeadline::after(Some(Duration::from_millis(5)));
    assert_eq!(index.search(&ones, &soon).unwrap_err(), QueryTimeout::Elapsed);
    drop(view);
    index.put(&hash("doc1", &["3"])).unwrap();
    assert_eq!(matching(&index, "@n:[2 2]"), "doc2 doc3 doc4");
}

#[test]
fn a_view_waits_for_a_running_commit() {
    let index = index_of("SCHEMA n NUMERIC", &[]);
    let commit = index.begin_commit(0);
    commit.put(&hash("a", &["1"]), usize::MAX).unwrap();
    let soon = QueryDeadline::after(Some(Duration::from_millis(5)));
    assert_eq!(index.view(&soon).unwrap_err(), QueryTimeout::Elapsed);
    commit.put(&hash("b", &["1"]), usize::MAX).unwrap();
    drop(commit);
    assert_eq!(matching(&index, "*"), "a b");
}

#[test]
fn a_full_queue_interrupts_the_view_and_loses_no_change() {
    let index = index_of("SCHEMA n NUMERIC", &[]);
    index.limit_queues(1000);
    let all = plan(&index, "*");
    let view = index.view(&unlimited()).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| (0..100).for_each(|n| index.put(&hash(&format!("doc{n}"), &["1"])).unwrap()));
        while let Ok(found) = view.search(&all, None) {
            assert_eq!(found.total, 0);
            thread::yield_now();
        }
        assert_eq!(view.search(&all, None).unwrap_err(), QueryTimeout::Interrupted);
        drop(view);
    });
    assert_eq!(run(&index, &all).total, 100);
}

#[test]
fn each_thread_reads_its_own_writes() {
    let index = &index_of("SCHEMA n NUMERIC", &[]);
    thread::scope(|scope| {
        for (number, key) in ["a", "b", "c", "d"].into_iter().enumerate() {
            scope.spawn(move || {
                for value in number * 500..(number + 1) * 500 {
                    index.put(&hash(key, &[&value.to_string()])).unwrap();
                    assert_eq!(matching(index, &format!("@n:[{value} {value}]")), key);
                }
            });
        }
    });
}
