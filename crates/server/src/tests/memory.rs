//! Tests that memory which nobody has declared as data evicts nothing (ADR 0085).

use holdfast_base_memory::{allocated, data};
use holdfast_base_threads::{blocking, control};

use super::ServerFixture;

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

#[test]
fn a_careless_allocation_on_a_worker_a_job_and_a_link_evicts_nothing() {
    let careless = || vec![1_u8; 100 << 20];
    let maxmemory = (data::total() + (50 << 20)).to_string();
    let mut fixture = ServerFixture::with(
        &["--maxmemory", &maxmemory, "--maxmemory-policy", "allkeys-lru"],
        |_| {},
    );
    let session = &mut fixture.session();
    fixture.run(session, "DEBUG POPULATE 1000");

    let on_worker = careless();
    let in_job = control::block_on(blocking(careless)).expect("the job does not panic");
    // The links to other nodes are tasks of the control runtime or of an event loop.
    let on_link =
        control::block_on(control::spawn(async move { careless() })).expect("the task does not panic");
    assert!(allocated::total() > 300 << 20);

    fixture.w.headroom.forget();
    fixture.run(session, "SET new 1");
    assert!(fixture.run(session, "DBSIZE").contains(":1001"));
    drop((on_worker, in_job, on_link));
}
