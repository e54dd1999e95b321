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
