//! Tests that commands on large values work while they lock only their own keys (ADR 0038).

use holdfast_engine::session::Session;

use super::ServerFixture;

/// A value with this many elements is large enough for narrowed locks.
const ELEMENTS: usize = 5000;

fn fill(fixture: &mut ServerFixture, line: impl Fn(usize) -> String) {
    let lines: Vec<_> = (1..=ELEMENTS).map(line).collect();
    fixture.run(&mut fixture.session(), &lines.join("\n"));
}

fn mail(session: &Session) -> String {
    let mut mail = Vec::new();
    session.client.take_mail(&mut mail);
    String::from_utf8(mail).unwrap()
}

#[test]
fn a_slow_command_stores_and_removes_its_keys() {
    let mut fixture = ServerFixture::new();
    let (mut client, mut watcher) = (fixture.session(), fixture.session());
    fill(&mut fixture, |n| format!("GEOADD places 1 1 {n}"));
    fixture.run(&mut watcher, "WATCH near");
    let stored = fixture.run(&mut client, "GEORADIUS places 1 1 9 km STORE near\nZCARD near");
    assert_eq!(stored, ":5000 :5000 ");
    assert_eq!(fixture.run(&mut watcher, "MULTI\nEXEC"), "+OK *-1 ");
    fixture.run(&mut client, "ZPOPMIN near 5000");
    assert_eq!(fixture.run(&mut client, "DBSIZE"), ":1 ");
}

#[test]
fn a_slow_command_can_block_and_wake_others() {
    let mut fixture = ServerFixture::new();
    let (mut reader, mut writer) = (fixture.session(), fixture.session());
    fill(&mut fixture, |n| format!("XADD events {n} f v"));
    assert_eq!(fixture.run(&mut reader, "XREAD BLOCK 0 STREAMS events $"), "");
    fixture.run(&mut writer, "XADD events 9000 f v");
    assert!(mail(&reader).contains("9000-0"));

    let mut consumer = fixture.session();
    fixture.run(&mut writer, "XGROUP CREATE events g $");
    let read = "XREADGROUP GROUP g c BLOCK 0 STREAMS events >";
    assert_eq!(fixture.run(&mut consumer, read), "");
    fixture.run(&mut writer, "XGROUP DESTROY events g");
    assert!(mail(&consumer).starts_with("-NOGROUP"));
}
