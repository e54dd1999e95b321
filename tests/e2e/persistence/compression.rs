//! Tests files that are compressed as a whole (`rdbcompression lz4` and `zstd`).

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use holdfast_tests::ask::digest;
use holdfast_tests::datasets::fill;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Binary, Options, Role, Server};

/// Each codec with the first bytes of its files.
const CODECS: [(&str, &[u8]); 2] = [("lz4", b"VCS\x01\x01\0\x01"), ("zstd", b"VCS\x01\x02\0\x01")];

/// Runs an offline check. Its report is the result or, if it fails, the error.
fn check(tool: &str, file: &Path) -> Result<String> {
    let program = Binary::find(Role::Subject)?;
    let output = Command::new(program.path()).arg(tool).arg(file).output()?;
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{report}");
    Ok(report)
}

#[test]
fn snapshots_are_loaded_whatever_the_setting() -> Result<()> {
    for (codec, envelope) in CODECS {
        let dir = tempfile::tempdir()?;
        let options = Options::new().directive("dir", &dir.path().to_string_lossy());
        let (server, file) = (
            Server::start(Role::Subject, &options)?,
            dir.path().join("dump.rdb"),
        );
        let mut client = server.connect()?;
        fill(&mut client)?;
        client.call(&["SET", "text", &"text ".repeat(100)])?;
        let (before, payload) = (digest(&mut client)?, client.command("DUMP text")?);
        client.command(&format!("CONFIG SET rdbcompression {codec}"))?;
        assert_eq!(client.command("DUMP text")?, payload);
        for save in ["DEBUG RELOAD", "SAVE"] {
            assert_eq!(client.command(save)?, Reply::ok());
            assert!(fs::read(&file)?.starts_with(envelope));
        }
        server.kill()?;
        let report = check("check-rdb", &file)?;
        assert!(
            report.contains(codec) && report.contains("Checksum OK"),
            "{report}"
        );
        let server = Server::start(Role::Subject, &options)?;
        assert_eq!(digest(&mut server.connect()?)?, before);
        server.kill()?;

        let bytes = fs::read(&file)?;
        fs::write(&file, &bytes[..bytes.len() - 1])?;
        for error in [
            check("check-rdb", &file).err(),
            Server::start(Role::Subject, &options).err(),
        ] {
            let error = format!("{error:?}");
            assert!(error.contains("unexpected end of the compressed data"), "{error}");
        }
    }
    Ok(())
}

#[test]
fn the_base_of_the_append_only_file_is_compressed() -> Result<()> {
    for (codec, envelope) in CODECS {
        let dir = tempfile::tempdir()?;
        let options = Options::new()
            .directive("dir", &dir.path().to_string_lossy())
            .directive("rdbcompression", codec);
        let server = Server::start(Role::Subject, &options)?;
        server.connect()?.command("DEBUG POPULATE 1000")?;
        server.connect()?.command("SAVE")?;
        server.kill()?;
        // The snapshot becomes the first base.
        let options = options.directive("appendonly", "yes");
        let server = Server::start(Role::Subject, &options)?;
        server.connect()?.command("SET later 1")?;
        server.kill()?;
        let folder = dir.path().join("appendonlydir");
        let base = fs::read(folder.join("appendonly.aof.1.base.rdb"))?;
        assert!(base.starts_with(envelope));
        check("check-aof", &folder)?;
        let server = Server::start(Role::Subject, &options)?;
        assert_eq!(server.connect()?.command("DBSIZE")?, Reply::Integer(1001));
        server.kill()?;
    }
    Ok(())
}
