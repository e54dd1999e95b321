//! Converts RESP2 replies to JSON while they arrive.
//!
//! `RespClient::value` is not used, because it would parse a large reply again after every read. That would
//! delay the health probes, which share this thread.

use std::io::{self, Write};

use holdfast_base_net::client::{ClientError, RespClient};
use holdfast_resp::{RespValueError, parse_i64};

/// Maximum size of the replies to one request.
pub const MAX_JSON_BYTES: usize = 8 << 20;
/// The largest integer that JavaScript represents exactly.
const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

/// Reads one reply and appends it to `json`. Fails with [`ClientError::TooLarge`] if `json` exceeds its limit.
pub async fn convert(client: &mut RespClient, json: &mut Vec<u8>) -> Result<(), ClientError> {
    // A stack with one counter per unfinished array: how many of its elements remain to be read.
    let mut open_arrays = Vec::new();
    loop {
        let elements = convert_element(client, json).await?;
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
async fn convert_element(client: &mut RespClient, json: &mut Vec<u8>) -> Result<i64, ClientError> {
    let line = client.line().await?;
    let (kind, text) = line.split_first().ok_or(RespValueError::UnknownType(b'\r'))?;
    match (kind, parse_i64(text)) {
        (b'+', _) => write_object(json, "status", &String::from_utf8_lossy(text))?,
        (b'-', _) => write_object(json, "error", &String::from_utf8_lossy(text))?,
        (b':', Some(number)) if number.unsigned_abs() <= MAX_SAFE_INTEGER => write!(json, "{number}")?,
        (b':', _) => write_object(json, "integer", &String::from_utf8_lossy(text))?,
        (b'$' | b'*', Some(-1)) => json.extend_from_slice(b"null"),
        (b'$', Some(length @ 0..)) => {
            check_size(json.len().saturating_add(length as usize))?;
            write_string(json, &client.string(length as usize).await?)?;
        }
        (b'*', Some(0)) => json.extend_from_slice(b"[]"),
        (b'*', Some(elements @ 1..)) => {
            json.push(b'[');
            return Ok(elements);
        }
        _ => return Err(RespValueError::UnknownType(*kind).into()),
    }
    Ok(0)
}

fn write_string(json: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    match str::from_utf8(bytes) {
        Ok(text) => Ok(serde_json::to_writer(json, text)?),
        Err(_) => write_object(json, "hex", &hex::encode(bytes)),
    }
}

/// Appends an object with one field.
pub fn write_object(json: &mut Vec<u8>, field: &str, text: &str) -> io::Result<()> {
    Ok(serde_json::to_writer(json, &serde_json::json!({ field: text }))?)
}

fn check_size(bytes: usize) -> Result<(), ClientError> {
    if bytes > MAX_JSON_BYTES {
        return Err(ClientError::TooLarge);
    }
    Ok(())
}
