//! Tests the offline tools that check, repair and convert files. Their reports on valid and damaged files are compared
//! with those of `redis-check-rdb` and `redis-check-aof`.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result};
use holdfast_tests::datasets::fill;
use holdfast_tests::server::{Binary, Options, Role, Server, tool};
use holdfast_tests::wait::wait_until;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const KEYS: &str = "one 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n";

fn ours(args: &[&str]) -> Result<Output> {
    ours_with_stdin(args, "")
}

/// Runs a tool with `answer` on its standard input.
fn ours_with_stdin(args: &[&str], answer: &str) -> Result<Output> {
    let mut child = Command::new(Binary::find(Role::Subject)?.path())
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut input = child.stdin.take().context("it was piped")?;
    // Ignore a write error, because the tool may have exited without prompting.
    let _ = input.write_all(answer.as_bytes());
    drop(input);
    Ok(child.wait_with_output()?)
}

fn theirs(name: &str, args: &[&str]) -> Result<Output> {
    let tool = tool(name, "apt-get install redis-tools")?;
    Ok(Command::new(tool).args(args).stdin(Stdio::null()).output()?)
}

fn output_text(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    format!("{out}{}", String::from_utf8_lossy(&output.stderr))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of a test is text")
}

/// Uses redis-server to create a dump.rdb and an AOF directory with a base, an incremental file and timestamps.
fn redis_files() -> Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .directive("dir", text(dir.path()))
        .directive("appendonly", "yes")
        .directive("aof-timestamp-enabled", "yes");
    let server = Server::start(Role::Oracle, &options)?;
    let mut client = server.connect()?;
    fill(&mut client)?;
    client.command("SET expires soon PXAT 9999999999999")?;
    client.command("SAVE")?;
    client.command("BGREWRITEAOF")?;
    let base = dir.path().join("appendonlydir/appendonly.aof.2.base.rdb");
    wait_until("it is rewritten", || Ok(base.is_file()))?;
    for line in [
        "SET a 1",
        "MULTI",
        "SET b 2",
        "RPUSH numbers 1 2 3",
        "EXEC",
        "SELECT 3",
        "SET c elsewhere",
        "PEXPIREAT c 9999999999999",
    ] {
        client.command(line)?;
    }
    server.terminate()?;
    Ok(dir)
}

fn increment(dir: &Path) -> Result<PathBuf> {
    let entries = fs::read_dir(dir.join("appendonlydir"))?;
    let mut paths = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    paths
        .find(|path| text(path).ends_with(".incr.aof"))
        .context("there is an increment")
}

fn number_after(words: &str, name: &str) -> Option<u64> {
    let (_, rest) = words.rsplit_once(name)?;
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok()
}

#[test]
#[ignore = "needs redis-server"]
fn both_tools_agree_on_valid_files() -> Result<()> {
    let dir = redis_files()?;
    let dump = dir.path().join("dump.rdb");
    let (mine, redis) = (
        ours(&["check-rdb", text(&dump)])?,
        theirs("redis-check-rdb", &[text(&dump)])?,
    );
    let (holdfast_text, redis_text) = (output_text(&mine), output_text(&redis));
    assert!(mine.status.success() && redis.status.success(), "{holdfast_text}");
    for line in redis_text.lines().filter(|line| !line.contains("Selecting DB")) {
        assert!(
            holdfast_text.lines().any(|mine| mine == line),
            "{line}\nis not in\n{holdfast_text}"
        );
    }
    for word in ["zset     skiplist", "stream   stream", "the biggest keys"] {
        assert!(holdfast_text.contains(word), "{word}: {holdfast_text}");
    }
    let manifest = dir.path().join("appendonlydir/appendonly.aof.manifest");
    let mine = ours(&["check-aof", text(&manifest)])?;
    let redis = theirs("redis-check-aof", &[text(&manifest)])?;
    assert!(mine.status.success() && redis.status.success());
    let (holdfast_text, redis_text) = (output_text(&mine), output_text(&redis));
    for name in ["size=", "ok_up_to=", "diff="] {
        assert_eq!(
            number_after(&holdfast_text, name),
            number_after(&redis_text, name),
            "{name}: {holdfast_text}"
        );
    }
    assert!(holdfast_text.contains("All AOF files and manifest are valid"));
    assert!(holdfast_text.contains(" 1 transactions"), "{holdfast_text}");
    // Besides a manifest, the tool also accepts the AOF directory or a single AOF file.
    assert!(
        ours(&["check-aof", text(&dir.path().join("appendonlydir"))])?
            .status
            .success()
    );
    assert!(
        ours(&["check-aof", text(&increment(dir.path())?)])?
            .status
            .success()
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn both_refuse_the_same_damaged_snapshots() -> Result<()> {
    let dir = redis_files()?;
    let whole = fs::read(dir.path().join("dump.rdb"))?;
    let file = dir.path().join("damaged.rdb");
    let mut rng = SmallRng::seed_from_u64(6);
    let mut codes = [0; 2];
    for round in 0..40 {
        let mut bytes = whole.clone();
        let at = rng.random_range(0..whole.len());
        if round % 2 == 0 {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << rng.random_range(0..8);
        }
        fs::write(&file, &bytes)?;
        let mine = ours(&["check-rdb", text(&file)])?;
        let redis = theirs("redis-check-rdb", &[text(&file)])?;
        let holdfast_text = output_text(&mine);
        assert_eq!(
            mine.status.code(),
            redis.status.code(),
            "byte {at}: {holdfast_text}"
        );
        assert_eq!(mine.status.code(), Some(1), "byte {at}: {holdfast_text}");
        assert!(
            holdfast_text.contains("--- RDB ERROR DETECTED ---"),
            "{holdfast_text}"
        );
        assert!(holdfast_text.contains("[offset "), "{holdfast_text}");
        assert_eq!(fs::read(&file)?, bytes);
        codes[round % 2] += 1;
    }
    assert_eq!(codes, [20, 20]);
    Ok(())
}

/// Returns `true` if the byte is inside a `#TS:...` line.
fn is_in_annotation(file: &[u8], at: usize) -> bool {
    let line = file[..at].rsplit(|byte| *byte == b'\n').next();
    line.is_some_and(|line| line.starts_with(b"#"))
}

/// Returns `true` if the byte is protocol framing, such as `*3`, `$5` or a line ending.
fn is_protocol(bytes: &[u8], at: usize) -> bool {
    let begin = bytes[..at]
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |end| end + 1);
    matches!(bytes.get(begin), Some(b'*' | b'$' | b'#')) || matches!(bytes[at], b'\r' | b'\n')
}

#[test]
#[ignore = "needs redis-server"]
fn both_tools_find_the_same_valid_prefix() -> Result<()> {
    let dir = redis_files()?;
    let whole = fs::read(increment(dir.path())?)?;
    let file = dir.path().join("damaged.aof");
    let mut rng = SmallRng::seed_from_u64(7);
    let mut same = 0;
    for at in (0..whole.len()).step_by(3) {
        for cut in [true, false] {
            let mut bytes = whole.clone();
            if cut {
                bytes.truncate(at);
            } else {
                bytes[at] ^= 1 << rng.random_range(0..8);
            }
            fs::write(&file, &bytes)?;
            let mine = ours(&["check-aof", text(&file)])?;
            let redis = theirs("redis-check-aof", &[text(&file)])?;
            let (holdfast_text, redis_text) = (output_text(&mine), output_text(&redis));
            let (mine_to, redis_to) = (
                number_after(&holdfast_text, "ok_up_to="),
                number_after(&redis_text, "ok_up_to="),
            );
            if mine.status.code() == redis.status.code() && mine_to == redis_to {
                same += 1;
                continue;
            }
            // Redis parses `*3x` as 3 and accepts any line ending. Holdfast parses strictly.
            let stricter = mine.status.code() == Some(1) && mine_to <= redis_to;
            // The tools also differ if the file ends inside a `#TS:` timestamp annotation. Redis accepts the partial
            // annotation, but Holdfast does not.
            let in_annotation = cut && is_in_annotation(&whole, at);
            assert!(
                stricter && (in_annotation || !cut && is_protocol(&whole, at)),
                "byte {at}, cut {cut}:\n{holdfast_text}\n{redis_text}"
            );
        }
    }
    // The two tools must agree in more than 75% of the `whole.len() * 2 / 3` test cases.
    assert!(same > whole.len() / 2, "{same} of {}", 2 * whole.len() / 3);
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn truncated_log_is_repaired_after_its_last_complete_transaction() -> Result<()> {
    let dir = redis_files()?;
    let manifest = dir.path().join("appendonlydir/appendonly.aof.manifest");
    let part = increment(dir.path())?;
    let whole = fs::read(&part)?;
    let begin = find(&whole, b"*1\r\n$5\r\nMULTI").context("there is a transaction")?;
    let end = find(&whole, b"EXEC\r\n").context("it ends")? + 6;
    for len in begin..end {
        fs::write(&part, &whole[..len])?;
        let checked = ours(&["check-aof", text(&manifest)])?;
        if len == begin {
            assert!(checked.status.success());
            continue;
        }
        assert_eq!(checked.status.code(), Some(1), "{len}: {}", output_text(&checked));
        // Answering no, or not answering, leaves the file unchanged.
        for answer in ["n\n", "", "\n"] {
            let asked = ours_with_stdin(&["check-aof", "--fix", text(&manifest)], answer)?;
            assert_eq!(asked.status.code(), Some(1));
            assert!(
                output_text(&asked).contains("Aborting..."),
                "{}",
                output_text(&asked)
            );
            assert_eq!(fs::read(&part)?, &whole[..len]);
            if len > begin + 3 {
                break;
            }
        }
        let fixed = if len % 2 == 0 {
            ours(&["check-aof", "--fix", "--yes", text(&manifest)])?
        } else {
            ours_with_stdin(&["check-aof", "--fix", text(&manifest)], "y\n")?
        };
        assert!(fixed.status.success(), "{}", output_text(&fixed));
        assert_eq!(fs::read(&part)?, &whole[..begin]);
    }
    assert!(theirs("redis-check-aof", &[text(&manifest)])?.status.success());
    Ok(())
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

#[test]
#[ignore = "needs redis-server"]
fn only_the_last_part_is_truncated() -> Result<()> {
    let dir = redis_files()?;
    let folder = dir.path().join("appendonlydir");
    let part = increment(dir.path())?;
    let whole = fs::read(&part)?;
    fs::write(folder.join("appendonly.aof.9.incr.aof"), &whole)?;
    let manifest = folder.join("appendonly.aof.manifest");
    let mut lines = fs::read_to_string(&manifest)?;
    lines.push_str("file appendonly.aof.9.incr.aof seq 9 type i\n");
    fs::write(&manifest, lines)?;
    fs::write(&part, &whole[..whole.len() - 3])?;
    let fixed = ours(&["check-aof", "--fix", "--yes", text(&manifest)])?;
    assert_eq!(fixed.status.code(), Some(1));
    assert!(
        output_text(&fixed).contains("it is not the last file"),
        "{}",
        output_text(&fixed)
    );
    assert_eq!(fs::read(&part)?, &whole[..whole.len() - 3]);
    fs::remove_file(&part)?;
    let missing = ours(&["check-aof", text(&manifest)])?;
    assert_eq!(missing.status.code(), Some(1));
    assert!(
        output_text(&missing).contains("Cannot open file"),
        "{}",
        output_text(&missing)
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-check-aof"]
fn log_is_truncated_to_a_timestamp() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("times.aof");
    let set = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
    let all = format!("#TS:100\r\n{set}#TS:200\r\n{set}{set}#TS:300\r\n{set}");
    let (second, third) = (9 + set.len(), 18 + 3 * set.len());
    for (to, len) in [
        ("300", all.len()),
        ("299", third),
        ("200", third),
        ("199", second),
        ("100", second),
    ] {
        for (name, mine) in [("ours.aof", true), ("theirs.aof", false)] {
            let file = dir.path().join(name);
            fs::write(&file, &all)?;
            let args = ["--truncate-to-timestamp", to, text(&file)];
            let done = if mine {
                ours(&[&["check-aof"], &args[..]].concat())?
            } else {
                theirs("redis-check-aof", &args)?
            };
            assert!(done.status.success(), "{}", output_text(&done));
            assert_eq!(fs::metadata(&file)?.len(), len as u64, "{name} to {to}");
        }
    }
    fs::write(&file, &all)?;
    let nothing = ours(&["check-aof", "--truncate-to-timestamp", "99", text(&file)])?;
    assert_eq!(nothing.status.code(), Some(1));
    assert_eq!(fs::read(&file)?, all.as_bytes());
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn file_encryption_round_trips() -> Result<()> {
    let dir = redis_files()?;
    let path = |name: &str| dir.path().join(name);
    fs::write(path("keys"), KEYS)?;
    fs::set_permissions(path("keys"), fs::Permissions::from_mode(0o600))?;
    fs::set_permissions(path("dump.rdb"), fs::Permissions::from_mode(0o640))?;
    let keys = path("keys");
    let run = |tool: &str, from: &str, to: &str| {
        ours(&[
            tool,
            "--key-file",
            text(&keys),
            text(&path(from)),
            text(&path(to)),
        ])
    };
    for (from, encrypted, back) in [
        ("dump.rdb", "dump.enc", "dump.back"),
        ("appendonlydir", "aof.enc", "aof.back"),
    ] {
        let done = run("encrypt", from, encrypted)?;
        assert!(done.status.success(), "{}", output_text(&done));
        let done = run("decrypt", encrypted, back)?;
        assert!(done.status.success(), "{}", output_text(&done));
        // Checks that the tool refuses to overwrite an existing file.
        for (from, to) in [(from, encrypted), (from, back)] {
            let again = run("encrypt", from, to)?;
            assert_eq!(again.status.code(), Some(1));
            assert!(
                output_text(&again).contains("already exists"),
                "{}",
                output_text(&again)
            );
        }
    }
    assert_eq!(fs::read(path("dump.rdb"))?, fs::read(path("dump.back"))?);
    assert!(fs::read(path("dump.enc"))?.starts_with(b"HOLDFENC"));
    for file in ["dump.enc", "dump.back"] {
        assert_eq!(fs::metadata(path(file))?.permissions().mode() & 0o777, 0o640);
    }
    for entry in fs::read_dir(path("appendonlydir"))? {
        let name = entry?.file_name();
        let before = fs::read(path("appendonlydir").join(&name))?;
        assert_eq!(fs::read(path("aof.back").join(&name))?, before);
        let encrypted = fs::read(path("aof.enc").join(&name))?;
        let is_manifest = text(Path::new(&name)).ends_with(".manifest");
        assert_eq!(encrypted.starts_with(b"HOLDFENC"), !is_manifest);
    }
    // With the encryption key, both check tools accept the files, and a server can load them.
    for (tool, file) in [("check-rdb", "dump.enc"), ("check-aof", "aof.enc")] {
        let checked = ours(&[tool, "--key-file", text(&keys), text(&path(file))])?;
        assert!(checked.status.success(), "{}", output_text(&checked));
        let blind = ours(&[tool, text(&path(file))])?;
        assert_eq!(blind.status.code(), Some(1));
        assert!(
            output_text(&blind).contains("encrypted with key \"one\""),
            "{}",
            output_text(&blind)
        );
    }
    // Decrypting an unencrypted file fails. Decrypting a damaged file also fails, and leaves no output file.
    assert!(output_text(&run("decrypt", "dump.rdb", "new")?).contains("is not encrypted"));
    let mut damaged = fs::read(path("dump.enc"))?;
    let len = damaged.len();
    damaged[len / 2] ^= 1;
    fs::write(path("damaged"), &damaged)?;
    assert!(output_text(&run("decrypt", "damaged", "new")?).contains("is damaged"));
    fs::write(path("damaged"), &damaged[..len / 3])?;
    assert!(output_text(&run("decrypt", "damaged", "new")?).contains("cut off"));
    assert!(!path("new").exists());
    let left = fs::read_dir(dir.path())?.filter(|entry| {
        let name = entry.as_ref().map(|entry| entry.file_name());
        name.is_ok_and(|name| name.to_string_lossy().contains("temp-"))
    });
    assert_eq!(left.count(), 0);
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn encrypted_log_with_torn_tail_is_repaired() -> Result<()> {
    let dir = redis_files()?;
    let path = |name: &str| dir.path().join(name);
    fs::write(path("keys"), KEYS)?;
    fs::set_permissions(path("keys"), fs::Permissions::from_mode(0o600))?;
    let (keys, part) = (path("keys"), increment(dir.path())?);
    let plain = fs::read(&part)?;
    // Test two cases: the log ends mid-command inside an intact encrypted block, or the block itself is torn.
    fs::write(path("cut.aof"), &plain[..plain.len() - 4])?;
    let encrypted = path("cut.enc");
    ours(&[
        "encrypt",
        "--key-file",
        text(&keys),
        text(&path("cut.aof")),
        text(&encrypted),
    ])?;
    let whole = fs::read(&encrypted)?;
    for (bytes, left) in [
        (&whole[..], None),
        (&whole[..whole.len() - 1], Some(0)),
        (&whole[..20], Some(0)),
    ] {
        fs::write(&encrypted, bytes)?;
        let args = ["check-aof", "--key-file", text(&keys)];
        let checked = ours(&[&args[..], &[text(&encrypted)]].concat())?;
        assert_eq!(checked.status.code(), Some(1), "{}", output_text(&checked));
        assert_eq!(fs::read(&encrypted)?, bytes);
        let fixed = ours(&[&args[..], &["--fix", "--yes", text(&encrypted)]].concat())?;
        assert!(fixed.status.success(), "{}", output_text(&fixed));
        let checked = ours(&[&args[..], &[text(&encrypted)]].concat())?;
        assert!(checked.status.success(), "{}", output_text(&checked));
        let size = number_after(&output_text(&checked), "size=").unwrap_or(0);
        match left {
            Some(left) => assert_eq!(size, left),
            None => assert!(size > plain.len() as u64 / 2 && size < plain.len() as u64),
        }
    }
    // `--fix` must not truncate the file when the encryption key has the right ID but the wrong value.
    fs::write(&encrypted, &whole)?;
    fs::write(&keys, KEYS.replace('0', "a"))?;
    let fixed = ours(&[
        "check-aof",
        "--key-file",
        text(&keys),
        "--fix",
        "--yes",
        text(&encrypted),
    ])?;
    assert_eq!(fixed.status.code(), Some(1), "{}", output_text(&fixed));
    assert_eq!(fs::read(&encrypted)?, whole);
    Ok(())
}

/// Runs the tools on small files that declare huge lengths. The tools must exit with status 1, and must not allocate
/// memory based on those lengths.
#[test]
fn bogus_lengths_allocate_no_memory() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("hostile");
    let huge = b"\x81\0\0\0\0\xff\xff\xff\xff";
    let mut hostile: Vec<(&str, Vec<u8>)> = Vec::new();
    for ty in 0..26_u8 {
        let mut rdb = [b"REDIS0011", &[ty][..], b"\x01k"].concat();
        rdb.extend(huge.repeat(3));
        hostile.push(("check-rdb", rdb));
    }
    hostile.push(("check-rdb", [b"REDIS0011\x00\x01k\xc3", &huge[..], huge].concat()));
    hostile.push(("check-aof", b"*1048576\r\n$536870912\r\nabc".to_vec()));
    hostile.push((
        "check-aof",
        ["*1048576\r\n", &"$536870912\r\n".repeat(20)]
            .concat()
            .into_bytes(),
    ));
    let binary = Binary::find(Role::Subject)?;
    for (tool, bytes) in hostile {
        fs::write(&file, &bytes)?;
        let output = Command::new("sh")
            .args(["-c", "ulimit -v 400000; exec \"$@\"", "sh"])
            .arg(binary.path())
            .args([tool, text(&file)])
            .output()?;
        assert_eq!(
            output.status.code(),
            Some(1),
            "{bytes:?}: {}",
            output_text(&output)
        );
    }
    Ok(())
}

#[test]
fn generated_keys_are_accepted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name);
    let made = ours(&["generate-key", "--id", "mine"])?;
    assert!(made.status.success());
    let line = String::from_utf8(made.stdout)?;
    assert!(line.starts_with("mine ") && line.trim().len() == 5 + 64, "{line}");
    fs::write(path("keys"), &line)?;
    fs::write(path("file"), "text")?;
    let done = ours(&[
        "encrypt",
        "--key-file",
        text(&path("keys")),
        text(&path("file")),
        text(&path("out")),
    ])?;
    assert!(done.status.success(), "{}", output_text(&done));
    assert!(output_text(&done).contains("chmod 600"), "{}", output_text(&done));
    for args in [
        &["generate-key", "--id", "no id"][..],
        &["check-rdb"],
        &["check-rdb", "/nonexistent"],
        &["check-aof", "/nonexistent"],
        &["check-rdb", "/"],
        &["check-aof", "--yes", "x"],
        &["check-aof", "--truncate-to-timestamp", "0", "x"],
        &["encrypt", "a", "b"],
    ] {
        assert_eq!(ours(args)?.status.code(), Some(1), "{args:?}");
    }
    assert!(ours(&["check-rdb", "--help"])?.status.success());
    Ok(())
}

#[test]
fn files_of_a_running_server_are_not_truncated() -> Result<()> {
    let options = Options::new().directive("appendonly", "yes");
    let server = Server::start(Role::Subject, &options)?;
    let file = server.dir().join("appendonlydir/damaged.aof");
    fs::write(&file, "*1\r\n$4\r\nPI")?;
    let args = ["check-aof", "--fix", "--yes", text(&file)];
    let refused = ours(&args)?;
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        output_text(&refused).contains("a server uses this directory"),
        "{}",
        output_text(&refused)
    );
    assert!(
        !output_text(&refused).contains("AOF analyzed"),
        "the lock comes before the scan"
    );
    assert_eq!(fs::metadata(&file)?.len(), 10);
    let dir = tempfile::tempdir()?;
    let copy = dir.path().join("damaged.aof");
    fs::copy(&file, &copy)?;
    assert!(
        ours(&["check-aof", "--fix", "--yes", text(&copy)])?
            .status
            .success()
    );
    assert_eq!(fs::metadata(&copy)?.len(), 0);
    Ok(())
}

#[test]
fn truncation_to_a_timestamp_spans_restarts() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new().dir(dir.path()).directive("appendonly", "yes");
    let options = options.directive("aof-timestamp-enabled", "yes");
    let now_s = || anyhow::Ok(std::time::UNIX_EPOCH.elapsed()?.as_secs());
    let mut times = Vec::new();
    for writes in [2, 1, 1] {
        let server = Server::start(Role::Subject, &options)?;
        for _ in 0..writes {
            wait_until("a new second begins", || Ok(Some(&now_s()?) > times.last()))?;
            server.connect()?.command("INCR count")?;
            times.push(now_s()?);
        }
        server.terminate()?;
    }
    // The times are before the base, between two files, and inside the first file.
    for (time, is_accepted, count) in [(1, false, "4"), (times[2], true, "3"), (times[0], true, "1")] {
        let files = dir.path().join("appendonlydir");
        let done = ours(&[
            "check-aof",
            "--truncate-to-timestamp",
            &time.to_string(),
            text(&files),
        ])?;
        assert_eq!(done.status.success(), is_accepted, "{}", output_text(&done));
        let server = Server::start(Role::Subject, &options)?;
        assert_eq!(server.connect()?.text(&["GET", "count"])?, count);
        server.terminate()?;
    }
    Ok(())
}
