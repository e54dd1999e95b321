//! Tests the segments of an AOF base across a power loss.

use super::*;
use crate::BaseSegments;

/// What a base file stores: the list, and for each key its segment's index and its stub.
struct Base(Vec<u8>, Vec<Option<(usize, Vec<u8>)>>);

impl Fixture {
    fn write_base(&self, keys: usize) -> (BaseSegments, Base) {
        let segments = self.tier.seal();
        let reference = |n| {
            let cold = self.cold(n)?;
            let is_own = |group| Arc::ptr_eq(&group, cold.as_ref().group());
            Some((
                segments.groups().into_iter().position(is_own)?,
                cold.as_ref().stub().to_vec(),
            ))
        };
        let base = Base(
            segments.list().unwrap_or_default(),
            (0..keys).map(reference).collect(),
        );
        (segments, base)
    }

    /// Returns a new server with only the bytes that were synced.
    fn after_power_loss(&self) -> Self {
        let (mut files, synced) = (self.disk.files.lock().clone(), self.disk.synced.lock());
        (files.iter_mut()).for_each(|(id, file)| file.truncate(synced.get(id).copied().unwrap_or(0)));
        let disk = FakeDisk {
            files: Mutex::new(files),
            ..FakeDisk::default()
        };
        Self::on(Arc::new(disk), SETTINGS)
    }

    /// Checks the values that `base` refers to, and returns their number.
    fn load(&self, base: &Base) -> usize {
        let groups = self.tier.adopt(&base.0).unwrap();
        assert!(self.tier.remove_leftovers(0));
        assert_eq!(self.disk.files.lock().len(), groups.len());
        for (n, reference) in base.1.iter().enumerate() {
            if let Some((index, stub)) = reference {
                let cold = ColdValue::from_stub(&key(n), &groups[*index], stub).unwrap();
                let value = cold.as_ref().load().unwrap();
                assert_eq!(holdfast_rdb::exact::encode(value.as_ref()), text(n));
            }
        }
        base.1.iter().flatten().count()
    }
}

#[test]
fn a_base_keeps_its_segments_until_another_is_certainly_in_place() {
    for (compresses, encrypts) in [(false, false), (true, true)] {
        let settings = TierSettings {
            compresses,
            encrypts,
            ..SETTINGS
        };
        let mut fixture = Fixture::new(settings, 200);
        let mut bases = Vec::new();
        for result in [Ok(()), Err("the disk fails".to_owned())] {
            fixture.cool_all(100);
            fixture.tier.train_early();
            fixture.cool_all(200);
            let (segments, base) = fixture.write_base(200);
            assert_eq!(fixture.tier.replace_base(&segments, || result.clone()), result);
            drop(segments);
            bases.push(base);
            (0..200).for_each(|n| fixture.set(n, n));
            fixture.run(false);
        }
        (bases.iter()).for_each(|base| assert_eq!(fixture.after_power_loss().load(base), 200));
        let usage = fixture.tier.usage();
        assert_eq!((usage.live_bytes, usage.retained_bytes), (0, usage.file_bytes));

        let installed = fixture.tier.replace_base(&fixture.tier.seal(), || Ok(()));
        fixture.run(false);
        assert!(installed.is_ok() && fixture.disk.files.lock().is_empty());
        let missing = fixture.after_power_loss().tier.adopt(&bases[0].0);
        assert!(missing.unwrap_err().contains("it needs the file"));
    }
}

#[test]
fn a_full_disk_asks_for_no_evictions_while_it_waits_for_a_new_base() {
    let fixture = Fixture::new(SETTINGS, 4000);
    let tier = &fixture.tier;
    let rewrite = || tier.replace_base(&tier.seal(), || Ok(())).unwrap();
    fixture.cool_all(4000);
    rewrite();
    assert!(tier.needs_garbage());
    // Empty the four oldest segments, as LRU eviction does.
    (0..256).for_each(|n| fixture.set(n, n));
    assert!(tier.waits_for_new_base() && !tier.is_reclaimable());
    assert!(!tier.needs_garbage());
    rewrite();
    assert!(tier.is_reclaimable());
}

#[test]
fn a_segment_is_never_referred_to_after_its_sync_has_failed() {
    let fixture = Fixture::new(SETTINGS, 100);
    fixture.cool_all(100);
    *fixture.disk.errno.lock() = Some(EIO);
    assert!(fixture.tier.seal().list().is_none());
    *fixture.disk.errno.lock() = None;
    let (_segments, base) = fixture.write_base(100);
    // Only the newest segment, whose write had failed before any sync.
    assert_eq!(fixture.after_power_loss().load(&base), 36);
}

#[test]
fn the_small_segments_of_many_rewrites_are_merged() {
    let settings = TierSettings {
        max_bytes: 1 << 30,
        ..SETTINGS
    };
    let mut fixture = Fixture::new(settings, 4000);
    fixture.cool_all(4000);
    for n in 0..50 {
        drop(fixture.tier.seal());
        fixture.set(n, n);
        fixture.cool_all(50);
    }
    assert!(fixture.tier.usage().segments > 50);
    fixture.run(false);
    assert!(fixture.tier.usage().segments < 5);
    (0..50).for_each(|n| assert_eq!(fixture.get(n), Ok(text(n))));
}

#[test]
fn an_encrypted_base_does_not_keep_plain_segments() {
    let fixture = Fixture::new(SETTINGS, 100);
    fixture.cool_all(100);
    fixture.tier.configure(TierSettings {
        encrypts: true,
        ..SETTINGS
    });
    assert!(fixture.tier.seal().list().is_none());
}

#[test]
fn a_damaged_list_or_stub_does_not_panic() {
    let fixture = Fixture::new(SETTINGS, 100);
    fixture.cool_all(100);
    let (segments, Base(list, references)) = fixture.write_base(1);
    let damaged = |bytes: Vec<u8>| {
        (0..8 * bytes.len()).map(move |bit| {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        })
    };
    let refused = damaged(list).filter(|list| fixture.tier.adopt(list).is_err());
    assert!(refused.count() >= 2 * 64, "every bit of both ids");
    let (index, stub) = references[0].clone().unwrap();
    for stub in damaged(stub) {
        if let Some(cold) = ColdValue::from_stub(&key(0), &segments.groups()[index], &stub) {
            let _error_or_value = cold.as_ref().load();
        }
    }
}
