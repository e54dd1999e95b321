//! The code of the fuzz targets. The short fuzz tests in CI run the same code.

use std::io::{BufReader, Read, Write};
use std::path::Path;

use holdfast_persistence_files::aof::{
    AofError, AofItem, AofReader, Increment, IncrementTail, Manifest, ending,
};
use holdfast_persistence_files::encryption::{AllowedEnd, DecryptReader, EncryptWriter, KeyRing};
use holdfast_persistence_files::fs::{Fs, MemoryFs};

/// Reads all items up to the end or the first error.
pub fn read_log(data: &[u8], buffer: usize) -> (Vec<AofItem>, Result<(), AofError>, u64) {
    let mut reader = AofReader::new(BufReader::with_capacity(buffer, data), 0);
    let mut items = Vec::new();
    let end = loop {
        match reader.next_item() {
            Ok(Some(item)) => items.push(item),
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    (items, end, reader.valid_up_to())
}

/// Fuzzes the AOF reader. The result must not depend on the size of the read buffer. The test also truncates the input
/// to its valid prefix, as `check-aof --fix` does. The truncated file must be valid and contain the same commands.
pub fn log(data: &[u8]) {
    let (items, end, valid_up_to) = read_log(data, 64 << 10);
    let (slow_items, slow_end, slow_good_to) = read_log(data, 3);
    assert_eq!((&items, valid_up_to), (&slow_items, slow_good_to));
    assert_eq!(end.is_ok(), slow_end.is_ok());
    assert!(valid_up_to <= data.len() as u64);
    assert_eq!(end.is_ok(), valid_up_to == data.len() as u64 && end.is_ok());
    let (kept, end, whole) = read_log(&data[..valid_up_to as usize], 100);
    assert!(end.is_ok(), "{end:?}");
    assert_eq!(whole, valid_up_to);
    assert!(items.starts_with(&kept));
}

/// Fuzzes the function `ending`, which finds where the valid data ends in an incremental AOF file after a crash. Checks
/// that the returned offset is within the file.
pub fn log_end(data: &[u8]) {
    let (fs, path) = (MemoryFs::new(), Path::new("increment"));
    let written = fs.create(path).and_then(|mut file| file.write_all(data));
    written.expect("memory has room");
    match ending(&fs, path).expect("it can be read") {
        Some(IncrementTail::Room(at) | IncrementTail::Torn(at) | IncrementTail::Damaged(at)) => {
            assert!(at <= data.len() as u64)
        }
        None => {}
    }
}

/// Returns an incremental AOF file that ends with unused, preallocated space. A killed server leaves such a file.
pub fn unfinished() -> Vec<u8> {
    let (fs, path) = (MemoryFs::new(), Path::new("increment"));
    let mut increment = Increment::new(fs.create(path).expect("memory has room"));
    for i in 0..50 {
        let value = "v".repeat(i * 10);
        let command = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n{value}\r\n", value.len());
        let written = increment.write(&[command], true).and_then(|()| increment.sync());
        written.expect("memory has room");
    }
    fs.content(path).expect("it is there")
}

/// Fuzzes the manifest parser. Formatting a parsed manifest and parsing it again must give the same result. File names
/// must not point outside the directory.
pub fn manifest(data: &[u8]) {
    let Ok(manifest) = Manifest::parse(data) else {
        return;
    };
    let parts = manifest.parts().chain(&manifest.history);
    for part in parts {
        assert!(!part.name.contains('/') && !part.name.is_empty(), "{}", part.name);
    }
    let text = manifest.to_string();
    if !text.is_empty() {
        let again = Manifest::parse(text.as_bytes()).expect("what was written is read");
        assert_eq!(again.to_string(), text);
        assert_eq!(
            (again.base, again.increments, again.history),
            (manifest.base, manifest.increments, manifest.history)
        );
    }
}

/// Returns the plaintext of the sample file, which is encrypted with [`keys`].
pub fn plain() -> Vec<u8> {
    (0..70_000_u32).map(|i| (i % 251) as u8).collect()
}

/// Returns a key ring with the encryption key of the sample file.
pub fn keys() -> KeyRing {
    KeyRing::parse("one 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f").expect("a key")
}

/// Returns the sample file: three blocks, with the third marked as last.
pub fn encrypted_file() -> Vec<u8> {
    let plain = plain();
    let mut writer = EncryptWriter::new(Vec::new(), &keys(), [9; 32]).expect("memory has room");
    writer.write_all(&plain[..10]).expect("memory has room");
    writer.flush().expect("memory has room");
    writer.write_all(&plain[10..]).expect("memory has room");
    writer.finish().expect("memory has room")
}

/// Fuzzes decryption with a tampered file. Any output must be a prefix of the original plaintext. Decryption may reach
/// the end without an error only if the file is unchanged.
pub fn encrypted(data: &[u8]) {
    let (plain, file) = (plain(), encrypted_file());
    for end in [AllowedEnd::Marked, AllowedEnd::AnyBlock] {
        let Ok(mut reader) = DecryptReader::new(data, &keys(), end) else {
            continue;
        };
        let mut out = Vec::new();
        let whole = reader.read_to_end(&mut out).is_ok();
        assert!(plain.starts_with(&out));
        assert!(reader.valid_up_to() <= data.len() as u64);
        if whole && end == AllowedEnd::Marked {
            assert!(data == file);
        }
        // After a failed read, the next read must fail too, and must not return wrong data.
        if !whole {
            assert!(reader.read_to_end(&mut out).is_err());
            assert!(plain.starts_with(&out));
        }
    }
}
