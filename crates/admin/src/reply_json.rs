//! Converts RESP2 replies to JSON while they arrive.
//!
//! `holdfast_resp::decode_value` is not used, because it would parse a large reply again after every read. That would
//! delay the health probes, which share this thread.

use std::io::{self, ErrorKind, Write};

use holdfast_resp::parse_i64;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Maximum size of the replies to one request.
pub const MAX_JSON_BYTES: usize = 8 << 20;
/// The largest integer that JavaScript represents exactly.
const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

/// Reads one reply and appends it to `json`. Fails with [`ErrorKind::FileTooLarge`] if `json` exceeds its limit.
pub async fn convert(reader: &mut (impl AsyncBufRead + Unpin), json: &mut Vec<u8>) -> io::Result<()> {
    // A stack with one counter per unfinished array: how many of its elements remain to be read.
    let mut open_arrays = Vec::new();
    loop {
        let elements = convert_element(reader, json).await?;
        check_size(json.len())?;
        tokio::task::consume_budget().await;
        if elements > 0 {
            open_arrays.push(elements);
            continue;
        }
        while open_arrays.pop_if(|missing| *missing == 1).is_some() {
            json.push(b']');
        }
        let Some(missing) = open_arrays.last_mut() else {
            return Ok(());
        };
        *missing -= 1;
        json.push(b',');
    }
}

/// Converts a simple value or the start of an array. Returns the number of array elements that follow.
async fn convert_element(reader: &mut (impl AsyncBufRead + Unpin), json: &mut Vec<u8>) -> io::Result<i64> {
    let mut line = Vec::new();
    check_size(
        (&mut *reader)
            .take(MAX_JSON_BYTES as u64 + 1)
            .read_until(b'\n', &mut line)
            .await?,
    )?;
    let [kind, text @ .., b'\r', b'\n'] = line.as_slice() else {
        return Err(ErrorKind::UnexpectedEof.into());
    };
    match (kind, parse_i64(text)) {
        (b'+', _) => write_object(json, "status", &String::from_utf8_lossy(text))?,
        (b'-', _) => write_object(json, "error", &String::from_utf8_lossy(text))?,
        (b':', Some(number)) if number.unsigned_abs() <= MAX_SAFE_INTEGER => write!(json, "{number}")?,
        (b':', _) => write_object(json, "integer", &String::from_utf8_lossy(text))?,
        (b'$' | b'*', Some(-1)) => json.extend_from_slice(b"null"),
        (b'$', Some(length @ 0..)) => convert_string(reader, length as usize, json).await?,
        (b'*', Some(0)) => json.extend_from_slice(b"[]"),
        (b'*', Some(elements @ 1..)) => {
            json.push(b'[');
            return Ok(elements);
        }
        _ => return Err(ErrorKind::InvalidData.into()),
    }
    Ok(0)
}

async fn convert_string(
    reader: &mut (impl AsyncBufRead + Unpin),
    length: usize,
    json: &mut Vec<u8>,
) -> io::Result<()> {
    check_size(json.len().saturating_add(length))?;
    let mut bytes = vec![0; length + b"\r\n".len()];
    reader.read_exact(&mut bytes).await?;
    match str::from_utf8(&bytes[..length]) {
        Ok(text) => Ok(serde_json::to_writer(json, text)?),
        Err(_) => write_object(json, "hex", &hex::encode(&bytes[..length])),
    }
}

/// Appends an object with one field.
pub fn write_object(json: &mut Vec<u8>, field: &str, text: &str) -> io::Result<()> {
    Ok(serde_json::to_writer(json, &serde_json::json!({ field: text }))?)
}

fn check_size(bytes: usize) -> io::Result<()> {
    if bytes > MAX_JSON_BYTES {
        return Err(ErrorKind::FileTooLarge.into());
    }
    Ok(())
}
