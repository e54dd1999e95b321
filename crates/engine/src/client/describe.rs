//! The line that describes a client in CLIENT LIST and in logs.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use super::{Client, flag};
use crate::registry::Registry;

/// Returns a client's CLIENT LIST line without the trailing newline.
pub fn client_line(client: &Client, steady_ms: i64) -> String {
    let mut text = String::new();
    write_client_line(&mut text, client, steady_ms);
    text.truncate(text.trim_end().len());
    text
}

/// Appends the CLIENT LIST line for `client`. The buffer sizes of an idle connection are 0, because the buffers belong
/// to the worker.
pub fn write_client_line(text: &mut String, client: &Client, steady_ms: i64) {
    let seconds = |since_ms: i64| (steady_ms - since_ms).max(0) / 1000;
    let output = client.output.load(Relaxed) + client.mail_len();
    let query_buffer = client.query_buffer.load(Relaxed);
    let multi_mem = client.multi_mem.load(Relaxed);
    let names = client.names.lock().clone();
    let total = client.memory();
    let written = writeln!(
        text,
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} watch={} \
         qbuf={query_buffer} qbuf-free=0 argv-mem=0 multi-mem={multi_mem} rbs=0 rbp=0 obl=0 oll={} omem={output} \
         tot-mem={total} events={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={} capa={} \
         tot-net-in={} tot-net-out={} tot-cmds={}",
        client.listed_id,
        client.addr,
        client.laddr,
        client.fd.load(Relaxed),
        names.name,
        seconds(client.created_ms),
        seconds(client.last_active_ms.load(Relaxed)),
        flags_text(client),
        client.db.load(Relaxed),
        client.channels.load(Relaxed),
        client.patterns.load(Relaxed),
        client.shard_channels.load(Relaxed),
        client.multi.load(Relaxed),
        client.watched.load(Relaxed),
        usize::from(output > 0),
        if output > 0 { "rw" } else { "r" },
        command(client),
        names.user,
        client.reported_redirect_id(),
        client.resp.load(Relaxed),
        names.lib_name,
        names.lib_ver,
        client.capabilities_text(),
        client.net_in.load(Relaxed),
        client.net_out.load(Relaxed),
        client.commands.load(Relaxed),
    );
    debug_assert!(written.is_ok(), "writing to a String does not fail");
}

/// Returns a client's flag letters, or `N` if it has no flags.
pub fn flags_text(client: &Client) -> String {
    let mut bits = client.flags.load(Relaxed);
    if client.is_dirty() {
        bits |= flag::DIRTY_CAS;
    }
    let letters: String = flag::LETTERS
        .iter()
        .filter(|(bit, _)| bits & bit != 0)
        .map(|(_, letter)| letter)
        .collect();
    if letters.is_empty() { "N".into() } else { letters }
}

fn command(client: &Client) -> &'static str {
    Registry::get()
        .by_id(client.last_command.load(Relaxed))
        .map_or("NULL", |entry| entry.spec.name)
}
