//! `POST /api/commands`: runs a batch of commands on an ordinary client connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_acl::Account;
use holdfast_base_net::bind::Service;
use holdfast_base_net::client::{ClientError, ClientLimits, RespClient};
use holdfast_commands::spec::{Flags, LogRole};
use holdfast_engine::registry::Registry;
use holdfast_resp::{OwnedFrame, encode_command};
use hyper::StatusCode;
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::backend::{AdminBackend, HttpPeer};
use crate::http::{HttpError, HttpResult, JSON, read_json, respond};
use crate::reply_json::{self, MAX_JSON_BYTES};

/// Maximum number of concurrent batches. A batch counts while its request is read, while it runs, and while its
/// response is sent.
pub const MAX_RUNNING_BATCHES: usize = 16;
const MAX_RUNNING_BATCHES_PER_USER: usize = MAX_RUNNING_BATCHES / 2;
const MAX_COMMANDS: usize = 1000;
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// Maximum time that a batch waits in the queue before it starts.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
pub const RUN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a limited number of batches at a time.
pub struct BatchRunner {
    backend: Arc<dyn AdminBackend>,
    has_standalone_port: bool,
    permits: Arc<Semaphore>,
    permits_by_user: Mutex<HashMap<Box<[u8]>, Arc<Semaphore>>>,
}

#[derive(Deserialize)]
struct BatchRequest {
    #[serde(default)]
    db: u32,
    #[serde(flatten)]
    target: CommandTarget,
    commands: Vec<Vec<JsonArgument>>,
}

/// The place where the commands of a request run.
#[derive(Deserialize)]
pub struct CommandTarget {
    /// True to run the commands as on the standalone port.
    #[serde(default)]
    whole_cluster: bool,
    /// The id of the cluster node that is to run the commands, by default this one.
    node: Option<String>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "an argument must be a string or an object with the field 'hex'"
)]
pub enum JsonArgument {
    Text(String),
    Binary { hex: String },
}

/// A validated batch.
#[derive(Default)]
struct EncodedBatch {
    db: u32,
    /// The batch's commands, encoded as RESP. Unsupported commands are left out.
    input: Vec<u8>,
    /// One item per command: an error message if the command is unsupported, otherwise `None`.
    refusals: Vec<Option<String>>,
}

/// A response body. The batch counts toward [`MAX_RUNNING_BATCHES`] until the body has been sent. Slow clients
/// therefore cannot make responses pile up in memory.
struct BatchResponse {
    json: Vec<u8>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl AsRef<[u8]> for BatchResponse {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

impl BatchRunner {
    pub fn new(backend: Arc<dyn AdminBackend>, has_standalone_port: bool) -> Self {
        Self {
            backend,
            has_standalone_port,
            permits: Arc::new(Semaphore::new(MAX_RUNNING_BATCHES)),
            permits_by_user: Mutex::default(),
        }
    }

    /// Runs the batch in `body` as `account`, and responds with the replies.
    pub async fn serve(&self, body: Incoming, peer: HttpPeer, account: Arc<Account>) -> HttpResult {
        let Ok(Some(_permits)) = timeout(QUEUE_TIMEOUT, self.admit(account.name())).await else {
            return Err(HttpError::unavailable(
                "Too many console commands are running. Try again later.",
            ));
        };
        let request: BatchRequest = read_json(body, MAX_REQUEST_BYTES).await?;
        let batch = EncodedBatch::new(request.db, request.commands)?;
        let run = async {
            batch
                .run(self.connect(request.target, peer, account).await?)
                .await
        };
        let json = timeout(RUN_TIMEOUT, run).await.map_err(|_| {
            let message = format!(
                "No reply within {} seconds. The commands may have run.",
                RUN_TIMEOUT.as_secs()
            );
            HttpError::new(StatusCode::GATEWAY_TIMEOUT, message)
        })??;
        Ok(respond(JSON, Bytes::from_owner(BatchResponse { json, _permits })))
    }

    /// Opens a client connection to `target` as `account`. The caller must limit the time that it waits for replies.
    pub async fn connect(
        &self,
        target: CommandTarget,
        peer: HttpPeer,
        account: Arc<Account>,
    ) -> HttpResult<RespClient> {
        if target.whole_cluster && target.node.is_some() {
            return Err(HttpError::bad_request("Give either 'node' or 'whole_cluster'."));
        }
        let service = match (target.whole_cluster, self.has_standalone_port) {
            (false, _) => Service::Node,
            (true, true) => Service::Standalone,
            (true, false) => return Err(HttpError::bad_request("This server has no standalone port.")),
        };
        let other_node = target
            .node
            .filter(|node| self.backend.node_id().as_ref() != Some(node));
        let stream = match &other_node {
            Some(node) => self.backend.connect_to_node(node, peer, &account),
            None => Arc::clone(&self.backend).connect(peer, account, service),
        };
        let stream = stream
            .and_then(UnixStream::from_std)
            .map_err(|error| HttpError::unavailable(format!("Cannot open a client connection: {error}")))?;
        let limits = ClientLimits {
            timeout: Duration::MAX,
            max_reply_bytes: MAX_JSON_BYTES,
        };
        let mut client = RespClient::over_unix(stream, limits);
        if other_node.is_some() {
            client.status().await.map_err(|why| {
                HttpError::unavailable(format!("Cannot reach the node: {why}. No command has run."))
            })?;
        }
        Ok(client)
    }

    /// Waits until both the user's limit and the total limit allow another batch.
    async fn admit(&self, user: &[u8]) -> Option<[OwnedSemaphorePermit; 2]> {
        let own = {
            let mut by_user = self.permits_by_user.lock();
            by_user.retain(|_, permits| Arc::strong_count(permits) > 1);
            let unused = || Arc::new(Semaphore::new(MAX_RUNNING_BATCHES_PER_USER));
            Arc::clone(by_user.entry(user.into()).or_insert_with(unused))
        };
        Some([
            own.acquire_owned().await.ok()?,
            Arc::clone(&self.permits).acquire_owned().await.ok()?,
        ])
    }
}

impl EncodedBatch {
    fn new(db: u32, commands: Vec<Vec<JsonArgument>>) -> HttpResult<Self> {
        if commands.len() > MAX_COMMANDS {
            return Err(HttpError::bad_request(format!(
                "A request may contain at most {MAX_COMMANDS} commands."
            )));
        }
        let mut batch = Self {
            db,
            ..Self::default()
        };
        let mut has_transaction = false;
        for command in commands {
            let owned = to_frame(command)?;
            let frame = owned
                .frame()
                .ok_or_else(|| HttpError::bad_request("A command is empty."))?;
            let entry = Registry::get().resolve(&frame).ok();
            has_transaction |= entry.is_some_and(|entry| entry.spec.log_role == LogRole::Multi);
            let refusal = entry.filter(|entry| entry.is(Flags::NO_CONSOLE)).map(|entry| {
                format!(
                    "ERR '{}' is not available in the console. Use redis-cli.",
                    entry.spec.name
                )
            });
            match &refusal {
                // Reject the whole batch. If only this command were skipped, EXEC would run an incomplete transaction.
                Some(message) if has_transaction => return Err(HttpError::bad_request(message)),
                Some(_) => {}
                None => encode_command(&mut batch.input, &frame.iter().collect::<Vec<_>>()),
            }
            batch.refusals.push(refusal);
        }
        Ok(batch)
    }

    async fn run(&self, mut client: RespClient) -> HttpResult<Vec<u8>> {
        if self.db != 0 {
            // Wait for this reply, because the commands must not run on database 0 if SELECT fails.
            client.queue(&[b"SELECT", self.db.to_string().as_bytes()]);
            client.status().await.map_err(client_error)?;
        }
        client.queue_encoded(&self.input);
        self.read_replies(&mut client).await.map_err(client_error)
    }

    async fn read_replies(&self, client: &mut RespClient) -> Result<Vec<u8>, ClientError> {
        let mut json = br#"{"replies":["#.to_vec();
        for (index, refusal) in self.refusals.iter().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            match refusal {
                Some(message) => reply_json::write_object(&mut json, "error", message)?,
                None => reply_json::convert(client, &mut json).await?,
            }
        }
        json.extend_from_slice(b"]}");
        Ok(json)
    }
}

pub fn to_frame(command: Vec<JsonArgument>) -> HttpResult<OwnedFrame> {
    let mut frame = OwnedFrame::with_capacity(command.len(), 0);
    for argument in command {
        frame.push(&match argument {
            JsonArgument::Text(text) => text.into_bytes(),
            JsonArgument::Binary { hex } => hex::decode(hex)
                .map_err(|error| HttpError::bad_request(format!("Invalid hex argument: {error}")))?,
        });
    }
    Ok(frame)
}

fn client_error(error: ClientError) -> HttpError {
    let problem = match error {
        ClientError::Refused(message) => return HttpError::bad_request(message),
        ClientError::TooLarge => format!(
            "The replies are larger than {} MiB. Ask for less data, or use redis-cli.",
            MAX_JSON_BYTES >> 20
        ),
        ClientError::Resolve(_)
        | ClientError::Connect(_)
        | ClientError::Tls(_)
        | ClientError::Io(_)
        | ClientError::Closed
        | ClientError::Timeout
        | ClientError::Invalid(_) => format!("The client connection ended early ({error})."),
    };
    HttpError::new(
        StatusCode::BAD_GATEWAY,
        format!("{problem} The commands may have run."),
    )
}
