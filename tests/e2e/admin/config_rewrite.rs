//! Tests that the server can restart from files written by CONFIG REWRITE and ACL SAVE, and ends up with the same
//! settings.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::text;
use holdfast_tests::client::Client;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};

/// Directives that the test does not change, because the server would fail to start or be unreachable.
const UNCHANGED_DIRECTIVES: &[&str] = &[
    "aclfile",
    "admin-port",
    "admin-tls",
    "appenddirname",
    "appendfilename",
    "appendonly",
    "bind",
    "bind-source-addr",
    "cluster-bus-secret",
    "cluster-enabled",
    "cluster-seeds",
    "cluster-shards",
    "daemonize",
    "dbfilename",
    "dir",
    "encryption-key-file",
    "io-threads",
    "locale-collate",
    "logfile",
    "loglevel",
    "maxclients",
    "maxmemory",
    "maxmemory-clients",
    "pidfile",
    "port",
    "proc-title-template",
    "replicaof",
    "requirepass",
    "sentinel-port",
    "sentinel-tls-port",
    "slaveof",
    "socket-mark-id",
    "standalone-port",
    "standalone-tls-port",
    "supervised",
    "syslog-enabled",
    "syslog-facility",
    "threads",
    "tier-dir",
    "unixsocket",
];
/// A value that needs quoting and is not valid UTF-8.
const HOSTILE: &[u8] = b" a \"b\" 'c' \\x #\xe9\x01";

/// Returns all directives and their values.
fn directives(client: &mut Client) -> Result<BTreeMap<String, Vec<u8>>> {
    let reply = client.command("CONFIG GET *")?;
    let words = reply.elements().context("pairs")?;
    let pairs = words.chunks(2).map(|pair| {
        let name = pair[0].text().context("a name")?.to_owned();
        Ok((name, pair[1].bytes().context("a value")?.to_vec()))
    });
    let mut all = pairs.collect::<Result<BTreeMap<_, _>>>()?;
    // Each test server has a different port.
    all.remove("port");
    Ok(all)
}

/// Returns alternative values to try for a directive that is set to `value`.
fn others(value: &[u8]) -> Vec<Vec<u8>> {
    let text = String::from_utf8_lossy(value);
    match (&*text, text.parse::<i64>()) {
        ("yes", _) => vec![b"no".to_vec()],
        ("no", _) => vec![b"yes".to_vec()],
        (_, Ok(number)) => [number.saturating_add(1), number - 1, number / 2]
            .map(|other| other.to_string().into_bytes())
            .to_vec(),
        ("", _) => vec![HOSTILE.to_vec()],
        _ => [
            "noeviction",
            "allkeys-lru",
            "no",
            "yes",
            "always",
            "local1",
            "KEA",
        ]
        .map(|word| word.as_bytes().to_vec())
        .to_vec(),
    }
}

/// Quotes an argument for a configuration file.
fn quoted(word: &[u8]) -> String {
    let bytes = word.iter().map(|byte| format!("\\x{byte:02x}"));
    format!("\"{}\"", bytes.collect::<String>())
}

fn start(file: &Path, dir: &Path) -> Result<Server> {
    let options = Options::new().config(file).dir(dir);
    Server::start(Role::Subject, &options)
}

/// Starts a server from `file`, runs CONFIG REWRITE and restarts the server. Checks that `ask` gives the same result
/// before and after, and returns that result.
fn rewritten<T: PartialEq + std::fmt::Debug>(
    file: &Path,
    dir: &Path,
    mut ask: impl FnMut(&mut Client) -> Result<T>,
) -> Result<T> {
    let server = start(file, dir)?;
    let mut client = server.connect()?;
    let before = ask(&mut client)?;
    ensure!(client.command("CONFIG REWRITE")? == Reply::ok());
    server.kill()?;
    let written = std::fs::read(file)?;
    let server = start(file, dir).with_context(|| String::from_utf8_lossy(&written).into_owned())?;
    let after = ask(&mut server.connect()?)?;
    ensure!(
        before == after,
        "{before:?}\nis after a restart\n{after:?}\nThe file:\n{}",
        String::from_utf8_lossy(&written)
    );
    Ok(after)
}

#[test]
fn every_directive_survives_a_rewrite() -> Result<()> {
    let home = tempfile::Builder::new().prefix("caf\u{e9} \"x\" #").tempdir()?;
    let (dir, file) = (home.path().join("data"), home.path().join("h.conf"));
    std::fs::create_dir(&dir)?;
    std::fs::write(&file, "")?;
    let server = start(&file, &dir)?;
    let mut client = server.connect()?;
    let defaults = directives(&mut client)?;
    // Test each candidate value with CONFIG SET. Values of immutable directives are tested later, when a server starts
    // with them.
    let mut lines = String::new();
    for (name, value) in &defaults {
        let tls = name.starts_with("tls-");
        if tls || UNCHANGED_DIRECTIVES.contains(&&**name) {
            continue;
        }
        for other in others(value) {
            let reply = client.call(&[&b"CONFIG"[..], b"SET", name.as_bytes(), &other])?;
            let is_fixed = reply.lines().join("").contains("immutable config");
            if reply == Reply::ok() || is_fixed {
                lines.push_str(&format!("{name} {}\n", quoted(&other)));
                break;
            }
        }
    }
    drop(server);
    let included = home.path().join("more \u{e9}.conf");
    std::fs::write(&included, "timeout 77\n")?;
    let include = quoted(included.as_os_str().as_encoded_bytes());
    std::fs::write(&file, format!("include {include}\n{lines}"))?;
    let after = rewritten(&file, &dir, directives)?;
    let changed = after.iter().filter(|(name, value)| defaults[*name] != **value);
    let count = changed.count();
    ensure!(count > 140, "only {count} directives had another value:\n{lines}");
    Ok(())
}

#[test]
fn users_and_renamed_commands_survive_a_rewrite() -> Result<()> {
    let home = tempfile::tempdir()?;
    let file = home.path().join("h.conf");
    std::fs::write(
        &file,
        "rename-command FLUSHALL \"\"\nrename-command GET \"fetch \\\"it\\\"\"\nuser a on nopass +get +flushall ~x\n",
    )?;
    let selector = "(~tmp(1) %R~a( +config|get +select|0))";
    let mut is_first = true;
    let users = rewritten(&file, home.path(), |client| {
        if std::mem::take(&mut is_first) {
            let reply = client.call(&["ACL", "SETUSER", "b(", "on", ">p w", selector, "(+get)"])?;
            ensure!(reply == Reply::ok(), "{reply:?}");
        }
        let reply = client.command("FLUSHALL")?;
        ensure!(reply.is_error(), "{reply:?}");
        ensure!(client.call(&["fetch \"it\"", "k"])?.is_null());
        text(client, "ACL LIST")
    })?;
    ensure!(users.contains("tmp(1)"), "{users}");
    Ok(())
}

#[test]
fn users_survive_in_a_file_of_their_own() -> Result<()> {
    let home = tempfile::tempdir()?;
    let file = home.path().join("users.acl");
    std::fs::write(&file, "")?;
    let options = Options::new()
        .dir(home.path())
        .directive("aclfile", &file.to_string_lossy());
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    let reply = client.call(&[
        "ACL",
        "SETUSER",
        "u",
        "on",
        "nopass",
        "(~tmp(1) +get)",
        "~a)",
        "&(b",
    ])?;
    ensure!(reply == Reply::ok(), "{reply:?}");
    let before = text(&mut client, "ACL LIST")?;
    ensure!(text(&mut client, "ACL SAVE")? == "+OK");
    server.kill()?;
    let server = Server::start(Role::Subject, &options)?;
    assert_eq!(text(&mut server.connect()?, "ACL LIST")?, before);
    Ok(())
}

/// Checks that rewriting a file keeps its owner and mode. An operator may run the server by hand as a different user.
/// The service's own user must still be able to read the file afterwards.
#[test]
#[ignore = "needs root"]
fn a_rewritten_file_keeps_its_owner_and_mode() -> Result<()> {
    let home = tempfile::tempdir()?;
    let (config, users) = (home.path().join("h.conf"), home.path().join("users.acl"));
    std::fs::write(&users, "")?;
    std::fs::write(&config, format!("aclfile {}\n", users.display()))?;
    for file in [&config, &users] {
        chown(file, Some(1234), Some(2345)).expect("this test needs root");
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o640))?;
    }
    let owner = |file: &Path| -> Result<_> {
        let file = std::fs::metadata(file)?;
        Ok((file.uid(), file.gid(), file.mode()))
    };
    let before = (owner(&config)?, owner(&users)?);
    let server = start(&config, home.path())?;
    let mut client = server.connect()?;
    for line in ["CONFIG REWRITE", "ACL SAVE"] {
        ensure!(text(&mut client, line)? == "+OK");
    }
    ensure!(std::fs::read(&users)?.starts_with(b"user default"));
    assert_eq!((owner(&config)?, owner(&users)?), before);
    Ok(())
}

#[test]
fn secrets_are_neither_written_nor_shown() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("holdfast.conf");
    std::fs::write(&file, "")?;
    let options = Options::new()
        .config(&file)
        .wrapper(&["env", "HOLDFAST_PASSWORD=hush-1", "HOLDFAST_BUS_SECRET=hush-2"])
        .directive("backup-s3-secret-key", "quiet");
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    assert_eq!(client.command("AUTH hush-1")?, Reply::ok());
    assert_eq!(client.command("CONFIG REWRITE")?, Reply::ok());
    let written = std::fs::read_to_string(&file)?;
    ensure!(
        !written.contains("hush") && !written.contains("user default"),
        "{written}"
    );
    let shown = directives(&mut client)?;
    for name in ["cluster-bus-secret", "backup-s3-secret-key"] {
        assert_eq!(shown[name], b"(redacted)");
    }
    let command_line = std::fs::read_to_string(format!("/proc/{}/cmdline", server.pid()))?;
    ensure!(
        command_line.contains("--backup-s3-secret-key\0*****\0"),
        "{command_line}"
    );
    // A password that was changed at run time belongs in the file.
    client.command("CONFIG SET masterauth changed")?;
    client.command("CONFIG REWRITE")?;
    ensure!(std::fs::read_to_string(&file)?.contains("masterauth"));
    Ok(())
}

#[test]
fn a_rewrite_fails_only_if_an_included_user_has_changed() -> Result<()> {
    let home = tempfile::tempdir()?;
    let (file, included) = (home.path().join("h.conf"), home.path().join("users.conf"));
    std::fs::write(&file, format!("include {}\n", included.display()))?;
    std::fs::write(&included, "user alice on >a allkeys +@all\n")?;
    let server = start(&file, home.path())?;
    let mut client = server.connect()?;
    for change in ["ACL SETUSER alice off", "ACL DELUSER alice"] {
        ensure!(!client.command(change)?.is_error());
        let reply = text(&mut client, "CONFIG REWRITE")?;
        ensure!(
            reply.contains("'alice'") && reply.contains("users.conf"),
            "{change}: {reply}"
        );
    }
    server.kill()?;
    let users = rewritten(&file, home.path(), |client| text(client, "ACL LIST"))?;
    ensure!(users.contains("alice on"), "{users}");
    Ok(())
}

#[test]
fn a_user_on_the_command_line_overrides_the_rewritten_file() -> Result<()> {
    let home = tempfile::tempdir()?;
    let file = home.path().join("h.conf");
    std::fs::write(&file, "")?;
    for (password, other) in [("old", "new"), ("new", "old")] {
        let options = Options::new()
            .config(&file)
            .dir(home.path())
            .directive("user bob on +@all", &format!(">{password}"));
        let server = Server::start(Role::Subject, &options)?;
        let mut client = server.connect()?;
        ensure!(client.call(&["AUTH", "bob", other])?.is_error());
        assert_eq!(client.call(&["AUTH", "bob", password])?, Reply::ok());
        assert_eq!(client.command("CONFIG REWRITE")?, Reply::ok());
    }
    Ok(())
}
