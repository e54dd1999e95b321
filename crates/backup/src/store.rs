//! The place where backups are kept. A store has one level of folders, and each folder has files.
//!
//! Must not know: what the files contain.

mod directory;
mod s3;

use std::io::Read;

use holdfast_config::Config;
use rusty_s3::Credentials;

pub use s3::S3Options;

use crate::error::{Result, failed};

pub trait BackupStore: Send + Sync {
    /// Returns the names of all folders.
    fn folders(&self) -> Result<Vec<String>>;
    /// Returns the name and size of each file in a folder. A missing folder has no files.
    fn files(&self, folder: &str) -> Result<Vec<(String, u64)>>;
    /// Writes a file durably. The file appears only after all of `content` has been read without an error.
    fn write(&self, folder: &str, file: &str, content: &mut dyn Read) -> Result<()>;
    /// Reads the first `bytes` bytes of a file.
    fn read(&self, folder: &str, file: &str, bytes: u64) -> Result<Box<dyn Read + '_>>;
    /// Deletes a file if it exists. Deleting the last file of a folder also removes the folder.
    fn delete(&self, folder: &str, file: &str) -> Result<()>;
}

/// Opens a directory or `s3://BUCKET/PREFIX`.
pub fn open(
    destination: &str,
    options: &S3Options,
    credentials: Option<Credentials>,
) -> Result<Box<dyn BackupStore>> {
    Ok(match destination.strip_prefix("s3://") {
        Some(location) => Box::new(s3::S3Store::new(location, options, credentials)?),
        None => Box::new(directory::DirectoryStore::new(destination.into())?),
    })
}

/// Opens the store that the `backup-*` directives describe.
pub fn configured(config: &Config) -> Result<Box<dyn BackupStore>> {
    let options = S3Options {
        s3_endpoint: non_empty(config.backup_s3_endpoint()),
        s3_region: config.backup_s3_region(),
        s3_ca_cert_file: non_empty(config.backup_s3_ca_cert_file()).map(Into::into),
    };
    let [key, secret] = [config.backup_s3_access_key(), config.backup_s3_secret_key()]
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let credentials = non_empty(key).map(|key| Credentials::new(key, secret));
    open(&destination(config)?, &options, credentials)
}

pub fn destination(config: &Config) -> Result<String> {
    non_empty(config.backup_destination()).ok_or_else(|| failed("backup-destination is not set"))
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}
