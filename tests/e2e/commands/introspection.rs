//! Compares Holdfast's COMMAND replies with the recorded replies of Redis 8.8 and Valkey 9.1.
//!
//! Each field of COMMAND INFO and each list of extracted keys must match one of the two servers.
//! `RECORD=1` writes the recordings. `UPDATE=1` writes the tables in docs/reference/compatibility.md.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use holdfast_tests::client::Client;
use holdfast_tests::oracles::commands::{self, INFO_FIELDS};
use holdfast_tests::oracles::{RECORD_AGAIN, REDIS_8, REFERENCES, VALKEY_9, is_recording, table};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};

/// The intentional differences in COMMAND INFO, as (command, field, reason).
const KNOWN_DIFFERENCES: &[(&str, &str, &str)] = &[(
    "cluster|syncslots",
    "flags",
    "each server has its own migration protocol",
)];

/// The file that stores a server's COMMAND GETKEYS replies for the command lines in the constant `KEYS`.
const KEYS_FILE: &str = "getkeys.txt";

/// The command lines to pass to COMMAND GETKEYS on each server.
const KEYS: &[&str] = &[
    "get k",
    "get",
    "get a b",
    "GET \"\"",
    "nosuch k",
    "set k v",
    "set k v get",
    "set k v px 3 GeT",
    "set get get get",
    "mget a b c",
    "mset a 1 b 2",
    "mset a 1 b",
    "msetnx a",
    "del a b a",
    "ping",
    "publish a b",
    "spublish a b",
    "ssubscribe a b",
    "config get x",
    "client",
    "client nosuch",
    "client list",
    "object encoding k",
    "object freq",
    "object help",
    "object nosuch k",
    "xgroup",
    "xgroup create k g 1",
    "xinfo stream k",
    "memory usage k",
    "memory doctor",
    "blpop a b 0",
    "blpop a",
    "bzpopmin a b c 0",
    "bitop and d a b",
    "bitop not d a",
    "bitfield k",
    "bitfield k get u8 0",
    "bitfield k get u8 0 get u8 8",
    "bitfield k set u8 0 1",
    "bitfield k get u8 0 set u8 0 1",
    "bitfield k incrby u8 0 1",
    "bitfield k overflow wrap",
    "bitfield k overflow sat get u8 0",
    "bitfield k overflow sat incrby u8 0 1",
    "bitfield k nosuch",
    "bitfield k get u8 0 nosuch",
    "bitfield_ro k get u8 0",
    "pfcount a b",
    "pfmerge d a",
    "pfmerge d",
    "pfdebug getreg k",
    "sort k",
    "sort k by w get a get b store d get x",
    "sort k store a store b",
    "sort k limit 0 1 store x",
    "sort k limit store 1 store d",
    "sort k by store store d",
    "sort k get store alpha store d",
    "sort k store",
    "sort_ro k by x",
    "zunionstore d 2 a b",
    "zunionstore d 2 a b weights 1 2",
    "zunionstore d x a b",
    "zunionstore d 0 a",
    "zunionstore d 5 a b",
    "zunionstore d -1 a",
    "zunionstore d 9223372036854775807 a",
    "zinter 1 a",
    "zdiff 2 a b withscores",
    "zintercard 1 a limit 1",
    "sintercard 2 a b limit 3",
    "sintercard 0 a",
    "lmpop 2 a b left",
    "lmpop 0 a left",
    "blmpop 0 2 a b left",
    "blmpop 0 5 a b left",
    "bzmpop 0 1 a min",
    "zmpop 1 a min",
    "eval s 0",
    "eval s 0 a",
    "eval s 2 a b c",
    "eval s 3 a b",
    "eval s -1 a",
    "eval s x",
    "eval s 2 a",
    "evalsha s 1 a",
    "eval_ro s 1 k",
    "fcall f 1 a",
    "fcall_ro f 0 a",
    "georadius k 1 2 3 m",
    "georadius k 1 2 3 m store x storedist y",
    "georadius k 1 2 3 m storedist y STORE x",
    "georadius k 1 2 3 m withdist count 3 any store x",
    "georadius k 1 2 3 m store",
    "georadius k 1 2 3 m storedist",
    "georadius_ro k 1 2 3 m",
    "georadiusbymember k m 3 m store x",
    "georadiusbymember k m 3 m storedist x",
    "geosearch k frommember m byradius 1 m",
    "geosearchstore d s frommember m byradius 1 m",
    "migrate h 1 k 0 10",
    "migrate h 1 \"\" 0 10",
    "migrate h 1 \"\" 0 10 keys a b",
    "migrate h 1 \"\" 0 10 copy auth x keys a b",
    "migrate h 1 \"\" 0 10 auth keys keys a b",
    "migrate h 1 \"\" 0 10 copy auth2 keys keys keys a",
    "migrate h 1 k 0 10 keys a b",
    "migrate h 1 k 0 10 copy replace",
    "xread streams a 1",
    "xread streams a b 1 2",
    "xread streams a b 1",
    "xread count 1 block 3 STREAMS a 1",
    "xread count 2 x a 1",
    "xreadgroup group g c streams a b 1 2",
    "xreadgroup group g c count 1 noack streams a >",
    "xreadgroup group streams streams streams a >",
    "xadd k * f v",
    "copy a b",
    "rename a b",
    "smove a b m",
    "lmove a b left right",
    "sinterstore d a b",
    "zrangestore d s 0 1",
    "lcs a b",
    "watch a b",
    "debug object k",
    "restore-asking k 0 x",
    "acl dryrun u get x",
    "command getkeys get a",
    "set k v ifeq a",
    "set k v ifeq get",
    "delex k",
    "delex k ifeq a",
    "delifeq k a",
    "msetex 2 a 1 b 2 ex 1",
    "msetex 3 a 1",
    "hgetex k fields 1 f",
    "xackdel k g ids 1 1-1",
];

/// Checks that `rename-command` can disable a command or give it another name.
#[test]
#[ignore = "needs redis-server"]
fn rename_command_is_applied() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("redis.conf");
    let hidden = "b840fc02d524045429941cc15f59e41cb7be6c52";
    std::fs::write(
        &file,
        format!("rename-command FLUSHALL \"\"\nrename-command CONFIG {hidden}\nrename-command SET myset\n"),
    )?;
    for role in [Role::Subject, Role::Oracle] {
        let options = Options::new().config(&file).directive("appendonly", "yes");
        let dir = tempfile::tempdir()?;
        let server = Server::start(role, &options.clone().dir(dir.path()))?;
        let mut client = server.connect()?;
        for gone in [
            "FLUSHALL",
            "CONFIG GET port",
            "SET k v",
            "EVAL \"return redis.call('flushall')\" 0",
        ] {
            assert!(client.command(gone)?.is_error(), "{role:?}: {gone}");
        }
        for (question, start) in [
            ("GETKEYS MySet k v", r#"*1 "k""#),
            ("GETKEYS set k v", "-ERR Invalid command"),
            ("DOCS myset", r#"*2 "set""#),
            ("DOCS set config|get flushall", "*0"),
            (&format!("INFO {hidden}|get"), r#"*1 *10 "config|get""#),
        ] {
            let lines = client.command(&format!("COMMAND {question}"))?.lines();
            let reply = lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
            assert!(reply.starts_with(start), "{role:?}: {question}: {reply}");
        }
        assert_eq!(client.command("MySet k v")?, Reply::ok(), "{role:?}");
        assert!(!client.command(&format!("{hidden} GET port"))?.is_error());
        assert_eq!(
            client.command("ACL SETUSER a on nopass ~* +flushall -set")?,
            Reply::ok()
        );
        server.terminate()?;
        let server = Server::start(role, &options.dir(dir.path()))?;
        let mut client = server.connect()?;
        assert!(!client.command("GET k")?.is_null(), "{role:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn reference_servers_match_their_recordings_needs_oracles() -> Result<()> {
    for reference in REFERENCES {
        let server = Server::start(reference.role, &Options::new())?;
        let described = commands::to_text(&commands::query(&server)?);
        for (file, body) in [(commands::FILE, described), (KEYS_FILE, extracted_keys(&server)?)] {
            if is_recording() {
                reference.write(file, &body)?;
            }
            assert!(
                reference.read(file)? == body,
                "{file} of {} is stale: {RECORD_AGAIN}",
                reference.title
            );
        }
    }
    Ok(())
}

#[test]
fn command_info_matches_a_reference_server() -> Result<()> {
    let references = [commands::recorded(REDIS_8)?, commands::recorded(VALKEY_9)?];
    let mut problems = Vec::new();
    for (name, command) in commands::query(&Server::subject()?)? {
        for (index, field) in INFO_FIELDS.into_iter().enumerate() {
            let ours = &command.info[index];
            let theirs: Vec<_> = references
                .iter()
                .filter_map(|server| Some(&server.get(&name)?.info[index]))
                .collect();
            let differs = !theirs.is_empty() && !theirs.contains(&ours);
            let explained = KNOWN_DIFFERENCES
                .iter()
                .any(|entry| entry.0 == name && entry.1 == field);
            // For module commands, skip the ACL categories and key specs. Holdfast deliberately differs from Redis in
            // these fields (docs/guide/vector-sets.md).
            let is_module_acl = command.group == "module" && matches!(field, "categories" | "key specs");
            if differs && !explained && !is_module_acl {
                problems.push(format!("{name}, {field}: {ours:?} is not in {theirs:?}"));
            } else if explained && !differs {
                problems.push(format!("{name}, {field}: remove it from KNOWN_DIFFERENCES"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

#[test]
fn command_getkeys_matches_a_reference_server() -> Result<()> {
    let recorded = REDIS_8.read(KEYS_FILE)? + &VALKEY_9.read(KEYS_FILE)?;
    let recorded: BTreeSet<&str> = recorded.lines().collect();
    let ours = extracted_keys(&Server::subject()?)?;
    let different: Vec<&str> = ours.lines().filter(|line| !recorded.contains(line)).collect();
    assert!(
        different.is_empty(),
        "not in any {KEYS_FILE}:\n{}",
        different.join("\n")
    );
    Ok(())
}

#[test]
fn the_compatibility_table_is_current() -> Result<()> {
    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/compatibility.md");
    const BEGIN: &str = "<!-- Generated by tests/oracles/record. Do not edit. -->\n";
    const END: &str = "<!-- End of the generated tables. -->";
    let ours = commands::query(&Server::subject()?)?;
    let tables = table::render([
        &commands::recorded(REDIS_8)?,
        &commands::recorded(VALKEY_9)?,
        &ours,
    ]);
    let page = std::fs::read_to_string(PAGE)?;
    let (before, rest) = page.split_once(BEGIN).context("the start marker is missing")?;
    let (_, after) = rest.split_once(END).context("the end marker is missing")?;
    let current = format!("{before}{BEGIN}\n{tables}\n{END}{after}");
    if std::env::var_os("UPDATE").is_some() {
        return Ok(std::fs::write(PAGE, current)?);
    }
    assert!(
        page == current,
        "docs/reference/compatibility.md is stale: run this test with UPDATE=1"
    );
    Ok(())
}

/// Compares the COMMAND DOCS replies of Holdfast and Redis 7.0. Holdfast uses the argument names of Redis 7.0, because
/// that version's licence allows reuse of its documentation.
#[test]
#[ignore = "needs redis-server"]
fn command_docs_match_redis7_unless_the_options_have_changed() -> Result<()> {
    let (subject, oracle) = (Server::subject()?, Server::oracle()?);
    let (mut ours, mut theirs) = (subject.connect()?, oracle.connect()?);
    let (new, mut unchanged) = (commands::query(&subject)?, commands::query(&oracle)?);
    unchanged.retain(|name, old| new.get(name).is_some_and(|new| new.options == old.options));
    // Skip QUIT, because its documentation changed when Redis 7.2 deprecated it.
    unchanged.remove("quit");
    // Skip BITCOUNT, because its `end` argument is optional, as in Valkey.
    unchanged.remove("bitcount");
    assert!(
        unchanged.len() > 300,
        "only {} commands are comparable",
        unchanged.len()
    );
    let mut problems = Vec::new();
    for hello in ["HELLO 2", "HELLO 3"] {
        ours.command(hello)?;
        theirs.command(hello)?;
        for name in unchanged.keys() {
            let docs = ["COMMAND", "DOCS", name];
            let [got, expected] = [ours.call(&docs)?, theirs.call(&docs)?].map(without_own_texts);
            if got != expected {
                problems.push(format!("Holdfast {got:?}\nRedis    {expected:?}"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn command_list_filters_agree_with_redis_needs_oracles() -> Result<()> {
    let (subject, oracle) = (Server::subject()?, Server::start(Role::Redis8, &Options::new())?);
    let (mut ours, mut theirs) = (subject.connect()?, oracle.connect()?);
    let reference = commands::query(&oracle)?;
    let known: BTreeSet<String> = commands::query(&subject)?
        .into_iter()
        .filter(|(name, command)| reference.get(name) == Some(command))
        .map(|(name, _)| name)
        .collect();
    assert!(known.len() > 300, "only {} commands are comparable", known.len());
    let mut filters: Vec<String> = listed(&mut theirs, "acl cat")?
        .iter()
        .map(|category| format!("aclcat {category}"))
        .collect();
    filters.extend(
        [
            "pattern *",
            "pattern G?T",
            "pattern [x-z]*",
            "module none",
            "aclcat none",
        ]
        .map(str::to_owned),
    );
    for filter in filters {
        let line = format!("command list filterby {filter}");
        let (a, b) = (listed(&mut ours, &line)?, listed(&mut theirs, &line)?);
        let only =
            |names: BTreeSet<String>| -> BTreeSet<String> { names.intersection(&known).cloned().collect() };
        assert_eq!(only(a), only(b), "{line}");
    }
    for wrong in [
        "command list filterby",
        "command list filterby nosuch x",
        "command list x",
    ] {
        assert_eq!(ours.command(wrong)?, theirs.command(wrong)?, "{wrong}");
    }
    Ok(())
}

fn listed(client: &mut Client, line: &str) -> Result<BTreeSet<String>> {
    let list = client.command(line)?;
    let names = list.elements().with_context(|| format!("{line} gives no list"))?;
    Ok(names
        .iter()
        .filter_map(|name| name.text().map(str::to_lowercase))
        .collect())
}

/// Returns one line for each entry of `KEYS`, with the replies to GETKEYS and GETKEYSANDFLAGS.
fn extracted_keys(server: &Server) -> Result<String> {
    let mut client = server.connect()?;
    let mut text = String::new();
    for line in KEYS {
        let keys = client.command(&format!("COMMAND GETKEYS {line}"))?;
        let flags = client.command(&format!("COMMAND GETKEYSANDFLAGS {line}"))?;
        text += &format!("{line} => {keys:?} | {flags:?}\n");
    }
    Ok(text)
}

fn without_own_texts(docs: Reply) -> Reply {
    without(
        docs,
        &["summary", "complexity", "history", "replaced_by", "subcommands"],
    )
}

/// Removes the map entries named in `dropped`. In RESP2, maps are flat arrays of names and values.
fn without(reply: Reply, dropped: &[&str]) -> Reply {
    let is_dropped =
        |key: &Reply| matches!(key, Reply::Bulk(_)) && key.text().is_some_and(|text| dropped.contains(&text));
    match reply {
        Reply::Map(pairs) => Reply::Map(
            pairs
                .into_iter()
                .filter(|(key, _)| !is_dropped(key))
                .map(|(key, value)| (key, without(value, dropped)))
                .collect(),
        ),
        Reply::Array(items) => Reply::Array(without_items(items, is_dropped, dropped)),
        Reply::Set(items) => Reply::Set(without_items(items, is_dropped, dropped)),
        other => other,
    }
}

fn without_items(items: Vec<Reply>, is_dropped: impl Fn(&Reply) -> bool, dropped: &[&str]) -> Vec<Reply> {
    let mut kept = Vec::new();
    let mut items = items.into_iter().peekable();
    while let Some(item) = items.next() {
        // Drop the item only if a value follows it. Without a value, the item is not a map key. It is an argument that
        // happens to have the same name.
        if is_dropped(&item) && items.peek().is_some() {
            items.next();
        } else {
            kept.push(without(item, dropped));
        }
    }
    kept
}
