//! Tests of the notifications that a change listener receives.

use holdfast_engine::apply::{Applier, Source};
use holdfast_engine::changes::{ChangeContext, ChangeListener};
use holdfast_resp::OwnedFrame;
use holdfast_storage::effects::DatabaseChange;
use parking_lot::Mutex;

use super::*;

/// Records each call: `+key` for a key that exists after the change, `-key` for one that does not.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<String>>);

impl ChangeListener for Recorder {
    fn changed(&self, context: &ChangeContext<'_, '_>, keys: &[(u32, Box<[u8]>)]) {
        let keyspace = context.locked.keyspace();
        let mut changes: Vec<_> = keys
            .iter()
            .map(|(db, key)| {
                let hash = keyspace.hash(key);
                let stripe = keyspace.stripe_of(hash.slot);
                assert!(keyspace.try_lock_one(stripe).is_none(), "the stripe is locked");
                let found = context.locked.stripe_ref(stripe).dbs[*db as usize]
                    .table
                    .find(hash.hash, key);
                format!(
                    "{}{}",
                    if found.is_some() { '+' } else { '-' },
                    key.escape_ascii()
                )
            })
            .collect();
        changes.dedup();
        self.0.lock().push(changes.join(" "));
    }

    fn flushed(&self, _: &ChangeContext<'_, '_>, changes: &[DatabaseChange]) {
        self.0.lock().push(format!("{changes:?}"));
    }
}

#[test]
fn every_kind_of_change_is_reported_while_its_stripe_is_locked() {
    let mut fixture = ServerFixture::new();
    let (mut s, mut blocked) = (fixture.session(), fixture.session());
    let recorder = Arc::<Recorder>::default();
    fixture.server.engine.listeners.add_for_keys(&recorder);
    fixture.server.engine.listeners.key_interest().register();
    let calls = || std::mem::take(&mut *recorder.0.lock()).join(", ");
    fixture.run(&mut blocked, "BLPOP queue 0");
    for (commands, expected) in [
        ("SET a 1\nGET a", "+a"),
        ("MULTI\nSET b 1\nDEL a\nEXEC", "+b -a"),
        ("EVAL redis.call('incr',KEYS[1]) 1 b", "+b"),
        ("RPUSH queue job", "+queue, -queue"),
        ("FLUSHDB\nFLUSHALL", "[Emptied(0)], [AllEmptied]"),
        ("SET expires 1 EX 100\nSET evicted 1", "+expires, +evicted"),
    ] {
        fixture.run(&mut s, commands);
        assert_eq!(calls(), expected, "{commands}");
    }
    fixture.later(200_000);
    execute::expire(&mut fixture.w, 0, b"expires");
    fixture.evict(EvictionPolicy::AllKeysLru);
    assert_eq!(calls(), "-expires, -evicted");

    let mut replica = Applier::new(
        &fixture.server.engine,
        &fixture.server.persistence.commands,
        0,
        Source::Mirror,
    );
    for line in ["MULTI", "SET a 1", "SET b 1", "EXEC"] {
        let command = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
        replica
            .command(command.frame().unwrap(), line.as_bytes())
            .unwrap();
    }
    assert_eq!(calls(), "+a +b", "a replicated transaction is reported once");
}
