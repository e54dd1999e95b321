use holdfast_storage::types::stream::StreamLimits;

use super::*;

fn sample() -> Stream {
    let mut stream = Stream::new();
    let limits = StreamLimits {
        node_max_entries: 3,
        ..StreamLimits::default()
    };
    for i in 1..=8 {
        let fields = [(&b"f"[..], &b"value"[..]), (b"g", b"7")];
        let fields = fields.into_iter().take(1 + (i % 2) as usize);
        stream.append(StreamId::new(i, 2 * i), fields, &limits).unwrap();
    }
    stream.remove(StreamId::new(4, 8));
    let mut group = ConsumerGroup::new(StreamId::new(6, 0), Some(5));
    let (a, b) = (
        group.create_consumer(b"a", 100).unwrap(),
        group.create_consumer(b"b", 200).unwrap(),
    );
    group.assign(StreamId::new(1, 2), a, 1000, 1);
    group.assign(StreamId::new(2, 4), b, 1001, 3);
    group.assign(StreamId::new(3, 6), b, 1002, 1);
    stream.create_group(b"group", group);
    stream.create_group(b"fresh", ConsumerGroup::new(StreamId::ZERO, None));
    stream
}

fn written(stream: &Stream) -> Vec<u8> {
    written_as(stream, Type::StreamListpacks2)
}

fn written_as(stream: &Stream, ty: Type) -> Vec<u8> {
    let mut w = RdbWriter::new(Vec::new(), false);
    write(&mut w, stream, ty).unwrap();
    w.into_inner()
}

fn restored(mut bytes: &[u8], ty: Type) -> Result<Stream, String> {
    let stream = read(&mut bytes, ty, None).map_err(|e| e.to_string())?;
    assert!(bytes.is_empty());
    Ok(stream)
}

#[test]
fn stream_round_trips_with_groups() {
    let stream = sample();
    let bytes = written(&stream);
    let again = restored(&bytes, Type::StreamListpacks2).unwrap();
    assert_eq!(written(&again), bytes);
    assert_eq!((again.len(), again.node_count()), (7, 3));
    let group = again.group(b"group").unwrap();
    let b = group.find_consumer(b"b").unwrap();
    assert_eq!(
        group
            .pending(StreamId::new(2, 4))
            .map(|p| (p.delivered_ms, p.deliveries, p.owner)),
        Some((1001, 3, Some(b)))
    );
    assert_eq!(
        (group.consumer(b).seen_ms, group.consumer(b).active_ms),
        (200, Some(200))
    );
    let empty = written(&Stream::new());
    assert!(restored(&empty, Type::StreamListpacks2).unwrap().is_empty());
}

#[test]
fn released_entries_keep_their_order_and_are_validated() {
    let (mut stream, ty) = (sample(), Type::StreamListpacks5);
    let ids = [StreamId::new(3, 6), StreamId::new(1, 2)];
    for id in ids {
        stream.release(b"group", id, 4);
    }
    let bytes = written_as(&stream, ty);
    let again = restored(&bytes, ty).unwrap();
    assert!(again.has_released_entries());
    assert_eq!(again.group(b"group").unwrap().in_claim_order(|_| true)[..2], ids);
    assert_eq!(written_as(&again, ty), bytes);
    // The RDB lists the entries that XNACK has released. Replace one ID in that list with a duplicate ID, an ID that a
    // consumer owns, or an ID that is not pending. Loading must fail in each case.
    let at = bytes.windows(16).rposition(|id| id == ids[1].to_bytes()).unwrap();
    for id in [ids[0], StreamId::new(2, 4), StreamId::MAX] {
        let mut bytes = bytes.clone();
        bytes[at..at + 16].copy_from_slice(&id.to_bytes());
        assert_eq!(restored(&bytes, ty).err(), Some(RdbError::Pending.to_string()));
    }
}

#[test]
fn entries_of_the_placeholder_consumer_load_as_released() {
    let mut stream = sample();
    let mut group = stream.group_mut(b"group").unwrap();
    let placeholder = group.create_consumer(b"", 0).unwrap();
    let ids = [StreamId::new(3, 6), StreamId::new(1, 2)];
    for (rank, id) in (0..).zip(ids) {
        group.assign(id, placeholder, rank, 1);
    }
    drop(group);
    let again = restored(&written(&stream), Type::StreamListpacks2).unwrap();
    let group = again.group(b"group").unwrap();
    assert_eq!(group.in_claim_order(|pending| pending.owner.is_none()), ids);
    assert_eq!(group.find_consumer(b""), None);
}

#[test]
fn idempotent_ids_are_validated_and_expire_with_their_entry_id() {
    let read = |dedup: &[u8]| restored(&[&[0; 10], dedup].concat(), Type::StreamListpacks4);
    let stream = read(&[1, 9, 1, 1, b'p', 1, 1, b'm', 5, 0, 1, 0]).unwrap();
    assert_eq!(stream.dedup().find(b"p", b"m", 1005), Some(StreamId::new(5, 0)));
    assert_eq!(stream.dedup().find(b"p", b"m", 1006), None);
    let duplicate = [1, 9, 1, 1, b'p', 2, 1, b'm', 5, 0, 1, b'm', 6, 0, 1, 0];
    for dedup in [&[0, 1, 0, 0, 0][..], &[1, 0, 0, 0, 0], &duplicate] {
        assert_eq!(read(dedup).err(), Some(Damaged::Dedup.to_string()));
    }
}

#[test]
fn older_and_newer_types_are_read() {
    let first = StreamId::new(1, 0).to_bytes();
    let pack = b"\x01\x01\x00\x01\x01\x01\x81f\x02\x00\x01\x02\x01\x00\x01\x00\x01\x81v\x02\x04\x01\xff";
    let mut pack = [&[0, 0, 0, 0, 10, 0], &pack[..]].concat();
    let total = pack.len() as u32;
    pack[..4].copy_from_slice(&total.to_le_bytes());
    let ids = |numbers: &[u8]| numbers.to_vec();
    let node = [&[1, 16], &first[..], &[pack.len() as u8], &pack[..]].concat();
    let pending = [&[1], &first[..], &7_i64.to_le_bytes(), &[2]].concat();
    let owned = [&[1], &first[..]].concat();
    let old = [
        &node[..],
        &ids(&[1, 1, 0]),
        &[1, 1, b'g', 1, 0],
        &pending,
        &[1, 1, b'c'],
        &5_i64.to_le_bytes(),
        &owned,
    ]
    .concat();
    let stream = restored(&old, Type::StreamListpacks).unwrap();
    assert_eq!(
        (stream.len(), stream.entries_added(), stream.last_id()),
        (1, 1, StreamId::new(1, 0))
    );
    assert_eq!(stream.group(b"g").unwrap().entries_read, Some(1));
    let new = [
        &node[..],
        &ids(&[1, 1, 0, 1, 0, 0, 0, 9]),
        &[1, 1, b'g', 1, 0, 3],
        &pending,
        &[1, 1, b'c'],
        &5_i64.to_le_bytes(),
        &(-1_i64).to_le_bytes(),
        &owned,
    ]
    .concat();
    let stream = restored(&new, Type::StreamListpacks3).unwrap();
    let group = stream.group(b"g").unwrap();
    let consumer = group.consumer(group.find_consumer(b"c").unwrap());
    assert_eq!((stream.entries_added(), group.entries_read), (9, Some(3)));
    assert_eq!((consumer.seen_ms, consumer.active_ms), (5, None));
    // Two invalid cases: a pending entry without an owner, and a consumer's entry that is missing from the group's
    // pending list.
    let lost = [&node[..], &ids(&[1, 1, 0]), &[1, 1, b'g', 1, 0], &pending, &[0]].concat();
    assert_eq!(
        restored(&lost, Type::StreamListpacks).err(),
        Some(RdbError::Pending.to_string())
    );
    let alien = [
        &node[..],
        &ids(&[1, 1, 0]),
        &[1, 1, b'g', 1, 0, 0, 1, 1, b'c'],
        &5_i64.to_le_bytes(),
        &owned,
    ]
    .concat();
    assert_eq!(
        restored(&alien, Type::StreamListpacks).err(),
        Some(RdbError::Pending.to_string())
    );
    let wrong = [&node[..], &ids(&[2, 1, 0, 0])].concat();
    assert!(restored(&wrong, Type::StreamListpacks).is_err());
}
