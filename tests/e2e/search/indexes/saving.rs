//! Tests that definitions survive restarts and reach replicas, and that the rebuilt indexes give the same answers.

use holdfast_tests::replication::FakePrimary;
use holdfast_tests::reply::encode_command;

use super::*;

/// Creates keys and one of each kind of definition.
fn define(client: &mut Client) -> Result<()> {
    fill(client, 300)?;
    run(
        client,
        r#"FT.CREATE idx PREFIX 1 d: SCHEMA t TEXT g TAG; FT.ALTER idx SCHEMA ADD n NUMERIC SORTABLE;
           FT.SYNUPDATE idx colors SKIPINITIALSCAN skipinitialscan red crimson; FT.ALIASADD alias idx;
           FT.DICTADD words a b c; FT.DICTDEL words b; FT.CREATE dropped SCHEMA t TEXT; FT.DROPINDEX dropped;
           FT.CREATE json ON JSON FILTER @n>1 STOPWORDS 0 SCHEMA $.n AS n NUMERIC;
           JSON.SET j:1 $ '{"n":1}'; JSON.SET j:2 $ '{"n":2}'; HSET d:1 t green; DEL d:2"#,
    )
    .map(drop)
}

/// Returns replies that reflect all the state that [`define`] creates. The first command is a query, to check that
/// queries wait for an index rebuild.
fn everything(client: &mut Client) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for command in [
        "FT.SEARCH alias crimson LIMIT 0 0",
        "FT.SEARCH json *",
        "FT._LIST",
        "FT.SYNDUMP idx",
        "FT.DICTDUMP words",
    ] {
        all.push(words(&run(client, command)?));
    }
    all.extend([
        info(client, "json", "index_definition")?,
        info(client, "idx", "attributes")?,
    ]);
    all.extend(answers(client, "idx")?);
    Ok(all)
}

#[test]
fn a_killed_server_has_the_same_indexes_after_its_restart() -> Result<()> {
    let aof = || Options::new().directive("appendonly", "yes");
    for (options, command) in [
        (Options::new(), "SAVE"),
        (aof(), "PING"),
        (aof(), "BGREWRITEAOF"),
        (aof().directive("aof-use-rdb-preamble", "no"), "BGREWRITEAOF"),
    ] {
        let dir = tempfile::tempdir()?;
        let options = options.dir(dir.path());
        let (server, mut client) = start(options.clone())?;
        define(&mut client)?;
        run(&mut client, command)?;
        wait_until("the rewrite has ended", || {
            Ok(ask(&mut client, "INFO persistence")?.contains("aof_rewrite_in_progress:0"))
        })?;
        let before = everything(&mut client)?;
        assert_eq!(before[0], "298");
        server.kill()?;
        let (_server, mut client) = start(options)?;
        assert_eq!(everything(&mut client)?, before, "{command}");
    }
    Ok(())
}

#[test]
fn a_replica_has_the_same_indexes_and_keeps_them_after_a_failover() -> Result<()> {
    let (primary, mut client) = start(Options::new())?;
    let (early, mut early_client) = start_replica(&primary)?;
    define(&mut client)?;
    let (late, mut late_client) = start(Options::new())?;
    run(
        &mut late_client,
        &format!("FT.CREATE idx {DEFINITION}; FT.CREATE own SCHEMA t TEXT; HSET d:own t red"),
    )?;
    follow(&late, primary.address())?;
    let expected = everything(&mut client)?;
    for (replica, client) in [(&early, &mut early_client), (&late, &mut late_client)] {
        wait_for_sync(&primary, replica)?;
        assert_eq!(everything(client)?, expected);
        assert!(ask(client, "FT.DROPINDEX idx")?.starts_with("READONLY"));
    }

    primary.kill()?;
    run(
        &mut late_client,
        "REPLICAOF NO ONE; HSET d:new t red n 4; DEL d:3",
    )?;
    follow(&early, late.address())?;
    assert_eq!(
        answers(&mut late_client, "idx")?,
        fresh_answers(&mut late_client)?
    );
    wait_for_sync(&late, &early)?;
    assert_eq!(everything(&mut early_client)?, everything(&mut late_client)?);
    Ok(())
}

/// Returns an RDB file that holds `commands` as its search definitions. It has no keys and no checksum.
fn rdb_with_definitions(commands: &[u8]) -> Vec<u8> {
    const AUX: u8 = 0xfa;
    const END: u8 = 0xff;
    let name = b"holdfast-search";
    let aux = [
        &[AUX, name.len() as u8][..],
        name,
        &[commands.len() as u8],
        commands,
    ]
    .concat();
    [&b"REDIS0009"[..], &aux, &[END], &[0; 8]].concat()
}

#[test]
fn a_failed_synchronization_keeps_the_indexes() -> Result<()> {
    let primary = FakePrimary::start(|_, link, note| {
        if let Some(asked) = link.perform_handshake() {
            note(asked);
            link.full_sync(
                &"a".repeat(40),
                0,
                &rdb_with_definitions(b"*1\r\n$9\r\nFT.CREATE\r\n"),
            );
            link.wait_for_close();
        }
    })?;
    let (_replica, mut client) = start(Options::new())?;
    define(&mut client)?;
    let before = everything(&mut client)?;
    run(
        &mut client,
        &format!("REPLICAOF 127.0.0.1 {}", primary.address().port()),
    )?;
    primary.wait_for_psyncs(2)?;
    assert_eq!(everything(&mut client)?, before);
    Ok(())
}

#[test]
fn the_conditional_commands_of_a_primary_are_applied() -> Result<()> {
    let primary = FakePrimary::start(|_, link, _| {
        link.perform_handshake();
        link.full_sync(&"a".repeat(40), 0, &rdb_with_definitions(b""));
        let mut stream = Vec::new();
        for line in [
            "HSET d:1 t red",
            "HSET x:1 t red",
            "FT._CREATEIFNX idx PREFIX 1 d: SCHEMA t TEXT",
            "FT._CREATEIFNX gone PREFIX 1 x: SCHEMA t TEXT",
            "FT._ALTERIFNX idx SCHEMA ADD g TAG",
            "FT._DROPINDEXIFX gone DD",
            "FT._ALIASADDIFNX alias idx",
        ] {
            encode_command(&line.split(' ').collect::<Vec<_>>(), &mut stream);
        }
        link.send(&stream);
        link.wait_for_close();
    })?;
    let (replica, mut client) = start(Options::new())?;
    follow(&replica, primary.address())?;
    wait_until("the stream is applied", || {
        Ok(ask(&mut client, "FT.SEARCH alias 'red -@g:{a}' NOCONTENT")? == "1 d:1")
    })?;
    assert_eq!(ask(&mut client, "KEYS *")?, "d:1");
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn a_server_without_search_can_be_a_replica_needs_oracles() -> Result<()> {
    for role in Role::current_oracles() {
        let (primary, mut client) = start(Options::new())?;
        run(
            &mut client,
            &format!("FT.CREATE idx {DEFINITION}; HSET d:1 t red"),
        )?;
        let replica = Server::start(role, &Options::new())?;
        follow(&replica, primary.address())?;
        wait_for_sync(&primary, &replica)?;
        run(&mut client, "FT.DROPINDEX idx DD; HSET d:2 t red")?;
        let mut reader = replica.connect()?;
        wait_until("the replica has the changes", || {
            Ok(ask(&mut reader, "KEYS *")? == "d:2")
        })?;
    }
    Ok(())
}
