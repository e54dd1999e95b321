//! The place where backups are kept. A store has one level of folders, and each folder has files.
//!
//! Must not know: what the files contain.

mod directory;
mod s3;

use std::io::Read;

use holdfast_config::{Config, Param};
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
        s3_endpoint: text(config, Param::BackupS3Endpoint),
        s3_region: text(config, Param::BackupS3Region).unwrap_or_default(),
        s3_ca_cert_file: text(config, Param::BackupS3CaCertFile).map(Into::into),
    };
    let credentials = text(config, Param::BackupS3AccessKey)
        .map(|key| Credentials::new(key, text(config, Param::BackupS3SecretKey).unwrap_or_default()));
    open(&destination(config)?, &options, credentials)
}

pub fn destination(config: &Config) -> Result<String> {
    text(config, Param::BackupDestination).ok_or_else(|| failed("backup-destination is not set"))
}

fn text(config: &Config, param: Param) -> Option<String> {
    Some(String::from_utf8_lossy(&config.text(param)).into_owned()).filter(|text| !text.is_empty())
}
