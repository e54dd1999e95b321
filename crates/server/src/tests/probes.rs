//! Probes, which wait in a key's queue for a client of another shard.

use std::sync::{Arc, mpsc};

use holdfast_engine::blocking::probe::{Probe, ReportReady};
use holdfast_engine::registry::Registry;
use holdfast_engine::transactions::tentative::DataCommand;
use holdfast_resp::OwnedFrame;

use super::ServerFixture;

#[test]
fn a_probe_that_finds_elements_waits_for_its_turn() {
    let mut fixture = ServerFixture::new();
    let (client, mut pusher) = (fixture.session(), fixture.session());
    let owned = OwnedFrame::from_args(["BLPOP", "jobs", "0"].map(str::as_bytes));
    let frame = owned.frame().unwrap();
    let entry = Registry::get().resolve(&frame).ok().unwrap();
    let (sender, reports) = mpsc::channel();
    let enter = |fixture: &mut ServerFixture, name: &'static str| {
        let sender = sender.clone();
        let report: ReportReady = Arc::new(move || sender.send(name).unwrap());
        Probe::enter(
            &mut fixture.w,
            &client.client,
            DataCommand { db: 0, entry, frame },
            &report,
        )
    };
    let first = enter(&mut fixture, "first");
    fixture.run(&mut pusher, "RPUSH jobs a b");
    let second = enter(&mut fixture, "second");
    assert_eq!(Vec::from_iter(reports.try_iter()), ["first"]);
    assert!(fixture.run(&mut pusher, "DEBUG WAITERS jobs").starts_with(":2"));

    first.unwrap().remove(&mut fixture.w);
    assert_eq!(Vec::from_iter(reports.try_iter()), ["second"]);
    second.unwrap().remove(&mut fixture.w);
    enter(&mut fixture, "alone");
    assert_eq!(Vec::from_iter(reports.try_iter()), ["alone"]);
}
