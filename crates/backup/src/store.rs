//! The place where backups are kept. A store has one level of folders, and each folder has files.
//!
//! Must not know: what the files contain.

mod cloud;
mod directory;

use std::io::Read;
use std::path::PathBuf;

use holdfast_cluster_state::state::ForkName;
use holdfast_config::Config;
use holdfast_engine::Engine;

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
    /// Deletes all files of a folder, in any order.
    fn delete_folder(&self, folder: &str) -> Result<()> {
        self.files(folder)?
            .iter()
            .try_for_each(|(file, _)| self.delete(folder, file))
    }
}

// The location of a store, and how to reach it. A doc comment would replace the help text of the tools.
#[derive(PartialEq, Eq, clap::Args)]
pub struct StoreOptions {
    /// The backup-destination: a directory, or BUCKET/PREFIX after s3://, gs:// or az://.
    destination: String,
    /// The URL of an S3-compatible store. Defaults to Amazon S3.
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The region of the S3 bucket.
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    s3_region: String,
    /// The CA certificates for the S3 endpoint. Defaults to the system's certificates.
    #[arg(long, value_name = "FILE")]
    s3_ca_cert_file: Option<PathBuf>,
    /// The access key and the secret key.
    #[arg(skip)]
    s3_credentials: Option<[String; 2]>,
    /// A fork has a folder of its own in the destination, which it may have inherited from its original. It would
    /// otherwise replace and delete the original's backups and log archive.
    #[arg(skip)]
    fork: Option<ForkName>,
}

impl StoreOptions {
    /// Reads the `backup-*` directives.
    pub fn configured(engine: &Engine) -> Result<Self> {
        let (config, view) = (&engine.config, engine.routing.get().map(|routing| routing.view()));
        let credentials = [config.backup_s3_access_key(), config.backup_s3_secret_key()]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Ok(Self {
            destination: destination(config)?,
            s3_endpoint: non_empty(config.backup_s3_endpoint()),
            s3_region: config.backup_s3_region(),
            s3_ca_cert_file: non_empty(config.backup_s3_ca_cert_file()).map(Into::into),
            s3_credentials: Some(credentials).filter(|[key, _]| !key.is_empty()),
            fork: view.and_then(|view| view.state.fork.as_ref().map(|fork| fork.name.clone())),
        })
    }

    pub fn open(&self) -> Result<Box<dyn BackupStore>> {
        let folder = self.fork.as_ref().map(|name| format!("fork-{name}"));
        let directory = || directory::DirectoryStore::new((&self.destination).into());
        Ok(match (self.destination.split_once("://"), folder) {
            (Some((scheme, location)), None) => Box::new(cloud::CloudStore::new(scheme, location, self)?),
            (Some((scheme, location)), Some(folder)) => {
                let location = format!("{}/{folder}", location.trim_end_matches('/'));
                Box::new(cloud::CloudStore::new(scheme, &location, self)?)
            }
            (None, None) => Box::new(directory()?),
            (None, Some(folder)) => Box::new(directory()?.inner(&folder)?),
        })
    }
}

/// Opens the store that the `backup-*` directives describe.
pub fn configured(engine: &Engine) -> Result<Box<dyn BackupStore>> {
    StoreOptions::configured(engine)?.open()
}

pub fn destination(config: &Config) -> Result<String> {
    non_empty(config.backup_destination()).ok_or_else(|| failed("backup-destination is not set"))
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}
