//! Checks that JSON documents survive restarts, replication and DUMP, and that RDB files from Redis Stack can be
//! loaded.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{digest, persistence};
use holdfast_tests::replication::{assert_same, follow, wait_for_link};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const DOCUMENT: &str = r#"{"n":[1,2.0,18446744073709551615],"v":[0.1,5e-324,1.7976931348623157e308],"s":"é\u0000","b":true,"o":{"z":null,"a":{}}}"#;
const MODIFIED: &str =
    r#"{"n":[3,6.0],"v":[0.5,0.1,5e-324],"s":"é\u0000!","b":false,"o":{},"m":{"x":1},"last":[]}"#;

/// An RDB file saved by Redis Stack 7.4. It contains the search module's auxiliary records, but no index.
const REDIS_STACK_FILE: &[u8] = include_bytes!("samples/redis_stack_7_4.rdb");

#[test]
fn documents_survive_save_and_restart() -> Result<()> {
    let server = populated(&Options::new())?;
    run(&server, &["SAVE"])?;
    let restarted = Server::start(Role::Subject, &Options::new().files_of(server.dir()))?;
    assert_document(&restarted, "doc", DOCUMENT)?;
    assert_eq!(
        digest(&mut server.connect()?)?,
        digest(&mut restarted.connect()?)?
    );
    Ok(())
}

#[test]
fn documents_survive_an_aof_rewrite() -> Result<()> {
    for preamble in ["yes", "no"] {
        let options = Options::new()
            .directive("appendonly", "yes")
            .directive("appendfsync", "always")
            .directive("aof-use-rdb-preamble", preamble);
        let server = populated(&options)?;
        run(&server, &["BGREWRITEAOF"])?;
        let mut client = server.connect()?;
        wait_until("the rewrite has finished", || {
            Ok(persistence(&mut client, "aof_rewrite_in_progress")? == "0")
        })?;
        assert_eq!(persistence(&mut client, "aof_last_bgrewrite_status")?, "ok");
        modify(&server)?;
        assert_document(
            &Server::start(Role::Subject, &options.files_of(server.dir()))?,
            "doc",
            MODIFIED,
        )?;
    }
    Ok(())
}

#[test]
fn a_replica_receives_documents_and_changes() -> Result<()> {
    let options = Options::new().directive("repl-diskless-sync-delay", "0");
    let (primary, replica) = (populated(&options)?, Server::start(Role::Subject, &options)?);
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    assert_document(&replica, "doc", DOCUMENT)?;
    modify(&primary)?;
    assert_same(&primary, &replica)?;
    assert_document(&replica, "doc", MODIFIED)
}

#[test]
fn restored_and_copied_documents_are_independent() -> Result<()> {
    let server = populated(&Options::new())?;
    let mut client = server.connect()?;
    let dump = client.call(&["DUMP", "doc"])?;
    let restore = [
        b"RESTORE",
        &b"restored"[..],
        b"0",
        dump.bytes().context("DUMP failed")?,
    ];
    assert_eq!(client.call(&restore)?, Reply::ok());
    run(&server, &["COPY doc copied"])?;
    modify(&server)?;
    assert_document(&server, "restored", DOCUMENT)?;
    assert_document(&server, "copied", DOCUMENT)
}

#[test]
fn a_file_of_redis_stack_loads_and_its_document_is_written_alike() -> Result<()> {
    const DUMP_FOOTER_BYTES: usize = 10;
    let server = start_with_file(REDIS_STACK_FILE)?;
    assert_document(&server, "doc", r#"{"a":1}"#)?;
    assert!(!server.log().contains("must be created again"));

    let dump = server.connect()?.call(&["DUMP", "doc"])?;
    let dump = dump.bytes().context("DUMP failed")?;
    let record = [&dump[..1], b"\x03doc", &dump[1..dump.len() - DUMP_FOOTER_BYTES]].concat();
    assert!(
        REDIS_STACK_FILE
            .windows(record.len())
            .any(|bytes| bytes == record)
    );
    Ok(())
}

#[test]
fn skipped_index_definitions_are_reported() -> Result<()> {
    // The file has an auxiliary record of the module type `ft_index0` with a count, a string, a float and a double. Its
    // checksum is 0, which disables verification.
    let file =
        b"REDIS0012\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x17\x02\x01\x02\x01\x05\x03idx\x03abcd\x04abcdefgh\0\
        \0\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    let server = start_with_file(file)?;
    assert_eq!(server.connect()?.text(&["GET", "k"])?, "v");
    assert_eq!(
        server.log().matches("contains search index definitions").count(),
        1
    );
    Ok(())
}

/// Starts a server with Redis Stack's `loadmodule` directives, and with `file` as its RDB file.
fn start_with_file(file: &[u8]) -> Result<Server> {
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("dump.rdb"), file)?;
    let options = Options::new()
        .directive("loadmodule", "/opt/redis-stack/lib/rejson.so")
        .directive("loadmodule", "/opt/redis-stack/lib/redisearch.so");
    Server::start(Role::Subject, &options.files_of(dir.path()))
}

fn populated(options: &Options) -> Result<Server> {
    let server = Server::start(Role::Subject, options)?;
    assert_eq!(
        server.connect()?.call(&["JSON.SET", "doc", "$", DOCUMENT])?,
        Reply::ok()
    );
    let deepest = "[".repeat(128) + &"]".repeat(128);
    run(
        &server,
        &[&format!("JSON.MSET deep $ {deepest} number $ 7 empty $ {{}}")],
    )?;
    Ok(server)
}

/// Changes [`DOCUMENT`] into [`MODIFIED`].
fn modify(server: &Server) -> Result<()> {
    run(
        server,
        &[
            "JSON.ARRPOP doc $.n",
            "JSON.NUMINCRBY doc $.n[0] 0",
            "JSON.NUMMULTBY doc $.n[*] 3",
            "JSON.ARRINSERT doc $.v 0 0.5",
            "JSON.ARRTRIM doc $.v 0 2",
            r#"JSON.STRAPPEND doc $.s '"!"'"#,
            "JSON.TOGGLE doc $.b",
            "JSON.CLEAR doc $.o",
            r#"JSON.MERGE doc $ '{"m":{"x":1}}'"#,
            "JSON.MSET doc $.last [] number $ 8",
            "JSON.ARRAPPEND doc $.last 1 2",
            "JSON.DEL doc $.last[*]",
            "JSON.DEL empty",
        ],
    )
}

fn run(server: &Server, lines: &[&str]) -> Result<()> {
    let mut client = server.connect()?;
    for line in lines {
        let reply = client.command(line)?;
        ensure!(!reply.is_error(), "{line:.40}: {reply:?}");
    }
    Ok(())
}

fn assert_document(server: &Server, key: &str, expected: &str) -> Result<()> {
    assert_eq!(server.connect()?.text(&["JSON.GET", key])?, expected);
    Ok(())
}
