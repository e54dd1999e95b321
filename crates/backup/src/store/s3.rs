//! A store in an S3-compatible bucket. Files are transferred in parts, so each request is small and can be retried.
//!
//! Signed URLs and the bodies of error replies can contain credentials. They must not appear in error messages.

use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Bucket, Credentials, Method, S3Action, UrlStyle};
use ureq::Agent;
use ureq::http::Response;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use super::BackupStore;
use crate::error::{BackupError, Result, failed, transient};
use crate::trust;

/// Number of bytes requested per download request. It is also the initial part size of a multipart upload.
const PART_BYTES: u64 = 8 << 20;
/// S3's limit on the parts of one upload.
const MAX_PARTS: u16 = 10_000;
/// Each time this many parts have been uploaded, the part size grows by [`PART_BYTES`]. This lets an 800 GiB file fit
/// into [`MAX_PARTS`] parts.
const PARTS_PER_SIZE: u16 = 500;
const MAX_LIST_PAGES: usize = 1000;
const RETRY_PAUSES_MS: [u64; 3] = [100, 500, 2000];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

/// How to reach an S3-compatible store.
#[derive(Debug, clap::Args)]
pub struct S3Options {
    /// The URL of an S3-compatible store. Defaults to Amazon S3.
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// The region of the bucket.
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    pub s3_region: String,
    /// The CA certificates for the store. Defaults to the system's certificates.
    #[arg(long, value_name = "FILE")]
    pub s3_ca_cert_file: Option<PathBuf>,
}

pub struct S3Store {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
    /// The path prefix of all objects in this store. It ends with a slash unless it is empty.
    prefix: String,
}

impl S3Store {
    /// Prepares access to `location`, which is `BUCKET/PREFIX`. Credentials default to those in the environment.
    pub fn new(location: &str, options: &S3Options, credentials: Option<Credentials>) -> Result<Self> {
        let segments: Vec<&str> = location.trim_end_matches('/').split('/').collect();
        let is_valid = |segment: &&str| {
            !matches!(*segment, "" | "." | "..")
                && segment
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        if !segments.iter().all(is_valid) {
            return Err(failed(
                "use s3://BUCKET/PREFIX with only letters, digits, '-', '_', '.' and '/'",
            ));
        }
        let bucket = bucket(segments[0], options).ok_or_else(|| {
            failed("the S3 endpoint must have the form http[s]://HOST[:PORT], with an ASCII host name")
        })?;
        let credentials = credentials
            .or_else(Credentials::from_env)
            .ok_or_else(|| failed("no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"))?;
        Ok(Self {
            agent: agent(&bucket, options)?,
            bucket,
            credentials,
            prefix: segments[1..].iter().flat_map(|segment| [*segment, "/"]).collect(),
        })
    }

    fn key(&self, folder: &str, file: &str) -> String {
        format!("{}{folder}/{file}", self.prefix)
    }

    /// Sends a request, and retries it after network errors and server errors.
    fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        body: &[u8],
        range: Option<&str>,
    ) -> Result<Response<Vec<u8>>> {
        let mut pauses = RETRY_PAUSES_MS.into_iter();
        loop {
            let url = action.sign(SIGNATURE_LIFETIME);
            match (
                self.send_once(A::METHOD, url.as_str(), body, range),
                pauses.next(),
            ) {
                (Ok(response), _) => return Ok(response),
                (Err(BackupError::Transient(_)), Some(ms)) => std::thread::sleep(Duration::from_millis(ms)),
                (Err(error), _) => {
                    return Err(failed(format!(
                        "S3 request to {} failed: {error}",
                        self.bucket.base_url()
                    )));
                }
            }
        }
    }

    fn send_once(
        &self,
        method: Method,
        url: &str,
        body: &[u8],
        range: Option<&str>,
    ) -> Result<Response<Vec<u8>>> {
        let response = match (method, range) {
            (Method::Get, Some(range)) => self.agent.get(url).header("range", range).call(),
            (Method::Get, None) => self.agent.get(url).call(),
            (Method::Head, _) => self.agent.head(url).call(),
            (Method::Delete, _) => self.agent.delete(url).call(),
            (Method::Put, _) => self.agent.put(url).send(body),
            (Method::Post, _) => self.agent.post(url).send(body),
        };
        let (head, mut body) = response.map_err(network_error)?.into_parts();
        let body = body
            .with_config()
            .limit(2 * PART_BYTES)
            .read_to_vec()
            .map_err(network_error)?;
        let describe = || format!("{} {}", head.status, error_code(&body).unwrap_or_default());
        match head.status.as_u16() {
            // S3 can answer CompleteMultipartUpload with status 200 and still report an error in the body.
            200 if matches!(method, Method::Post) && error_code(&body).is_some() => {
                Err(transient(describe()))
            }
            200..300 => Ok(Response::from_parts(head, body)),
            408 | 429 | 500.. => Err(transient(describe())),
            _ => Err(failed(describe())),
        }
    }

    /// Lists the files and folders directly below `prefix`, and passes each page to `each`.
    fn list(&self, prefix: &str, mut each: impl FnMut(ListObjectsV2Response)) -> Result<()> {
        let mut token: Option<String> = None;
        for _ in 0..MAX_LIST_PAGES {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.query_mut().remove("encoding-type");
            action.with_prefix(prefix);
            action.with_delimiter("/");
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let mut page =
                ListObjectsV2::parse_response(text(&self.send(&action, &[], None)?)?).map_err(not_s3)?;
            token = page
                .next_continuation_token
                .take()
                .filter(|token| !token.is_empty());
            each(page);
            if token.is_none() {
                return Ok(());
            }
        }
        Err(failed(
            "the destination has too many objects; use a separate prefix for backups",
        ))
    }

    /// Uploads `part` and the rest of `content`, then completes the upload.
    fn upload_parts(&self, key: &str, upload: &str, mut part: Vec<u8>, content: &mut dyn Read) -> Result<()> {
        let credentials = Some(&self.credentials);
        let mut etags = Vec::new();
        for number in 1..=MAX_PARTS {
            let response = self.send(
                &self.bucket.upload_part(credentials, key, number, upload),
                &part,
                None,
            )?;
            let etag = response.headers().get("etag").and_then(|etag| etag.to_str().ok());
            etags.push(etag.ok_or_else(|| not_s3(()))?.to_owned());
            read_part(
                content,
                PART_BYTES * u64::from(1 + number / PARTS_PER_SIZE),
                &mut part,
            )?;
            if part.is_empty() {
                let etags = etags.iter().map(String::as_str);
                let action = self
                    .bucket
                    .complete_multipart_upload(credentials, key, upload, etags);
                return self
                    .send(&action, action.clone().body().as_bytes(), None)
                    .map(drop);
            }
        }
        Err(failed("the file is too large for S3"))
    }
}

impl BackupStore for S3Store {
    fn folders(&self) -> Result<Vec<String>> {
        let mut found = Vec::new();
        self.list(&self.prefix, |page| {
            let names = page
                .common_prefixes
                .iter()
                .filter_map(|folder| folder.prefix.strip_prefix(&self.prefix));
            found.extend(names.map(|name| name.trim_end_matches('/').to_owned()));
        })?;
        Ok(found)
    }

    fn files(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        let (prefix, mut found) = (self.key(folder, ""), Vec::new());
        self.list(&prefix, |page| {
            for object in page.contents {
                found.extend(
                    object
                        .key
                        .strip_prefix(&prefix)
                        .map(|name| (name.to_owned(), object.size.unwrap_or(0))),
                );
            }
        })?;
        Ok(found)
    }

    fn write(&self, folder: &str, file: &str, content: &mut dyn Read) -> Result<()> {
        let (key, credentials) = (self.key(folder, file), Some(&self.credentials));
        let mut part = Vec::new();
        read_part(content, PART_BYTES, &mut part)?;
        if (part.len() as u64) < PART_BYTES {
            return self
                .send(&self.bucket.put_object(credentials, &key), &part, None)
                .map(drop);
        }
        let response = self.send(&self.bucket.create_multipart_upload(credentials, &key), &[], None)?;
        let upload = CreateMultipartUpload::parse_response(text(&response)?).map_err(not_s3)?;
        self.upload_parts(&key, upload.upload_id(), part, content)
            .inspect_err(|_| {
                let abort = self
                    .bucket
                    .abort_multipart_upload(credentials, &key, upload.upload_id());
                let _best_effort =
                    self.send_once(Method::Delete, abort.sign(SIGNATURE_LIFETIME).as_str(), &[], None);
            })
    }

    fn read(&self, folder: &str, file: &str, bytes: u64) -> Result<Box<dyn Read + '_>> {
        Ok(Box::new(S3Download {
            store: self,
            key: self.key(folder, file),
            left: 0..bytes,
            part: Cursor::default(),
        }))
    }

    fn delete(&self, folder: &str, file: &str) -> Result<()> {
        let key = self.key(folder, file);
        self.send(
            &self.bucket.delete_object(Some(&self.credentials), &key),
            &[],
            None,
        )
        .map(drop)
    }
}

/// Reads an object one range at a time.
struct S3Download<'a> {
    store: &'a S3Store,
    key: String,
    /// The offsets that have not been requested yet.
    left: Range<u64>,
    part: Cursor<Vec<u8>>,
}

impl Read for S3Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 && !self.left.is_empty() {
            self.part = Cursor::default();
            let end = self.left.end.min(self.left.start + PART_BYTES);
            let range = format!("bytes={}-{}", self.left.start, end - 1);
            let action = self
                .store
                .bucket
                .get_object(Some(&self.store.credentials), &self.key);
            let response = self
                .store
                .send(&action, &[], Some(&range))
                .map_err(io::Error::other)?;
            self.part = Cursor::new(response.into_body());
            self.left.start = end;
        }
        self.part.read(buffer)
    }
}

fn bucket(name: &str, options: &S3Options) -> Option<Bucket> {
    let amazon = format!("https://s3.{}.amazonaws.com", options.s3_region);
    let (endpoint, style) = match &options.s3_endpoint {
        Some(endpoint) => (endpoint, UrlStyle::Path),
        // Put a bucket name with dots in the URL's path. As part of the host name, it would not match Amazon's wildcard
        // certificate.
        None if name.contains('.') => (&amazon, UrlStyle::Path),
        None => (&amazon, UrlStyle::VirtualHost),
    };
    // A password in the URL would appear in error messages.
    let url = endpoint.parse().ok().filter(|_| !endpoint.contains('@'))?;
    Bucket::new(url, style, name.to_owned(), options.s3_region.clone()).ok()
}

fn agent(bucket: &Bucket, options: &S3Options) -> Result<Agent> {
    let roots = match bucket.base_url().scheme() {
        "https" => trust::certificates(options.s3_ca_cert_file.as_deref())?,
        _ => Vec::new(),
    };
    let roots: Vec<_> = roots
        .iter()
        .map(|root| Certificate::from_der(root).to_owned())
        .collect();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(holdfast_base_net::tls::crypto_provider())
        .root_certs(RootCerts::new_with_certs(&roots));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_global(Some(REQUEST_TIMEOUT));
    Ok(config.build().into())
}

fn read_part(content: &mut dyn Read, bytes: u64, part: &mut Vec<u8>) -> io::Result<()> {
    part.clear();
    part.reserve_exact(bytes as usize);
    content.take(bytes).read_to_end(part).map(drop)
}

/// Extracts a code such as `NoSuchBucket` from an error reply.
fn error_code(body: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once("<Code>")?;
    rest.split(|c: char| !c.is_ascii_alphanumeric())
        .next()
        .filter(|code| code.len() <= 64)
}

fn network_error(error: ureq::Error) -> BackupError {
    match error {
        ureq::Error::BadUri(_) => failed("the URL is invalid"),
        error => transient(error),
    }
}

fn text(response: &Response<Vec<u8>>) -> Result<&str> {
    std::str::from_utf8(response.body()).map_err(not_s3)
}

fn not_s3<E>(_: E) -> BackupError {
    failed("the store's reply is not valid S3; check the endpoint")
}
