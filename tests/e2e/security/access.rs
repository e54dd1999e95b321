//! Tests the places where Holdfast is stricter about access than Redis and Valkey.

use anyhow::{Result, ensure};
use holdfast_tests::ask::text;
use holdfast_tests::server::{Options, Role, Server};

#[test]
fn an_acl_file_does_not_remove_requirepass() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("users.acl");
    for users in ["user ann on >x\n", "user default on nopass ~* +@all\n"] {
        std::fs::write(&file, users)?;
        let options = Options::new().directive("aclfile", &file.to_string_lossy());
        let server = Server::start(Role::Subject, &options.directive("requirepass", "pw"))?;
        for line in ["AUTH pw", "ACL LOAD"] {
            let mut client = server.connect()?;
            client.command("AUTH pw")?;
            ensure!(text(&mut client, line)? == "+OK", "{line}: {users}");
            ensure!(
                text(&mut server.connect()?, "PING")?.starts_with("-NOAUTH"),
                "{users}"
            );
        }
    }
    Ok(())
}

#[test]
fn broadcast_tracking_names_only_keys_that_the_user_may_read() -> Result<()> {
    let server = Server::subject()?;
    let (mut writer, mut reader) = (server.connect()?, server.connect()?);
    writer.command("ACL SETUSER app on >pw +@all ~own:* %W~written:* db=0 (+@all ~secret:* db=2)")?;
    reader.command("HELLO 3 AUTH app pw")?;
    ensure!(text(&mut reader, "CLIENT TRACKING ON BCAST")? == "+OK");
    for line in ["SELECT 1", "SET own:secret v", "SELECT 0", "SET secret:1 v"] {
        writer.command(line)?;
    }
    writer.command("MSET secret:2 v written:1 v own:1 v")?;
    let message = format!("{:?}", reader.receive()?);
    ensure!(
        message.contains("own:1") && !message.contains("secret") && !message.contains("written"),
        "{message}"
    );
    Ok(())
}
