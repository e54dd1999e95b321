//! HF.BACKUP and `holdfast restore`, including the commands in docs/operations/backups.md.

mod cluster;
mod memory;
mod restore;
mod rivals;
mod s3;
mod single;
pub(crate) mod support;
mod undo;
mod undo_cluster;
