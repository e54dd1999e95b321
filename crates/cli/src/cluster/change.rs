//! The course of every change: show the plan, ask, apply, and wait. Questions and progress go to standard error.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use serde_json::json;

use super::arguments::Consent;
use super::client::{ClusterClient, POLL_INTERVAL};
use super::status::{Node, Plan, State, Status};
use super::{Report, Result, report};

/// How long the cluster may be blocked before the tool gives up. A failover or a restart blocks it briefly.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between progress lines while they do not change.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

type Apply = Box<dyn FnOnce(&mut ClusterClient<'_>) -> Result<()>>;

/// A change that has not been applied yet.
pub struct Change {
    title: String,
    plan: Plan,
    /// `None` if the cluster is as requested already.
    apply: Option<Apply>,
    /// The IDs of the nodes that are gone when the change is complete.
    leaving: Vec<String>,
}

/// The condition that ends a wait.
#[derive(Default)]
pub struct Goal<'a> {
    /// The IDs of the nodes that must be gone. Without any, the cluster must have nothing left to do.
    pub leaving: &'a [String],
    /// True if the cluster need not reach its shape.
    pub may_end_blocked: bool,
    /// True if every member must answer.
    pub needs_all_nodes: bool,
}

impl Change {
    pub fn new(
        title: &str,
        plan: Plan,
        apply: impl FnOnce(&mut ClusterClient<'_>) -> Result<()> + 'static,
    ) -> Self {
        Self {
            title: title.to_owned(),
            plan,
            apply: Some(Box::new(apply)),
            leaving: Vec::new(),
        }
    }

    /// Creates a change that has nothing to do. `title` says why.
    pub fn needless(title: &str) -> Self {
        Self {
            title: title.to_owned(),
            plan: Plan::default(),
            apply: None,
            leaving: Vec::new(),
        }
    }

    /// Creates a change that is one CLUSTER subcommand. Its dry run gives the plan.
    pub fn planned(client: &mut ClusterClient<'_>, title: &str, words: &[&str]) -> Result<Self> {
        let plan = client.json(&[words, &["DRYRUN"]].concat())?;
        let words: Vec<_> = words.iter().map(ToString::to_string).collect();
        Ok(Self::new(title, plan, move |client| {
            client.call(&words).map(drop)
        }))
    }

    /// Makes the change complete only when these nodes have left.
    pub fn removing(mut self, nodes: &[&Node]) -> Self {
        self.leaving = nodes.iter().map(|node| node.id.clone()).collect();
        self
    }

    pub fn run(self, client: &mut ClusterClient<'_>, consent: &Consent) -> Result<Report> {
        let mut text = format!("{}.\n{}", self.title, report::plan(&self.plan));
        let mut json = json!({ "plan": self.plan, "applied": !consent.dry_run && self.apply.is_some() });
        if let Some(apply) = self.apply
            && !consent.dry_run
        {
            say(&format!("{text}\n"));
            if !consent.yes {
                confirm()?;
            }
            apply(client)?;
            text = "Accepted. 'holdfast cluster status --wait' shows the progress.".to_owned();
            if !consent.no_wait {
                let goal = Goal {
                    leaving: &self.leaving,
                    may_end_blocked: self.plan.blocked.is_some(),
                    needs_all_nodes: false,
                };
                let status = wait(client, &goal, BLOCKED_TIMEOUT)?;
                text = format!("Done. {}", report::summary(&status));
                json["status"] = status.json;
            }
        }
        Ok(Report {
            text,
            json,
            is_success: true,
        })
    }
}

/// Prints the progress until clients are served and the goal is reached.
pub fn wait(client: &mut ClusterClient<'_>, goal: &Goal<'_>, blocked_timeout: Duration) -> Result<Status> {
    let start = Instant::now();
    let (mut worked_at, mut shown_at, mut shown) = (start, start, String::new());
    loop {
        let status = client.status_from_any()?;
        let have_left = !status.nodes.iter().any(|node| goal.leaving.contains(&node.id));
        let is_up = status.serving && (!goal.needs_all_nodes || status.down_nodes().is_empty());
        // A drain that has ended must not count as failed, because its caller might undo it.
        if have_left && !goal.leaving.is_empty() {
            return Ok(status);
        }
        let has_work = !have_left || !status.plan.steps.is_empty();
        let is_idle = is_up && !has_work && status.leader.is_some();
        match status.state {
            State::Working if status.leader.is_some() => worked_at = Instant::now(),
            State::Off | State::Steady | State::Paused if is_idle => return Ok(status),
            State::Blocked if is_idle && goal.may_end_blocked => return Ok(status),
            State::Paused if has_work => {
                return Err(
                    "The cluster is paused. The remaining steps start after 'holdfast cluster resume'."
                        .into(),
                );
            }
            State::Working | State::Off | State::Steady | State::Blocked | State::Paused => {}
        }
        if worked_at.elapsed() > blocked_timeout {
            return Err(format!(
                "Gave up waiting.\n{}\n{}",
                report::service(&status),
                report::summary(&status)
            ));
        }
        let line = report::progress(&status);
        if line != shown || shown_at.elapsed() >= PROGRESS_INTERVAL {
            say(&format!("{:4} s  {line}\n", start.elapsed().as_secs()));
            (shown_at, shown) = (Instant::now(), line);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn confirm() -> Result<()> {
    say("Continue? [y/N] ");
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|error| error.to_string())?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("Nothing was changed. Answer 'y', or add --yes.".into()),
    }
}

pub fn say(text: &str) {
    let _nowhere_else_to_say_it = io::stderr().write_all(text.as_bytes());
}
