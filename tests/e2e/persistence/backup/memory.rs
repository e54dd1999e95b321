//! A backup evicts no keys.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::{Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;

use super::support::*;

/// Starts a cache with 30 MB of data, and room for 2 MB more.
fn nearly_full_cache(directives: &[(&str, &str)]) -> Result<(Server, Client)> {
    let cache = [("maxmemory-policy", "allkeys-lru"), ("rdbcompression", "no")];
    let server = start(&[&cache, directives].concat())?;
    let mut client = server.connect()?;
    client.text(&["DEBUG", "POPULATE", "3000", "key", "10000"])?;
    let maxmemory = ask::counted_bytes(&mut client)? + (2 << 20);
    client.text(&["CONFIG", "SET", "maxmemory", &maxmemory.to_string()])?;
    Ok((server, client))
}

/// Makes the server check its memory, and fails if it has ever evicted a key.
fn check_no_eviction(client: &mut Client) -> Result<()> {
    client.text(&["SET", "probe", "1"])?;
    let evicted = ask::number(client, "stats", "evicted_keys")?;
    ensure!(evicted == 0, "{evicted} keys were evicted");
    Ok(())
}

/// Acts as an empty S3 bucket that never answers the request to start an upload.
fn serve_stalled_bucket(mut stream: &TcpStream) -> std::io::Result<()> {
    const LIST: &str = "<ListBucketResult></ListBucketResult>";
    for line in BufReader::new(stream).lines() {
        if line?.starts_with("GET ") {
            write!(
                stream,
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{LIST}",
                LIST.len()
            )?;
        }
    }
    Ok(())
}

#[test]
fn the_written_part_of_a_backup_evicts_no_keys() -> Result<()> {
    let (_dir, path) = directory()?;
    let (server, mut client) = nearly_full_cache(&[("backup-destination", &path)])?;
    run(&server, &["CONFIG SET rdb-key-save-delay 100", "HF.BACKUP START"])?;
    wait_until("the backup ends", || {
        check_no_eviction(&mut client)?;
        Ok(ask::persistence(&mut client, "backup_in_progress")? == "0")
    })?;
    assert_has(&final_status(&server)?, "\"ok\"");
    check_no_eviction(&mut client)
}

#[test]
fn the_buffers_of_a_stalled_upload_evict_no_keys() -> Result<()> {
    let bucket = TcpListener::bind("127.0.0.1:0")?;
    let endpoint = format!("http://{}", bucket.local_addr()?);
    std::thread::spawn(move || {
        for stream in bucket.incoming().flatten() {
            std::thread::spawn(move || serve_stalled_bucket(&stream));
        }
    });
    let (server, mut client) = nearly_full_cache(&[
        ("backup-destination", "s3://backups/shop"),
        ("backup-s3-endpoint", &endpoint),
        ("backup-s3-access-key", ACCESS_KEY),
        ("backup-s3-secret-key", SECRET_KEY),
    ])?;
    run(&server, &["HF.BACKUP START"])?;
    // The first part holds 8 MiB, and the queue at least 4 MiB.
    wait_until("11 MB wait for the store", || {
        check_no_eviction(&mut client)?;
        Ok(ask::number(&mut client, "persistence", "current_save_keys_processed")? >= 1100)
    })?;
    check_no_eviction(&mut client)
}
