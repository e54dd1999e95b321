//! Backups of one server to a directory.

use std::fs;

use anyhow::Result;
use holdfast_tests::wait::wait_until;

use super::support::*;

#[test]
#[ignore = "needs redis-cli"]
fn the_guide_works() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    follow_guide(&["Back up", "Restore"], &source, ("/var/backups/holdfast", &path))
}

#[test]
fn clients_cannot_choose_where_files_go() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start(&[("backup-destination", &path), ("enable-protected-configs", "no")])?;
    for setting in [
        "destination /tmp",
        "s3-endpoint http://127.0.0.1",
        "s3-region x",
        "keep 1",
    ] {
        assert_has(
            &reply(&source, &format!("CONFIG SET backup-{setting}"))?,
            "protected",
        );
    }
    assert_has(&reply(&source, "HF.BACKUP VERIFY ../x")?, "invalid backup name");
    Ok(())
}

#[test]
fn a_backup_is_an_rdb_file_of_one_instant_and_can_be_aborted() -> Result<()> {
    let (dir, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    run(&source, &["DEBUG POPULATE 5000", SLOW, "HF.BACKUP START"])?;
    wait_until("progress", || Ok(info(&source, "backup_keys_total")? == "5000"))?;
    assert_has(&reply(&source, "HF.BACKUP START")?, "already running");
    run(&source, &["HF.BACKUP ABORT"])?;
    assert_has(&final_status(&source)?, "aborted");
    wait_until("the files are deleted", || Ok(entries(&dir)?.is_empty()))?;
    // Otherwise the progress of the aborted scan could be mistaken for that of the next one.
    wait_until("the scan stops", || {
        Ok(info(&source, "current_save_keys_total")? == "0")
    })?;

    let before = digest(&source)?;
    run(&source, &["HF.BACKUP START"])?;
    wait_for_snapshot(&source)?;
    run(&source, &["FLUSHALL", "SET later 1", FAST])?;
    assert_has(&final_status(&source)?, "\"ok\"");
    let (data, data_path) = directory()?;
    fs::copy(&entries(&entries(&dir)?[0])?[0], data.path().join("dump.rdb"))?;
    assert_eq!(digest(&start(&[("dir", &data_path)])?)?, before);
    Ok(())
}

#[test]
fn damage_is_found_before_anything_is_restored() -> Result<()> {
    let (dir, path) = directory()?;
    let (source, target) = (
        start(&[("backup-destination", &path), ("rdbchecksum", "no")])?,
        start(&[])?,
    );
    run(&source, &["SET key value"])?;
    let name = back_up(&source)?;
    let files = entries(dir.path().join(&name))?;
    let is_refused = |reason| -> Result<()> {
        assert_has(&reply(&source, &format!("HF.BACKUP VERIFY {name}"))?, reason);
        assert_has(&restore_error(&path, &target, &["--name", &name])?, reason);
        assert_eq!(reply(&target, "DBSIZE")?, ":0");
        Ok(())
    };
    let mut bytes = fs::read(&files[0])?;
    let in_value = bytes.len() - 10;
    bytes[in_value] ^= 1;
    fs::write(&files[0], &bytes)?;
    is_refused("SHA-256")?;
    fs::write(&files[0], &bytes[1..])?;
    is_refused("wrong size")?;
    let manifest = fs::read_to_string(&files[1])?;
    let file = files[0].file_name().unwrap_or_default().to_string_lossy();
    let repeated = format!(r#""files":[{{"name":"{file}","slots":[],"keys":0,"bytes":0,"sha256":""}},"#);
    for (from, to, reason) in [
        ("16383", "16382", "slot 16383 is in no file"),
        (
            "\"files\": [",
            r#""files":[{"name":"0000000000000000.rdb","slots":[[7,7]],"keys":0,"bytes":0,"sha256":""},"#,
            "slot 7 is in two files",
        ),
        ("\"slots\": [", "\"slots\": [[0,16383],", "ranges overlap"),
        ("\"files\": [", repeated.as_str(), "listed twice"),
        (".rdb", "/../x", "invalid name"),
        ("\"format\": 1", "\"format\": 2", "newer version"),
    ] {
        fs::write(&files[1], manifest.replace(from, to))?;
        is_refused(reason)?;
    }
    fs::remove_file(&files[1])?;
    assert_eq!(reply(&source, "HF.BACKUP LIST")?, "*0");
    is_refused("incomplete")
}

#[test]
fn retention_keeps_data_and_unrelated_files() -> Result<()> {
    let (dir, path) = directory()?;
    for folder in ["20200101-000000.000-0000", "1-photos"] {
        fs::create_dir(dir.path().join(folder))?;
        fs::write(dir.path().join(folder).join("file"), "x")?;
    }
    let source = start(&[("backup-destination", &path), ("backup-keep", "2")])?;
    let mut kept = vec![dir.path().join("1-photos")];
    run(&source, &["SET key value"])?;
    // Date three backups back. A burst of new backups must not replace the one of the day before.
    for day in ["20200102", "20200103", "20200104"] {
        let old = dir.path().join(format!("{day}-000000.000-0000"));
        fs::rename(dir.path().join(back_up(&source)?), &old)?;
        kept.extend((day == "20200104").then_some(old));
    }
    let burst = (0..5).map(|_| back_up(&source)).collect::<Result<Vec<_>>>()?;
    if burst[0][..8] != burst[4][..8] {
        // The burst crossed midnight, so it has two first backups.
        return retention_keeps_data_and_unrelated_files();
    }
    kept.extend([0, 3, 4].map(|index| dir.path().join(&burst[index])));
    run(&source, &["FLUSHALL", "HF.BACKUP START WAIT"])?;
    kept.extend([back_up(&source)?, back_up(&source)?].map(|name| dir.path().join(name)));
    assert_eq!(entries(&dir)?, kept);
    restore(&path, &source, &[])?;
    assert_eq!(reply(&source, "DBSIZE")?, ":1");
    run(&source, &["CONFIG SET backup-interval 1"])?;
    wait_until("two scheduled backups replace the old ones", || {
        Ok(!kept[4].exists())
    })
}

#[test]
fn retention_does_not_count_a_backup_with_a_missing_file() -> Result<()> {
    let (dir, path) = directory()?;
    let source = start(&[("backup-destination", &path), ("backup-keep", "2")])?;
    run(&source, &["SET key value"])?;
    // The first backup of a day would be kept anyway.
    let (first, intact) = (
        dir.path().join("20200101-000000.000-0000"),
        dir.path().join("20200101-000001.000-0000"),
    );
    fs::rename(dir.path().join(back_up(&source)?), first)?;
    fs::rename(dir.path().join(back_up(&source)?), &intact)?;
    let damaged = dir.path().join(back_up(&source)?);
    fs::remove_file(&entries(&damaged)?[0])?;
    back_up(&source)?;
    assert!(intact.exists());
    back_up(&source)?;
    assert!(!intact.exists() && !damaged.exists());
    Ok(())
}
