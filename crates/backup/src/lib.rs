//! Backups of a server or a cluster, and the tool that restores them (docs/operations/backups.md, ADR 0042).
//!
//! ```text
//! jobs        the current job and the schedule       catalog   names and manifests
//! coordinator collects a file from each primary      file      reads a file and checks it
//! part        this node's file                       store     a directory or a bucket
//! scan        the snapshot behind that file          link      a tool's connection to a server
//! restore     `holdfast restore`                     marker    marks an incomplete restore
//! archive     the log between backups (ADR 0082)     tool      `holdfast backup`
//! lineage     tells apart the servers of one store
//! retention   deletes old backups and their log
//! ```
//!
//! Must not know: command handlers, how nodes agree.

#![forbid(unsafe_code)]

mod archive;
mod catalog;
mod coordinator;
mod error;
mod file;
mod jobs;
mod joint_cut;
mod lineage;
mod link;
mod marker;
mod part;
mod progress;
mod restore;
mod retention;
mod scan;
mod store;
pub mod tool;
mod trust;

pub use archive::{ArchiveStatus, Archiver};
pub use error::BackupError;
pub use jobs::{BackupJob, BackupStatus, Backups};
pub use link::ServerLink;
pub use part::{BackupNodes, PartReport, PartRequest};
pub use progress::BackupCounts;
pub use restore::connect::RestoreConnection;
