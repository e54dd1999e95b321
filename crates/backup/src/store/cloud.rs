//! A store in S3, Google Cloud Storage or Azure. Files are transferred in parts, so each request is small and can be
//! retried.
//!
//! URLs and the bodies of error replies can contain credentials. They must not appear in error messages.

use std::error::Error;
use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use holdfast_base_threads::control::block_on;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    ClientOptions, ListResult, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
};

use super::{BackupStore, StoreOptions};
use crate::error::{BackupError, Result, failed};
use crate::trust;

/// Number of bytes requested per download request. It is also the initial part size of a multipart upload.
const PART_BYTES: u64 = 8 << 20;
/// A part is read in pieces of this many bytes, so that a small file needs little memory.
const PIECE_BYTES: u64 = 256 << 10;
/// S3's limit on the parts of one upload.
const MAX_PARTS: u64 = 10_000;
/// Each time this many parts have been uploaded, the part size grows by [`PART_BYTES`]. This lets an 800 GiB file fit
/// into [`MAX_PARTS`] parts.
const PARTS_PER_SIZE: u64 = 500;
const MAX_RETRIES: usize = 6;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub struct CloudStore {
    objects: Box<dyn ObjectStore>,
    prefix: Path,
}

impl CloudStore {
    /// Prepares access to `location`, which is `BUCKET/PREFIX`. Credentials default to those of the environment.
    pub fn new(scheme: &str, location: &str, options: &StoreOptions) -> Result<Self> {
        let words: Vec<&str> = location.trim_end_matches('/').split('/').collect();
        let is_valid = |word: &&str| {
            !matches!(*word, "" | "." | "..")
                && word
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        if !words.iter().all(is_valid) {
            return Err(failed(format!(
                "use {scheme}://BUCKET/PREFIX with only letters, digits, '-', '_', '.' and '/'"
            )));
        }
        let client = Connector::new(options)?;
        let retry = RetryConfig {
            max_retries: MAX_RETRIES,
            ..RetryConfig::default()
        };
        let objects: Box<dyn ObjectStore> = match scheme {
            "s3" => Box::new(
                s3(words[0], options)?
                    .with_http_connector(client)
                    .with_retry(retry)
                    .build()?,
            ),
            "gs" => {
                let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(words[0]);
                Box::new(builder.with_http_connector(client).with_retry(retry).build()?)
            }
            "az" => {
                let builder = MicrosoftAzureBuilder::from_env().with_container_name(words[0]);
                Box::new(builder.with_http_connector(client).with_retry(retry).build()?)
            }
            _ => {
                return Err(failed(
                    "the destination must be a directory, or start with s3://, gs:// or az://",
                ));
            }
        };
        Ok(Self {
            objects,
            prefix: words[1..].join("/").into(),
        })
    }

    fn path(&self, folder: &str, file: &str) -> Path {
        format!("{}/{folder}/{file}", self.prefix).into()
    }

    fn list(&self, folder: &str) -> Result<ListResult> {
        Ok(block_on(
            self.objects.list_with_delimiter(Some(&self.path(folder, ""))),
        )?)
    }
}

impl BackupStore for CloudStore {
    fn folders(&self) -> Result<Vec<String>> {
        let folders = self.list("")?.common_prefixes;
        Ok(folders
            .iter()
            .filter_map(Path::filename)
            .map(str::to_owned)
            .collect())
    }

    fn files(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        let files = self.list(folder)?.objects.into_iter();
        Ok(files
            .filter_map(|file| Some((file.location.filename()?.to_owned(), file.size)))
            .collect())
    }

    fn write(&self, folder: &str, file: &str, content: &mut dyn Read) -> Result<()> {
        let (path, part) = (self.path(folder, file), read_part(content, PART_BYTES)?);
        if (part.content_length() as u64) < PART_BYTES {
            block_on(self.objects.put(&path, part))?;
            return Ok(());
        }
        let mut upload = block_on(self.objects.put_multipart(&path))?;
        upload_parts(&mut *upload, part, content).inspect_err(|_| {
            let _best_effort = block_on(upload.abort());
        })
    }

    fn read(&self, folder: &str, file: &str, bytes: u64) -> Result<Box<dyn Read + '_>> {
        Ok(Box::new(Download {
            store: self,
            path: self.path(folder, file),
            left: 0..bytes,
            part: Cursor::default(),
        }))
    }

    fn delete(&self, folder: &str, file: &str) -> Result<()> {
        match block_on(self.objects.delete(&self.path(folder, file))) {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            outcome => Ok(outcome?),
        }
    }

    fn delete_folder(&self, folder: &str) -> Result<()> {
        let paths = stream::iter(self.list(folder)?.objects).map(|file| Ok(file.location));
        block_on(self.objects.delete_stream(paths.boxed()).try_collect::<Vec<_>>())?;
        Ok(())
    }
}

fn s3(bucket: &str, options: &StoreOptions) -> Result<AmazonS3Builder> {
    // The library panics if it cannot form a URL or a header.
    if options.s3_region.is_empty()
        || !options
            .s3_region
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    {
        return Err(failed("the S3 region must be a name such as us-east-1"));
    }
    let mut builder = match &options.s3_credentials {
        Some([key, secret]) => AmazonS3Builder::new()
            .with_access_key_id(key)
            .with_secret_access_key(secret),
        None => AmazonS3Builder::from_env(),
    };
    let credentials =
        [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::Token].map(|key| builder.get_config_value(&key));
    if !credentials
        .iter()
        .flatten()
        .all(|text| text.bytes().all(|byte| byte.is_ascii_graphic()))
    {
        return Err(failed(
            "the S3 credentials contain a space or a character that is not printable",
        ));
    }
    if let Some(endpoint) = &options.s3_endpoint {
        let is_plain = endpoint.starts_with("http://");
        // A password in the URL would appear in error messages.
        let is_valid = endpoint
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.:/[]".contains(c));
        if !is_valid
            || reqwest::Url::parse(endpoint).is_err()
            || !(is_plain || endpoint.starts_with("https://"))
        {
            return Err(failed(
                "the S3 endpoint must have the form http[s]://HOST[:PORT], with an ASCII host name",
            ));
        }
        builder = builder
            .with_allow_http(is_plain)
            .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    Ok(builder.with_bucket_name(bucket).with_region(&options.s3_region))
}

/// An HTTP client that follows no redirection, and uses a proxy only for HTTPS. Otherwise other hosts could see tokens.
#[derive(Debug)]
struct Connector(reqwest::Client);

impl Connector {
    fn new(options: &StoreOptions) -> Result<Self> {
        let roots = match &options.s3_ca_cert_file {
            Some(file) => trust::certificates(Some(file))?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut builder = reqwest::Client::builder()
            .tls_certs_only(
                roots
                    .iter()
                    .filter_map(|root| reqwest::Certificate::from_der(root).ok()),
            )
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        let mut proxies = ["HTTPS_PROXY", "https_proxy"].into_iter().flat_map(std::env::var);
        if let Some(url) = proxies.find(|url| !url.is_empty()) {
            let proxy = reqwest::Proxy::https(url).map_err(|_| failed("HTTPS_PROXY is not a valid URL"))?;
            builder = builder.proxy(proxy.no_proxy(reqwest::NoProxy::from_env()));
        }
        builder.build().map(Self).map_err(failed)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

/// Uploads `part` and the rest of `content`, then completes the upload.
fn upload_parts(
    upload: &mut dyn MultipartUpload,
    mut part: PutPayload,
    content: &mut dyn Read,
) -> Result<()> {
    for number in 1..=MAX_PARTS {
        block_on(upload.put_part(part))?;
        part = read_part(content, PART_BYTES * (1 + number / PARTS_PER_SIZE))?;
        if part.content_length() == 0 {
            block_on(upload.complete())?;
            return Ok(());
        }
    }
    Err(failed("the file is too large for the store"))
}

/// Reads `bytes` bytes, or fewer at the end of `content`.
fn read_part(content: &mut dyn Read, bytes: u64) -> io::Result<PutPayload> {
    let (mut content, mut pieces) = (content.take(bytes), Vec::new());
    loop {
        let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
        if (&mut content).take(PIECE_BYTES).read_to_end(&mut piece)? == 0 {
            return Ok(pieces.into_iter().collect());
        }
        pieces.push(Bytes::from(piece));
    }
}

/// Reads an object one range at a time.
struct Download<'a> {
    store: &'a CloudStore,
    path: Path,
    /// The offsets that have not been requested yet.
    left: Range<u64>,
    part: Cursor<Bytes>,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 && !self.left.is_empty() {
            self.part = Cursor::default();
            let end = self.left.end.min(self.left.start + PART_BYTES);
            let part = block_on(self.store.objects.get_range(&self.path, self.left.start..end));
            self.part = Cursor::new(part.map_err(|error| io::Error::other(BackupError::from(error)))?);

            self.left.start = end;
        }
        self.part.read(buffer)
    }
}

impl From<object_store::Error> for BackupError {
    fn from(error: object_store::Error) -> Self {
        let mut text = error.to_string();
        let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
        if let Some(cause) = cause
            .map(ToString::to_string)
            .filter(|cause| !text.contains(cause))
        {
            text = format!("{text}: {cause}");
        }
        failed(without_secrets(&text))
    }
}

/// Removes the queries of URLs, and all of a reply's body except a code such as `NoSuchBucket`.
fn without_secrets(text: &str) -> String {
    let head = text.split(['<', '{']).next().unwrap_or_default();
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_alphanumeric()).next());
    let words = head.split_whitespace().filter_map(|word| word.split('?').next());
    words.chain(code).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn errors_hide_queries_and_bodies() {
        let text = "GET https://host/a?sig=secret failed: <Error><Code>Denied</Code>\n<Key>secret</Key>";
        assert_eq!(super::without_secrets(text), "GET https://host/a failed: Denied");
    }
}
