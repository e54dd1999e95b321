//! Checks which RDB version Holdfast writes. Also checks the message that Holdfast gives when another server cannot
//! read that version.

use anyhow::{Result, ensure};
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;

use super::run;

#[test]
fn a_file_has_the_lowest_version_that_holds_the_data() -> Result<()> {
    let server = Server::subject()?;
    for (lines, signature) in [
        ("XADD s 1 f v\nXGROUP CREATE s g 0", "REDIS0010"),
        ("HSETEX h EX 100000 FIELDS 1 f v", "REDIS0012"),
        ("CONFIG SET rdb-dialect valkey", "VALKEY080"),
        ("XADD s IDMP p m * f v", "REDIS0013"),
        ("XNACK s g FAIL IDS 1 1 FORCE", "REDIS0014"),
        ("DEBUG RELOAD", "REDIS0014"),
        ("COPY s copy\nXACK s g 1\nRENAME copy other", "REDIS0014"),
        ("SET other string", "REDIS0013"),
        ("XCFGSET s IDMP-MAXSIZE 1", "REDIS0013"),
        ("XCFGSET s IDMP-MAXSIZE 100", "VALKEY080"),
        ("XNACK s g FAIL IDS 1 1 FORCE\nMOVE s 1\nSWAPDB 0 1", "REDIS0014"),
        ("FLUSHALL\nSET s string", "REDIS0010"),
        ("CONFIG SET stream-idmp-duration 5\nXADD new * f v", "REDIS0013"),
    ] {
        run(&server, &format!("{lines}\nSAVE"))?;
        let file = std::fs::read(server.dir().join("dump.rdb"))?;
        assert_eq!(String::from_utf8_lossy(&file[..9]), signature, "{lines}");
    }
    wait_until("the log names the data that Valkey lacks", || {
        Ok(server.log().contains("Valkey cannot represent stream IDMP state"))
    })
}

#[test]
#[ignore = "needs redis-server"]
fn migrate_names_the_data_that_the_target_lacks() -> Result<()> {
    let (source, target) = (Server::subject()?, Server::oracle()?);
    run(&source, "XADD s IDMP p m * f v")?;
    let mut client = source.connect()?;
    let reply = client.command(&format!(
        "MIGRATE 127.0.0.1 {} s 0 60000",
        target.address().port()
    ))?;
    ensure!(
        reply
            .lines()
            .concat()
            .contains("RDB version 13 for stream IDMP state"),
        "{reply:?}"
    );
    assert_eq!(client.command("XLEN s")?.integer(), Some(1));
    Ok(())
}
