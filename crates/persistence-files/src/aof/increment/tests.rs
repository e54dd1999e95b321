//! Tests recovery of an incremental file after a crash at any point, and after changes by other programs.

use std::io::BufReader;

use super::*;
use crate::aof::{AofItem, AofReader};
use crate::fs::{FailingFs, InjectedFault, MemoryFs, Survives};

/// A file starts to preallocate space after this many small writes. Those first writes simply extend the file.
const APPENDED_GROUPS: u32 = 2;

fn path() -> &'static Path {
    Path::new("increment")
}

/// Returns a command of about `size` bytes that carries the number `n`.
fn command(n: u32, size: usize) -> Vec<u8> {
    let (digits, filler) = (n.to_string(), "*#\r\n".repeat(size / 4));
    let (len, size) = (digits.len(), filler.len());
    format!("*3\r\n$1\r\nN\r\n${len}\r\n{digits}\r\n${size}\r\n{filler}\r\n").into_bytes()
}

/// Truncates any incomplete write at the end of the file, as a restart would. Returns the numbers of the remaining
/// commands.
fn found(fs: &MemoryFs) -> Vec<u32> {
    match ending(fs, path()).unwrap() {
        Some(IncrementTail::Room(at) | IncrementTail::Torn(at)) => fs.truncate(path(), at).unwrap(),
        Some(IncrementTail::Damaged(at)) => panic!("damaged at {at}"),
        None => {}
    }
    let mut reader = AofReader::new(BufReader::new(fs.open(path()).unwrap()), 0);
    let mut numbers = Vec::new();
    loop {
        match reader.next_item() {
            Ok(Some(AofItem::Command(args))) => {
                numbers.push(std::str::from_utf8(&args[1]).unwrap().parse().unwrap())
            }
            Ok(Some(AofItem::Time(_))) => {}
            // Accept a truncated last command. Without preallocation, a crash can leave one behind, as in any AOF.
            Ok(None) | Err(crate::aof::AofError::Truncated { .. }) => return numbers,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Writes a mix of small and large commands. For some of them, it simulates a client that waits for the sync. `written`
/// and `synced` are outputs: the number of commands written and synced so far.
fn campaign(fs: &dyn Fs, synced: &mut u32, written: &mut u32) -> io::Result<()> {
    let mut increment = Increment::new(fs.create(path())?);
    fs.sync_dir(Path::new("."))?;
    for n in 0..16 {
        let (size, waits) = match n {
            7 => (MAX_GROUP_BYTES as usize + 1, true),
            12 => (100, false),
            _ => (n as usize * 331 % 2000, true),
        };
        let bytes = command(n, size);
        let (one, two) = bytes.split_at(bytes.len() / 3);
        *written = n + 1;
        increment.write(&[one, two], waits)?;
        if waits {
            increment.sync()?;
            *synced = n + 1;
        }
    }
    increment.trim_preallocation()
}

#[test]
fn synced_groups_survive_any_crash_intact() {
    let count = FailingFs::new(MemoryFs::new(), u64::MAX, InjectedFault::Stop);
    let (mut synced, mut written) = (0, 0);
    campaign(&count, &mut synced, &mut written).unwrap();
    assert_eq!((synced, written), (16, 16));
    for at in 2..count.operations() {
        let disk = MemoryFs::new();
        (synced, written) = (0, 0);
        let stopped = campaign(
            &FailingFs::new(disk.clone(), at, InjectedFault::Stop),
            &mut synced,
            &mut written,
        );
        assert!(stopped.is_err());
        for survives in [
            Survives::Everything,
            Survives::Synced,
            Survives::HalfOfTheRest,
            Survives::OtherHalf,
        ] {
            let numbers = found(&disk.after_crash(survives));
            assert!(numbers.iter().copied().eq(0..numbers.len() as u32), "{numbers:?}");
            assert!(
                (synced..=written).contains(&(numbers.len() as u32)),
                "operation {at}, {survives:?}: {numbers:?} of {synced} to {written}"
            );
        }
    }
}

/// Creates a file and writes `groups` commands to its preallocated space, one at a time.
fn with_preallocation(groups: u32) -> (MemoryFs, Increment) {
    let fs = MemoryFs::new();
    let mut increment = Increment::new(fs.create(path()).unwrap());
    for n in 0..APPENDED_GROUPS + groups {
        increment.write(&[command(n, 1500)], true).unwrap();
        increment.sync().unwrap();
    }
    (fs, increment)
}

fn put(fs: &MemoryFs, bytes: &[u8]) {
    fs.create(path()).unwrap().write_all(bytes).unwrap();
}

#[test]
fn any_sectors_of_the_last_group_may_be_missing() {
    let (fs, mut increment) = with_preallocation(3);
    let (before, at) = (fs.content(path()).unwrap(), increment.len());
    increment.write(&[command(9, 3000)], true).unwrap();
    let after = fs.content(path()).unwrap();
    let first = at / SECTOR_BYTES;
    let sectors = increment.len() / SECTOR_BYTES - first + 1;
    assert!((5..10).contains(&sectors));
    for missing in 0..1_u64 << sectors {
        let mut bytes = after.clone();
        for sector in (0..sectors).filter(|sector| missing & 1 << sector != 0) {
            let range =
                ((first + sector) * SECTOR_BYTES) as usize..((first + sector + 1) * SECTOR_BYTES) as usize;
            bytes[range.clone()].copy_from_slice(&before[range]);
        }
        let expected = match bytes {
            ref bytes if *bytes == before => IncrementTail::Room(at),
            ref bytes if *bytes == after => IncrementTail::Room(increment.len()),
            _ => IncrementTail::Torn(at),
        };
        put(&fs, &bytes);
        assert_eq!(ending(&fs, path()).unwrap(), Some(expected), "{missing:b}");
    }
}

#[test]
fn corrupt_synced_data_is_not_truncated() {
    let (fs, _) = with_preallocation(3);
    let good = fs.content(path()).unwrap();
    let second = command(APPENDED_GROUPS + 1, 1500);
    let place = good
        .windows(second.len())
        .position(|bytes| bytes == second)
        .unwrap();
    for at in [place - 10, place, place + 700] {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        put(&fs, &bytes);
        let found = ending(&fs, path()).unwrap();
        assert!(
            matches!(found, Some(IncrementTail::Damaged(at)) if at < place as u64),
            "{found:?}"
        );
    }
    // Simulate a file that was copied while the server was writing to it. Part of one block is missing from the copy,
    // but the data after that block is present.
    let mut bytes = good.clone();
    let from = good[..place]
        .windows(GROUP.len())
        .rposition(|bytes| bytes == GROUP)
        .unwrap();
    let hole = from..from.next_multiple_of(SECTOR_BYTES as usize);
    let empty = room(0, ROOM, 0);
    bytes[hole.clone()].copy_from_slice(&empty[hole]);
    put(&fs, &bytes);
    assert_eq!(
        ending(&fs, path()).unwrap(),
        Some(IncrementTail::Torn(from as u64))
    );
}

#[test]
fn tolerates_external_changes() {
    let (fs, _) = with_preallocation(3);
    let good = fs.content(path()).unwrap();
    // Scenario: Redis uses the file and appends a command after the padding.
    put(&fs, &[&good[..], &command(5, 10)].concat());
    assert_eq!(ending(&fs, path()).unwrap(), None);
    assert_eq!(found(&fs), [0, 1, 2, 3, 4, 5]);
    // Scenario: an operator edits the file and removes a command.
    let second = command(1, 1500);
    let place = good
        .windows(second.len())
        .position(|bytes| bytes == second)
        .unwrap();
    put(&fs, &[&good[..place], &good[place + second.len()..]].concat());
    assert_eq!(ending(&fs, path()).unwrap(), None);
    assert_eq!(found(&fs), [0, 2, 3, 4]);
}

#[test]
fn padding_is_skipped_at_every_offset() {
    for size in 1..70 {
        let fs = MemoryFs::new();
        let mut increment = Increment::new(fs.create(path()).unwrap());
        for n in 0..5 {
            increment
                .write(
                    &[
                        format!("#{}", "x".repeat(size)).into_bytes(),
                        b"\r\n".to_vec(),
                        command(n, 0),
                    ],
                    true,
                )
                .unwrap();
            increment.sync().unwrap();
        }
        assert!(fs.content(path()).unwrap().len() as u64 > increment.len());
        let mut reader = AofReader::new(BufReader::new(fs.open(path()).unwrap()), 0);
        let mut seen = 0;
        while reader.next_item().unwrap().is_some() {
            seen += 1;
        }
        assert_eq!(seen, 5);
        assert_eq!(
            ending(&fs, path()).unwrap(),
            Some(IncrementTail::Room(increment.len()))
        );
        increment.trim_preallocation().unwrap();
        assert_eq!(fs.content(path()).unwrap().len() as u64, increment.len());
    }
}

/// Scenario: another program copies the file while the server writes to it. The program copies some padding just before
/// the server overwrites it, and then copies newer commands. The copy therefore has a gap in the middle.
#[test]
fn concurrent_copy_ends_at_its_first_hole() {
    let (fs, mut increment) = with_preallocation(20);
    let (before, at) = (fs.content(path()).unwrap(), increment.len());
    let mut next = APPENDED_GROUPS + 20;
    for more in [10, 1500] {
        for _ in 0..more {
            increment.write(&[command(next, 1500)], true).unwrap();
            increment.sync().unwrap();
            next += 1;
        }
        let after = fs.content(path()).unwrap();
        for copied in
            (at.next_multiple_of(SECTOR_BYTES) as usize..at as usize + 6000).step_by(SECTOR_BYTES as usize)
        {
            put(&fs, &[&before[..copied], &after[copied..]].concat());
            let numbers = found(&fs);
            assert!(
                numbers.iter().copied().eq(0..APPENDED_GROUPS + 20),
                "{more}, {copied}: {numbers:?}"
            );
        }
        put(&fs, &after);
    }
}

#[test]
fn client_cannot_forge_padding() {
    let (fs, mut increment) = with_preallocation(1);
    increment.trim_preallocation().unwrap();
    let own = fs.content(path()).unwrap();
    let len = (own.len() as u64 + 2 * PADDING_LINE_BYTES).next_multiple_of(PADDING_LINE_BYTES);
    for id in [0, 7] {
        let last = &room(len - 2 * PADDING_LINE_BYTES, len, id)[PADDING_LINE_BYTES as usize..];
        let filler = len as usize - own.len() - last.len();
        put(&fs, &[&own[..], &vec![b'v'; filler], last].concat());
        assert!(last_line(last, len).is_some());
        assert_eq!(ending(&fs, path()).unwrap(), None);
    }
}

#[test]
fn zeros_at_the_end_were_never_written() {
    let (fs, mut increment) = with_preallocation(1);
    increment.trim_preallocation().unwrap();
    let own = fs.content(path()).unwrap();
    for zeros in [PADDING_LINE_BYTES, ROOM - 1, 2 * ROOM + 5] {
        put(&fs, &[&own[..], &vec![0; zeros as usize]].concat());
        assert_eq!(
            ending(&fs, path()).unwrap(),
            Some(IncrementTail::Torn(own.len() as u64))
        );
    }
    put(&fs, &[0; 100]);
    assert_eq!(ending(&fs, path()).unwrap(), Some(IncrementTail::Torn(0)));
    put(&fs, &[b"REDIS0011", &[0; 100][..]].concat());
    assert_eq!(ending(&fs, path()).unwrap(), None);
}

/// A disk with space for only a few commands.
#[derive(Debug)]
struct Tight(Box<dyn WriteFile>);

impl io::Write for Tight {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl WriteFile for Tight {
    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }

    fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        self.0.handle()
    }

    fn write_at(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(at, &bytes[..bytes.len() / 2])?;
        Err(io::ErrorKind::StorageFull.into())
    }

    fn cut(&mut self, len: u64) -> io::Result<()> {
        self.0.cut(len)
    }
}

#[test]
fn preallocation_repeats_unless_the_disk_is_nearly_full() {
    for tight in [false, true] {
        let fs = MemoryFs::new();
        let file = fs.create(path()).unwrap();
        fs.sync_dir(Path::new(".")).unwrap();
        let mut increment = Increment::new(if tight { Box::new(Tight(file)) } else { file });
        let mut written = 0;
        while increment.len() < 3 * ROOM {
            increment
                .write(&[command(written, MAX_AVERAGE_GROUP_BYTES as usize - 200)], true)
                .unwrap();
            increment.sync().unwrap();
            written += 1;
        }
        let room = fs.len(path()).unwrap() - increment.len();
        assert!(
            if tight {
                room == 0
            } else {
                (PADDING_LINE_BYTES..ROOM + BLOCK).contains(&room)
            },
            "{room}"
        );
        let expected = (!tight).then_some(IncrementTail::Room(increment.len()));
        assert_eq!(ending(&fs, path()).unwrap(), expected);
        assert_eq!(found(&fs.after_crash(Survives::Synced)).len(), written as usize);
    }
}
