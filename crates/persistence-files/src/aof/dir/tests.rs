//! Tests of changes to the AOF directory. They inject a crash or an error at each file operation in turn.

use std::io::{BufReader, Write};

use super::*;
use crate::aof::{AofItem, AofReader};
use crate::fs::{FailingFs, InjectedFault, MemoryFs, Survives};

const ROOT: &str = "/data";

fn open(fs: &MemoryFs) -> Result<AofDir, AofDirError> {
    AofDir::open(
        Arc::new(fs.clone()),
        Path::new(ROOT),
        "appendonlydir",
        "appendonly.aof",
    )
}

fn disk() -> MemoryFs {
    let fs = MemoryFs::new();
    fs.create_dir(Path::new(ROOT)).unwrap();
    fs
}

/// Returns a command with `n` as its argument.
fn command(n: u32) -> Vec<u8> {
    let digits = n.to_string();
    format!("*2\r\n$1\r\nN\r\n${}\r\n{digits}\r\n", digits.len()).into_bytes()
}

/// Returns the numbers of the test commands that would be loaded on restart.
fn found(fs: &MemoryFs) -> Vec<u32> {
    let dir = open(fs).expect("the existing files can be loaded");
    let mut numbers = Vec::new();
    for (path, _) in dir.parts() {
        let mut reader = AofReader::new(BufReader::new(fs.open(&path).unwrap()), 0);
        while let Ok(Some(AofItem::Command(args))) = reader.next_item() {
            if *args[0] == *b"N" {
                numbers.push(std::str::from_utf8(&args[1]).unwrap().parse().unwrap());
            }
        }
    }
    numbers
}

/// Appends numbered commands to the AOF, and rewrites the AOF twice in between. Counts the acknowledged commands in
/// `acknowledged`.
fn campaign(fs: Arc<dyn Fs>, acknowledged: &mut u32) -> Result<(), AofDirError> {
    let io = |path: &str| {
        let path = PathBuf::from(path);
        move |error| AofDirError::Io { path, error }
    };
    let mut dir = AofDir::open(
        Arc::clone(&fs),
        Path::new(ROOT),
        "appendonlydir",
        "appendonly.aof",
    )?;
    let mut file = dir.begin_increment()?;
    let mut next = 0;
    let mut write = |file: &mut Box<dyn WriteFile>, count: u32| -> io::Result<()> {
        for _ in 0..count {
            file.write_all(&command(next))?;
            file.sync()?;
            next += 1;
            *acknowledged = next;
        }
        Ok(())
    };
    write(&mut file, 3).map_err(io("increment"))?;
    for _ in 0..2 {
        let before = dir.last_increment();
        let mut all = Vec::new();
        for (path, _) in dir.parts() {
            fs.open(&path)
                .and_then(|mut part| part.read_to_end(&mut all))
                .map_err(io("part"))?;
        }
        file = dir.begin_increment()?;
        write(&mut file, 2).map_err(io("increment"))?;
        let mut base = fs.create(&dir.temporary_base()).map_err(io("base"))?;
        base.write_all(&all)
            .and_then(|()| base.sync())
            .map_err(io("base"))?;
        dir.finish_rewrite(before + 1, "aof")?;
        write(&mut file, 2).map_err(io("increment"))?;
    }
    Ok(())
}

#[test]
fn nothing_acknowledged_is_lost_at_any_point() {
    let operations = {
        let fs = FailingFs::new(disk(), u64::MAX, InjectedFault::Stop);
        campaign(Arc::new(fs.clone()), &mut 0).unwrap();
        fs.operations()
    };
    assert!(operations > 60, "{operations}");
    for stop in 0..operations {
        let fs = disk();
        let mut acknowledged = 0;
        let end = campaign(
            Arc::new(FailingFs::new(fs.clone(), stop, InjectedFault::Stop)),
            &mut acknowledged,
        );
        assert!(end.is_err(), "operation {stop}");
        for survives in [Survives::Everything, Survives::Synced, Survives::HalfOfTheRest] {
            let numbers = found(&fs.after_crash(survives));
            let expected: Vec<u32> = (0..numbers.len() as u32).collect();
            assert_eq!(numbers, expected, "operation {stop}, {survives:?}");
            // The files must contain all acknowledged commands. They may also contain the one command that was still
            // being written.
            assert!(
                (acknowledged..=acknowledged + 1).contains(&(numbers.len() as u32)),
                "operation {stop}, {survives:?}: {} of {acknowledged}",
                numbers.len()
            );
        }
    }
}

#[test]
fn after_a_rewrite_only_its_files_are_left() {
    let fs = disk();
    campaign(Arc::new(fs.clone()), &mut 0).unwrap();
    let names = fs.list(&Path::new(ROOT).join("appendonlydir")).unwrap();
    let expected = [
        "appendonly.aof.2.base.aof",
        "appendonly.aof.3.incr.aof",
        "appendonly.aof.manifest",
    ];
    assert_eq!(names, expected.map(PathBuf::from));
    assert_eq!(found(&fs), (0..11).collect::<Vec<_>>());
}

#[test]
fn an_old_single_file_becomes_the_base_at_every_point() {
    let make = || {
        let fs = disk();
        let path = Path::new(ROOT).join("appendonly.aof");
        let mut file = fs.create(&path).unwrap();
        file.write_all(&[command(0), command(1)].concat()).unwrap();
        file.sync().unwrap();
        fs.sync_dir(Path::new(ROOT)).unwrap();
        fs
    };
    let open_on = |fs: Arc<dyn Fs>| AofDir::open(fs, Path::new(ROOT), "appendonlydir", "appendonly.aof");
    let whole = FailingFs::new(make(), u64::MAX, InjectedFault::Stop);
    open_on(Arc::new(whole.clone())).unwrap();
    for stop in 0..whole.operations() {
        let fs = make();
        let _cut_off = open_on(Arc::new(FailingFs::new(fs.clone(), stop, InjectedFault::Stop)));
        for survives in [Survives::Everything, Survives::Synced] {
            assert_eq!(
                found(&fs.after_crash(survives)),
                [0, 1],
                "operation {stop}, {survives:?}"
            );
        }
    }
}

#[test]
fn missing_part_is_reported() {
    let fs = disk();
    campaign(Arc::new(fs.clone()), &mut 0).unwrap();
    let part = Path::new(ROOT).join("appendonlydir/appendonly.aof.3.incr.aof");
    fs.remove(&part).unwrap();
    assert!(matches!(open(&fs), Err(AofDirError::Missing(path)) if path == part));
    let manifest = Path::new(ROOT).join("appendonlydir/appendonly.aof.manifest");
    fs.create(&manifest)
        .unwrap()
        .write_all(b"file x seq 1\n")
        .unwrap();
    let error = open(&fs).unwrap_err().to_string();
    assert!(
        error.contains("Invalid AOF manifest file format (line 1)"),
        "{error}"
    );
}

#[test]
fn parts_without_a_manifest_are_left_alone() {
    let fs = disk();
    let dir = Path::new(ROOT).join("appendonlydir");
    fs.create_dir(&dir).unwrap();
    let others = [
        "appendonly.aof.x.incr.aof",
        "other.aof.9.base.rdb",
        "appendonly.aof.7.tmp",
    ];
    let parts = [
        "appendonly.aof.1.base.rdb",
        "appendonly.aof.3.incr.aof",
        "appendonly.aof.4.incr.aof",
    ];
    for name in parts.iter().chain(&others) {
        let mut file = fs.create(&dir.join(name)).unwrap();
        file.write_all(name.as_bytes()).unwrap();
        file.sync().unwrap();
    }
    let mut aof = open(&fs).unwrap();
    assert!(aof.is_empty());
    let unnamed =
        |aof: &AofDir| -> Vec<PathBuf> { aof.unnamed().iter().map(|part| part.path.clone()).collect() };
    assert_eq!(unnamed(&aof), parts.map(|name| dir.join(name)));
    drop(aof.begin_increment().unwrap());
    assert!(aof.last_path().unwrap().ends_with("appendonly.aof.5.incr.aof"));
    let mut base = fs.create(&aof.temporary_base()).unwrap();
    base.sync().unwrap();
    aof.finish_rewrite(5, "rdb").unwrap();
    let again = open(&fs).unwrap();
    assert_eq!(unnamed(&again), parts.map(|name| dir.join(name)));
    let named: Vec<_> = again.parts().map(|(path, _)| path).collect();
    assert_eq!(
        named,
        ["appendonly.aof.2.base.rdb", "appendonly.aof.5.incr.aof"].map(|name| dir.join(name))
    );
    for name in parts {
        let mut text = String::new();
        fs.open(&dir.join(name))
            .unwrap()
            .read_to_string(&mut text)
            .unwrap();
        assert_eq!(text, name);
    }
}

/// Scenario: the manifest is truncated or outdated, so it omits some AOF files. Those files must stay untouched.
#[test]
fn parts_that_the_manifest_lacks_are_neither_changed_nor_replaced() {
    let dir = Path::new(ROOT).join("appendonlydir");
    let manifest = dir.join("appendonly.aof.manifest");
    for kept in 1..4 {
        let fs = disk();
        campaign(Arc::new(fs.clone()), &mut 0).unwrap();
        for n in [11, 12] {
            let mut file = open(&fs).unwrap().begin_increment().unwrap();
            file.write_all(&command(n)).unwrap();
            file.sync().unwrap();
        }
        let whole = String::from_utf8(fs.content(&manifest).unwrap()).unwrap();
        let lines: Vec<&str> = whole.lines().collect();
        assert_eq!(lines.len(), 4);
        let cut: String = lines[..kept].iter().map(|line| format!("{line}\n")).collect();
        fs.create(&manifest).unwrap().write_all(cut.as_bytes()).unwrap();
        let mut aof = open(&fs).unwrap();
        let suggested: Vec<_> = aof
            .unnamed()
            .iter()
            .filter_map(|part| part.line.as_deref())
            .collect();
        assert_eq!(suggested, lines[kept..], "the log says what to add");
        let paths: Vec<PathBuf> = aof.unnamed().iter().map(|part| part.path.clone()).collect();
        let contents = || paths.iter().map(|path| fs.content(path)).collect::<Vec<_>>();
        let before = contents();

        let mut file = aof.begin_increment().unwrap();
        file.write_all(&command(13)).unwrap();
        file.sync().unwrap();
        assert_eq!(contents(), before);
        let named = String::from_utf8(fs.content(&manifest).unwrap()).unwrap();
        let restored = fs.after_crash(Survives::Everything);
        let text = named.replace(&cut, &whole);
        restored
            .create(&manifest)
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        assert_eq!(
            found(&restored),
            (0..14).collect::<Vec<_>>(),
            "these lines restore all data"
        );

        let first = aof.last_increment() + 1;
        drop(aof.begin_increment().unwrap());
        fs.create(&aof.temporary_base()).unwrap().sync().unwrap();
        aof.finish_rewrite(first, "aof").unwrap();
        assert_eq!(contents(), before, "a rewrite does not need them either");
    }
}

/// Simulates many server starts, each of which writes one numbered command.
fn many_starts(fs: &Arc<dyn Fs>, acknowledged: &mut u32) -> Result<(), AofDirError> {
    for n in *acknowledged..20 {
        let mut dir = AofDir::open(Arc::clone(fs), Path::new(ROOT), "appendonlydir", "appendonly.aof")?;
        dir.merge_increments()?;
        let mut file = dir.begin_increment()?;
        let written = file.write_all(&command(n)).and_then(|()| file.sync());
        written.map_err(at(Path::new("increment")))?;
        *acknowledged = n + 1;
    }
    Ok(())
}

#[test]
fn increments_of_many_starts_are_joined_and_lose_nothing_at_any_point() {
    let fs = FailingFs::new(disk(), u64::MAX, InjectedFault::Stop);
    many_starts(&(Arc::new(fs.clone()) as Arc<dyn Fs>), &mut 0).unwrap();
    let files = fs.list(&Path::new(ROOT).join("appendonlydir")).unwrap();
    assert!(files.len() <= MIN_MERGE_FILES + 1, "{files:?}");
    for fault in [InjectedFault::Stop, InjectedFault::Full] {
        for stop in 0..fs.operations() {
            let disk = disk();
            let mut acknowledged = 0;
            let failing: Arc<dyn Fs> = Arc::new(FailingFs::new(disk.clone(), stop, fault));
            let _end = many_starts(&failing, &mut acknowledged);
            for survives in [Survives::Everything, Survives::Synced, Survives::HalfOfTheRest] {
                let numbers = found(&disk.after_crash(survives));
                let count = numbers.len() as u32;
                assert_eq!(
                    numbers,
                    (0..count).collect::<Vec<_>>(),
                    "operation {stop}, {survives:?}"
                );
                assert!(
                    (acknowledged..=acknowledged + 1).contains(&count),
                    "operation {stop}, {fault:?}, {survives:?}: {count} of {acknowledged}"
                );
            }
        }
    }
}

/// Checks that startup removes an incremental file whose base file was never completed. Such a file is useless.
#[test]
fn files_without_a_base_are_removed_at_next_start() {
    let fs = disk();
    campaign(Arc::new(fs.clone()), &mut 0).unwrap();
    let files = || fs.list(&Path::new(ROOT).join("appendonlydir")).unwrap();
    let before = files();
    let mut aof = open(&fs).unwrap();
    aof.mark_obsolete();
    let mut file = aof.begin_increment().unwrap();
    file.write_all(&command(0)).unwrap();
    drop(fs.create(&aof.temporary_base()).unwrap());
    assert_eq!(files().len(), before.len() + 2);
    let again = open(&fs).unwrap();
    assert_eq!(again.unnamed(), []);
    again.remove_temporary().unwrap();
    assert_eq!(files(), before);
}

#[test]
fn error_preserves_files_and_retry_succeeds() {
    for fault in [InjectedFault::Full, InjectedFault::Error(io::ErrorKind::Other)] {
        for at in 0..20 {
            let fs = disk();
            campaign(Arc::new(fs.clone()), &mut 0).unwrap();
            let failing = FailingFs::new(fs.clone(), at, fault);
            let mut dir = AofDir::open(
                Arc::new(failing.clone()),
                Path::new(ROOT),
                "appendonlydir",
                "appendonly.aof",
            );
            if let Ok(dir) = &mut dir {
                let _may_fail = dir.begin_increment();
                failing.heal();
                let mut file = dir.begin_increment().unwrap();
                file.write_all(&command(11)).unwrap();
                file.sync().unwrap();
                assert_eq!(
                    found(&fs.after_crash(Survives::Synced)),
                    (0..12).collect::<Vec<_>>()
                );
            }
        }
    }
}

/// Checks that a new base file is deleted if installing it fails. A leftover file would waste as much disk space as the
/// whole data set.
#[test]
fn base_that_cannot_be_installed_is_removed() {
    for fault in [InjectedFault::Full, InjectedFault::Error(io::ErrorKind::Other)] {
        let fs = disk();
        campaign(Arc::new(fs.clone()), &mut 0).unwrap();
        let files = || fs.list(&Path::new(ROOT).join("appendonlydir")).unwrap();
        let before = files();
        let failing = FailingFs::new(fs.clone(), u64::MAX, fault);
        let mut dir = AofDir::open(
            Arc::new(failing.clone()),
            Path::new(ROOT),
            "appendonlydir",
            "appendonly.aof",
        )
        .unwrap();
        drop(fs.create(&dir.temporary_base()).unwrap());
        failing.fail_from_now_on();
        let behind = dir.last_increment() + 1;
        dir.finish_rewrite(behind, "rdb").unwrap_err();
        assert_eq!(files(), before, "{fault:?}");
        assert_eq!(found(&fs), (0..11).collect::<Vec<_>>());
    }
}

#[test]
fn empty_increment_is_reused() {
    let fs = disk();
    for (text, is_taken) in [
        ("#a note\r\n#TS:5\r\n", true),
        ("#a note\r\n*1\r\n$1\r\nN\r\n", false),
        ("", false),
    ] {
        let mut dir = open(&fs).unwrap();
        let before = dir.last_increment();
        let mut file = dir.begin_increment().unwrap();
        let number = dir.last_increment();
        file.write_all(text.as_bytes()).unwrap();
        file.sync().unwrap();
        let mut dir = open(&fs).unwrap();
        dir.begin_increment().unwrap();
        assert!(number >= before);
        assert_eq!(
            dir.last_increment() == number,
            is_taken || text.is_empty(),
            "{text}"
        );
    }
}
