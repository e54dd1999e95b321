//! Common test queries: a reply as one line, INFO fields, and the data digest.

use anyhow::{Context, Result};

use crate::client::Client;
use crate::reply::Reply;

/// Runs a command line and returns the reply's [`crate::reply::Reply::lines`], joined with spaces.
///
/// # Errors
/// Fails if the server does not reply.
pub fn text(client: &mut Client, line: &str) -> Result<String> {
    Ok(client.command(line)?.lines().join(" "))
}

/// Returns a field from an INFO section. A missing field yields an empty string, because some fields exist only on a
/// primary or only on a replica.
///
/// # Errors
/// Fails if the server does not reply.
pub fn info(client: &mut Client, section: &str, field: &str) -> Result<String> {
    Ok(look_up(client, section, field)?.unwrap_or_default())
}

/// Returns a field from INFO persistence.
///
/// # Errors
/// Fails if the server does not reply or the field is missing.
pub fn persistence(client: &mut Client, field: &str) -> Result<String> {
    look_up(client, "persistence", field)?.with_context(|| format!("INFO persistence has no {field}"))
}

/// Returns a numeric field from an INFO section.
///
/// # Errors
/// Fails if the server does not reply or the field is not a number.
pub fn number(client: &mut Client, section: &str, field: &str) -> Result<u64> {
    let value = info(client, section, field)?;
    value
        .parse()
        .with_context(|| format!("{field} of INFO {section} is {value:?}"))
}

/// Returns the memory of large queries and of cursors, in bytes.
///
/// # Errors
/// Fails if the server does not reply.
pub fn query_bytes(client: &mut Client) -> Result<u64> {
    number(client, "memory", "mem_queries")
}

/// Returns the memory that counts toward `maxmemory`, in bytes.
///
/// # Errors
/// Fails if the server does not reply.
pub fn counted_bytes(client: &mut Client) -> Result<u64> {
    counted_bytes_in(&client.call(&["INFO", "memory"])?)
}

/// Like [`counted_bytes`], from a reply to INFO.
///
/// # Errors
/// Fails if the reply has no memory section.
pub fn counted_bytes_in(info: &Reply) -> Result<u64> {
    Ok(number_in(info, "used_memory:")?.saturating_sub(number_in(info, "mem_not_counted_for_evict:")?))
}

fn number_in(info: &Reply, label: &str) -> Result<u64> {
    let mut lines = info.text().unwrap_or_default().lines();
    let number = lines.find_map(|line| line.strip_prefix(label)?.parse().ok());
    number.with_context(|| format!("INFO has no {label}"))
}

fn look_up(client: &mut Client, section: &str, field: &str) -> Result<Option<String>> {
    let reply = client.call(&["INFO", section])?;
    let text = reply.text().context("INFO answers text")?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    Ok(value.map(str::to_owned))
}

/// Returns DEBUG DIGEST, which is identical for identical data.
///
/// # Errors
/// Fails if the server does not reply.
pub fn digest(client: &mut Client) -> Result<String> {
    let reply = client.command("DEBUG DIGEST")?;
    Ok(reply.text().context("a digest")?.to_owned())
}
