//! Checks that each encoding version is decoded correctly, using handwritten input.

use super::*;

/// `{"a":[null,true,-2,0.5,"x"]}` in version 0.
const NODES: &[u8] = b"\x02\x20\x02\x01\x02\x40\x80\x05\x01a\x02\x40\x40\x02\x05\x02\x01\x02\x10\x05\xc0\x01\
    \x02\x08\x02\x81\xff\xff\xff\xff\xff\xff\xff\xfe\x02\x04\x04\0\0\0\0\0\0\xe0\x3f\x02\x02\x05\x01x\0";

fn decode(mut bytes: &[u8], version: u16) -> Result<String, String> {
    let value = read(&mut bytes, version).map_err(|error| error.to_string())?;
    Ok(JsonDocument::of(&value).unwrap().root().to_string())
}

#[test]
fn each_version_is_read() {
    assert_eq!(decode(NODES, 0).unwrap(), r#"{"a":[null,true,-2,0.5,"x"]}"#);
    assert_eq!(decode(b"\x05\x03[1]\x02\x01\x05\x03idx\0", 2).unwrap(), "[1]");
    assert_eq!(decode(b"\x05\x03[1]\0", 3).unwrap(), "[1]");
    assert_eq!(decode(b"\x05\xc0\x07\0", 3).unwrap(), "7");
    assert!(
        decode(b"\x05\x03[1]\0", 4)
            .unwrap_err()
            .contains("encoding version 4")
    );
}

#[test]
fn nesting_is_limited() {
    let nested = |depth| [&b"\x02\x40\x40\x02\x01".repeat(depth)[..], b"\x02\x01\0"].concat();
    assert!(decode(&nested(MAX_DEPTH), 0).is_ok());
    assert!(
        decode(&nested(MAX_DEPTH + 1), 0)
            .unwrap_err()
            .contains("nested too deeply")
    );
}

#[test]
fn damaged_nodes_are_rejected_or_valid() {
    assert!(decode(b"\x02\x40\x40\x02\x81\xff\xff\xff\xff\xff\xff\xff\xff", 0).is_err());
    for at in 0..NODES.len() {
        assert!(decode(&NODES[..at], 0).is_err());
        for byte in 0..=u8::MAX {
            let mut bytes = NODES.to_vec();
            bytes[at] = byte;
            if let Ok(text) = decode(&bytes, 0) {
                assert!(JsonDocument::parse(text.as_bytes()).is_ok(), "{text}");
            }
        }
    }
}
