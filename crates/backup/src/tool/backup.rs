//! `holdfast backup`: starts and lists backups, and searches the archived log.

use std::fmt::Write;
use std::time::Duration;

use clap::{Parser, Subcommand};
use holdfast_resp::RespValue;
use serde_json::{Map, Value, json};

use super::find::FindOptions;
use super::{ProgressLine, outage, readable_manifest, report};
use crate::archive::window::{self, ListedBackup};
use crate::catalog::{self, format_time};
use crate::error::{Result, failed};
use crate::link::{ServerLink, bytes, elements};
use crate::restore::connect::RestoreConnection;
use crate::store::{BackupStore, StoreOptions};

const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Take and list backups, and find the time of a mistake.
#[derive(Parser)]
#[command(name = "backup", bin_name = "holdfast backup")]
pub struct BackupTool {
    #[command(subcommand)]
    action: Action,
    /// Print the result as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Action {
    /// Back up a server or its whole cluster, and wait until the backup is complete.
    Start(RestoreConnection),
    /// Show a node's current or last backup, and the state of its log archive.
    Status(RestoreConnection),
    /// List the backups in a destination, and the times that can be restored. Needs no server.
    List(StoreOptions),
    /// Find the last FLUSHALL, FLUSHDB and SWAPDB commands in the archived log, or the last changes of a key.
    Find(FindOptions),
}

/// A result as text and as JSON.
pub type Output = (String, Value);

impl BackupTool {
    /// Returns the result to print.
    pub fn run(&self) -> Result<String> {
        let (text, value) = match &self.action {
            Action::Start(server) => start(&mut outage::connect(server)?)?,
            Action::Status(server) => status(&mut outage::connect(server)?)?,
            Action::List(store) => list(&*store.open()?)?,
            Action::Find(options) => options.run()?,
        };
        Ok(if self.json { format!("{value:#}") } else { text })
    }
}

fn start(link: &mut ServerLink) -> Result<Output> {
    let name = String::from_utf8_lossy(bytes(&link.call(&[b"HF.BACKUP", b"START"])?)).into_owned();
    report(&format!(
        "Backup {name} has started. It continues if you stop this tool."
    ));
    let mut progress = ProgressLine::new();
    loop {
        let job = job(link)?;
        if job["name"] != *name {
            return Err(failed(
                "another job has started on the server; see 'holdfast backup list' for the result",
            ));
        } else if job["state"] == "ok" {
            return Ok((
                format!("Backup {name} is complete. Bytes: {}.", job["bytes_written"]),
                job,
            ));
        } else if job["state"] != "running" {
            return Err(failed(plain(&job["error"])));
        }
        progress.show(|| describe_progress(&job));
        std::thread::sleep(STATUS_POLL_INTERVAL);
    }
}

fn status(link: &mut ServerLink) -> Result<Output> {
    let (job, info) = (job(link)?, link.call(&[b"INFO", b"persistence"])?);
    let info = String::from_utf8_lossy(bytes(&info));
    let fields = info
        .lines()
        .filter_map(|line| line.strip_prefix("backup_log_")?.split_once(':'));
    let log: Value = fields
        .map(|(name, value)| (name, value.parse::<i64>().map_or(json!(value), Value::from)))
        .collect();
    let kind = if job["operation"] == "verify" {
        "The verification of"
    } else {
        "Backup"
    };
    let subject = format!("{kind} {}", plain(&job["name"]));
    let backup = match plain(&job["state"]) {
        "none" => {
            "This node has started no backup since its last restart. 'holdfast backup list' shows the stored ones".to_owned()
        }
        "running" => format!("{subject} is running: {}", describe_progress(&job)),
        "ok" => format!("{subject} is complete"),
        _ => format!("{subject} has failed: {}", plain(&job["error"])),
    };
    let until = format_time(log["last_time"].as_i64().unwrap_or(0).saturating_mul(1000));
    let archive = match plain(&log["status"]) {
        "ok" => &format!("The log is archived up to {until}"),
        "standby" => "This node archives the log once it is a primary with slots",
        "starting" => "The log archive is waiting for its first backup or check",
        "err" if log["gap"] == 1 => "The log archive has a gap until the next backup. See the server's log",
        "err" => "The log cannot be uploaded. See the server's log",
        _ => "The log is not archived. Set backup-log-interval to restore any point in time",
    };
    Ok((
        format!("{backup}.\n{archive}."),
        json!({ "job": job, "log": log }),
    ))
}

fn list(store: &dyn BackupStore) -> Result<Output> {
    let mut text = format!(
        "{:24}  {:>12}  {:>14}  TIMES THAT CAN BE RESTORED",
        "NAME", "KEYS", "BYTES"
    );
    let (names, mut rows) = (catalog::names(store)?, Vec::new());
    let manifests: Vec<_> = names
        .iter()
        .filter_map(|name| readable_manifest(store, name))
        .collect();
    for ListedBackup {
        manifest,
        window,
        rivals,
    } in window::list(store, &Vec::from_iter(&manifests))?
    {
        let name = &manifest.name;
        let (keys, bytes) = (manifest.keys(), manifest.bytes());
        let (mut times, mut log) = ("only the backup".to_owned(), Value::Null);
        if let Some(window) = window {
            let has_gap = window.ends_in_gap;
            let (from, until) = (format_time(window.from_ms), format_time(window.until_ms));
            times = format!("{from} to {until}{}", if has_gap { ", then a gap" } else { "" });
            let crashes = window.except_ms.into_iter();
            let except: Vec<_> = crashes
                .map(|(from_ms, until_ms)| [from_ms, until_ms].map(format_time))
                .collect();
            times.extend(
                except
                    .iter()
                    .map(|[from, until]| format!(", except {from} to {until}")),
            );
            log = json!({ "from": from, "until": until, "gap": has_gap || !except.is_empty(), "except": except });
        }
        let history = manifest.history().map(|id| format!("{id:016x}"));
        let rivals: Vec<_> = rivals.iter().map(|rival| format!("{:016x}", rival.id)).collect();
        if let Some(history) = history.as_ref().filter(|_| !rivals.is_empty()) {
            let _cannot_fail = write!(
                times,
                " (history {history}; also a primary: {})",
                rivals.join(", ")
            );
        }
        let _cannot_fail = write!(text, "\n{name}  {keys:>12}  {bytes:>14}  {times}");
        rows.push(
            json!({ "name": name, "time": manifest.time, "keys": keys, "bytes": bytes, "log": log,
            "history": history, "rivals": rivals }),
        );
    }
    Ok((text, rows.into()))
}

/// Returns the reply to HF.BACKUP STATUS as an object.
fn job(link: &mut ServerLink) -> Result<Value> {
    let (reply, mut job) = (link.call(&[b"HF.BACKUP", b"STATUS"])?, Map::new());
    for pair in elements(&reply).as_chunks::<2>().0 {
        let value = if let RespValue::Int(number) = pair[1] {
            json!(number)
        } else {
            json!(Some(String::from_utf8_lossy(bytes(&pair[1]))).filter(|text| !text.is_empty()))
        };
        job.insert(String::from_utf8_lossy(bytes(&pair[0])).replace('-', "_"), value);
    }
    Ok(job.into())
}

fn describe_progress(job: &Value) -> String {
    format!(
        "{} of {} keys, {} bytes written, {} bytes verified",
        job["keys_done"], job["keys_total"], job["bytes_written"], job["bytes_verified"]
    )
}

fn plain(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
