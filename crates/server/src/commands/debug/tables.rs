//! DEBUG POPULATE, HTSTATS and HTSTATS-KEY: fill the keyspace and inspect hash tables.

use holdfast_commands::args::Args;
use holdfast_commands::error::CmdError;
use holdfast_engine::execute;
use holdfast_storage::encoding::entry::Entry;

use super::DONE;
use crate::commands::{Call, ServerError, ServerResult};

/// Handles DEBUG POPULATE. Existing keys are left unchanged.
pub(super) fn populate(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let not_negative = |i: usize| args.int(i).ok().filter(|n| *n >= 0).ok_or(CmdError::NotPositive);
    let count = not_negative(2)?;
    let prefix = args.opt(3).unwrap_or(b"key");
    let size = match args.opt(4) {
        None => 0,
        Some(_) => not_negative(4)? as usize,
    };
    if size > call.w.settings.limits.max_string {
        return Err(CmdError::StringTooLong.into());
    }
    let db = call.session.db;
    call.with_all(|locked, w| {
        let keyspace = locked.keyspace();
        for i in 0..count {
            let key = [prefix, format!(":{i}").as_bytes()].concat();
            let at = keyspace.hash(&key);
            let stripe = locked.stripe(keyspace.stripe_of(at.slot));
            let table = &mut stripe.dbs[db as usize].table;
            if table.find(at.hash, &key).is_some() {
                continue;
            }
            let mut value = format!("value:{i}").into_bytes();
            if size > 0 {
                value.resize(size, 0);
            }
            let mut entry = Entry::new_str(&key, &value, None, false);
            entry.set_access(w.settings.access.fresh(w.now_ms));
            table.insert(at.hash, entry, |key| keyspace.table_hash(key));
            stripe.touch(db, &key);
        }
    });
    call.ok()
}

/// Replies with the numbers of buckets and keys in a database, summed over all stripes. Redis also reports the size of
/// its `expires` table. Holdfast has no such table, because each key stores its own expiry time.
pub(super) fn database_stats(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let db = args.int(2)?;
    if !(0..i64::from(call.server.engine.keyspace.databases())).contains(&db) {
        return Err(ServerError::new("ERR Out of range database"));
    }
    let (mut buckets, mut keys, mut volatile) = (0, 0, 0);
    call.with_all(|locked, _| {
        for (_, stripe) in locked.each() {
            let table = &stripe.dbs[db as usize].table;
            buckets += table.bucket_count();
            keys += table.len();
            volatile += table.volatile_len();
        }
    });
    let text = format!(
        "[Dictionary HT]\n{}[Expires HT]\n{}",
        table_text(buckets, keys),
        table_text(0, volatile)
    );
    call.w.reply.verbatim("txt", text.as_bytes());
    DONE
}

pub(super) fn of_value(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let db = call.session.db;
    let len = call.with_key(args.get(2), |locked, w| {
        let mut data = execute::data_to_read(w, locked, db);
        let value = data.peek(args.get(2)).ok_or(CmdError::NoSuchKey)?;
        match value.encoding() {
            "hashtable" | "skiplist" => Ok(value.length()),
            _ => Err(CmdError::msg(
                "ERR The value stored at the specified key is not represented using an hash table",
            )),
        }
    })?;
    call.w.reply.verbatim("txt", table_text(0, len).as_bytes());
    DONE
}

/// Formats hash table statistics. `buckets` is 0 if unknown.
fn table_text(buckets: usize, len: usize) -> String {
    let mut text = "Hash table 0 stats (main hash table):\n".to_owned();
    if len == 0 {
        return text + "No stats available for empty dictionaries\n";
    }
    if buckets > 0 {
        text += &format!(" table size: {buckets}\n");
    }
    text + &format!(" number of elements: {len}\n")
}
