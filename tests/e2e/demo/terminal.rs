//! Types at the demo's prompt in tmux, and reads the screen as a user sees it.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use holdfast_tests::docker::run;
use holdfast_tests::server::{Binary, Role, tool};
use holdfast_tests::wait::{wait_for, wait_until};
use tempfile::TempDir;

use super::{FREE_PORTS, Home};

const ROWS: usize = 40;

struct Terminal {
    directory: TempDir,
}

/// The numbers in the status line.
#[derive(Debug)]
struct Counts {
    acknowledged: u64,
    read_back: u64,
    missing: u64,
}

impl Terminal {
    fn start(home: &Home) -> Result<Self> {
        let terminal = Self {
            directory: tempfile::tempdir()?,
        };
        let script = format!(
            "TMPDIR='{}' '{}' {}; echo \"Exit code $?\"; stty -a; cat",
            home.path().display(),
            Binary::find(Role::Subject)?.path().display(),
            FREE_PORTS.join(" ")
        );
        let rows = ROWS.to_string();
        terminal.tmux(&[
            "new-session",
            "-d",
            "-x",
            "120",
            "-y",
            &rows,
            "bash",
            "-c",
            &script,
        ])?;
        Ok(terminal)
    }

    fn tmux(&self, arguments: &[&str]) -> Result<String> {
        run(Command::new(tool("tmux", "apt-get install tmux")?)
            .args(["-f", "/dev/null", "-S"])
            .arg(self.directory.path().join("socket"))
            .args(arguments))
    }

    /// Returns everything that the demo has printed, and then the status line.
    fn text(&self) -> Result<String> {
        self.tmux(&["capture-pane", "-p", "-S", "-"])
    }

    /// Waits until `expected` is shown after the last occurrence of `start`. Returns the text between the two.
    fn expect(&self, start: &str, expected: &str) -> Result<String> {
        wait_for(expected, || {
            let text = self.text()?;
            let found = text
                .rsplit_once(start)
                .and_then(|(_, after)| after.split_once(expected));
            Ok(found.map(|(between, _)| between.to_owned()))
        })
        .with_context(|| self.text().unwrap_or_default())
    }

    /// Types a command, and waits for `expected` and for the next prompt.
    fn enter(&self, command: &str, expected: &str) -> Result<String> {
        let echo = format!("demo> {command}\n");
        let earlier = self.text()?.matches(&echo).count();
        self.tmux(&["send-keys", command, "Enter"])?;
        wait_until("the command is shown", || {
            Ok(self.text()?.matches(&echo).count() > earlier)
        })?;
        self.expect(&echo, "demo>")?;
        self.expect(&echo, expected)
    }

    fn counts(&self) -> Result<Counts> {
        wait_for("the last line has the counts", || {
            let screen = self.tmux(&["capture-pane", "-p"])?;
            let line = screen
                .lines()
                .last()
                .and_then(|line| line.strip_prefix("Writes: "));
            let mut numbers = line
                .into_iter()
                .flat_map(|line| line.split(' '))
                .flat_map(str::parse);
            Ok(match [numbers.next(), numbers.next(), numbers.next()] {
                [Some(acknowledged), Some(read_back), Some(missing)] => Some(Counts {
                    acknowledged,
                    read_back,
                    missing,
                }),
                _ => None,
            })
        })
    }

    /// Waits until the writer has made new writes, and has read them and all earlier ones back.
    fn counts_after_progress(&self) -> Result<Counts> {
        let goal = self.counts()?.acknowledged + 30;
        wait_for("the writer continues", || {
            Ok(Some(self.counts()?).filter(|counts| counts.read_back > goal))
        })
        .with_context(|| self.text().unwrap_or_default())
    }

    /// Waits until the shard has its two replicas in sync. Returns the name of its primary.
    fn protected_primary(&self) -> Result<String> {
        wait_for("both replicas are in sync", || {
            let status = self.enter("status", "Writes: ")?;
            let row = status.lines().find(|row| row.contains("  primary  "));
            let name = row.and_then(|row| row.split(' ').find(|word| word.starts_with("node-")));
            Ok(name
                .filter(|_| status.matches("  in sync  ").count() == 2)
                .map(str::to_owned))
        })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _may_have_ended = self.tmux(&["kill-server"]);
    }
}

#[test]
#[ignore = "needs tmux"]
fn a_user_kills_and_pauses_primaries_adds_a_shard_and_undoes_a_flushall() -> Result<()> {
    let home = Home::new()?;
    let terminal = Terminal::start(&home)?;
    terminal.expect("Try 'kill ", "demo>")?;
    terminal.enter("set greeting hello", "OK")?;

    for (fault, repair, repaired) in [("kill", "restart", "Started"), ("pause", "resume", "Resumed")] {
        let primary = terminal.protected_primary()?;
        terminal.enter(&format!("{fault} {primary}"), "is now a primary")?;
        assert_eq!(terminal.counts_after_progress()?.missing, 0, "{fault}");
        terminal.enter(&format!("{repair} {primary}"), repaired)?;
    }

    terminal.enter("add-shard", "Done. 2 shards on 6 nodes")?;
    let before = terminal.counts_after_progress()?;
    assert_eq!(before.missing, 0);

    terminal.enter("flushall", "OK")?;
    let flushed = terminal.counts_after_progress()?;
    ensure!(flushed.missing >= before.acknowledged, "{before:?} {flushed:?}");
    terminal.enter("undo", "Keys put back")?;
    terminal.enter("get greeting", "\"hello\"")?;
    let restored = terminal.counts_after_progress()?;
    ensure!(restored.missing < flushed.missing / 2, "{flushed:?} {restored:?}");

    terminal.tmux(&["send-keys", "C-c"])?;
    terminal.expect("The demo has stopped", "Exit code 0")?;
    terminal.expect("Exit code 0", " icanon ")?;
    ensure!(home.is_clean()?);
    Ok(())
}
