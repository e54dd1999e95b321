//! The console's Pub/Sub subscriptions. Each is an ordinary client connection, whose latest messages wait here until
//! the browser fetches them.
//!
//! Must not know: which channels a user may read. The server checks that, as for any client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_acl::{Account, User};
use holdfast_base_net::client::{ClientError, RespClient};
use holdfast_engine::Engine;
use holdfast_resp::parse_i64;
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::backend::HttpPeer;
use crate::commands::{BatchRunner, CommandTarget, JsonArgument, RUN_TIMEOUT, to_frame};
use crate::http::{HttpError, HttpResult, read_json, respond_json};
use crate::reply_json::MAX_JSON_BYTES;

/// The commands that start a subscription.
pub const SUBSCRIBE_COMMANDS: [&str; 3] = ["subscribe", "psubscribe", "ssubscribe"];
pub const MAX_SUBSCRIPTIONS: usize = 16;
const MAX_SUBSCRIPTIONS_PER_USER: usize = MAX_SUBSCRIPTIONS / 2;
const MAX_REQUEST_BYTES: usize = 16 << 10;
const MAX_WAITING_MESSAGES: usize = 200;
/// Length at which a channel's name or a message is truncated.
const MAX_KEPT_BYTES: usize = 1024;
/// A subscription ends after this time without a fetch. A browser may run the timers of a hidden tab only once a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The subscriptions of all users.
pub struct ConsoleSubscriptions {
    engine: Arc<Engine>,
    all: Mutex<Vec<ConsoleSubscription>>,
}

struct ConsoleSubscription {
    id: String,
    account: Arc<Account>,
    /// The rules that allowed the subscription. Another node does not learn of later changes (ADR 0083).
    rules: Arc<User>,
    inbox: Arc<Mutex<MessageInbox>>,
    /// Tells the subscription's task of each fetch. Dropping it ends the task.
    fetches: mpsc::Sender<()>,
}

/// What has happened since the last fetch.
#[derive(Default, Serialize)]
struct MessageInbox {
    messages: VecDeque<ReceivedMessage>,
    /// The number of older messages for which there was no room.
    skipped: u64,
    /// Why the subscription has ended.
    ended: Option<String>,
}

#[derive(Serialize)]
struct ReceivedMessage {
    time_ms: i64,
    channel: Excerpt,
    payload: Excerpt,
}

/// The start of a string, and its whole length.
#[derive(Serialize)]
struct Excerpt {
    hex: String,
    bytes: usize,
}

#[derive(Deserialize)]
struct SubscribeRequest {
    #[serde(flatten)]
    target: CommandTarget,
    command: Vec<JsonArgument>,
}

#[derive(Deserialize)]
struct FetchRequest {
    id: String,
    /// True to end the subscription.
    #[serde(default)]
    stop: bool,
}

impl ConsoleSubscriptions {
    pub fn new(engine: Arc<Engine>) -> Self {
        Self {
            engine,
            all: Mutex::default(),
        }
    }

    /// Serves `POST /api/subscribe`. Responds with an id once the server has confirmed the subscription.
    pub async fn start(
        &self,
        runner: &BatchRunner,
        body: Incoming,
        peer: HttpPeer,
        account: Arc<Account>,
    ) -> HttpResult {
        let SubscribeRequest { target, command } = read_json(body, MAX_REQUEST_BYTES).await?;
        let command = to_frame(command)?;
        let frame = command
            .frame()
            .ok_or_else(|| HttpError::bad_request("The command is empty."))?;
        let words: Vec<_> = frame.iter().collect();
        let is_named = |name: &str| words.len() == 2 && words[0].eq_ignore_ascii_case(name.as_bytes());
        if !SUBSCRIBE_COMMANDS.into_iter().any(is_named) {
            return Err(HttpError::bad_request(
                "Give SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE with one argument.",
            ));
        }
        let (id, inbox) = (hex::encode(rand::random::<[u8; 16]>()), Arc::default());
        let (fetches, mut fetched) = mpsc::channel(1);
        self.add(ConsoleSubscription {
            id: id.clone(),
            account: Arc::clone(&account),
            rules: account.user(),
            inbox: Arc::clone(&inbox),
            fetches,
        })?;
        let subscribe = async {
            let mut client = runner.connect(target, peer, account).await?;
            client.queue(&words);
            match read_strings(&mut client).await {
                Ok(_confirmation) => Ok(client),
                Err(error) => Err(HttpError::bad_request(error.to_string())),
            }
        };
        let client = timeout(RUN_TIMEOUT, subscribe).await;
        let client = client.map_err(|_| HttpError::unavailable("The server did not reply in time."))??;
        let engine = Arc::clone(&self.engine);
        tokio::spawn(async move {
            let unused = async { while timeout(IDLE_TIMEOUT, fetched.recv()).await == Ok(Some(())) {} };
            let reason = tokio::select! {
                reason = receive(client, &inbox, &engine) => reason,
                () = unused => "the browser stopped fetching the messages".to_owned(),
            };
            inbox.lock().ended = Some(reason);
        });
        Ok(respond_json(&json!({ "id": id })))
    }

    /// Serves `POST /api/messages`. Only the user that has subscribed gets the messages.
    pub async fn fetch(&self, body: Incoming, account: Arc<Account>) -> HttpResult {
        let FetchRequest { id, stop } = read_json(body, MAX_REQUEST_BYTES).await?;
        let ended = |reason: &str| MessageInbox {
            ended: Some(reason.to_owned()),
            ..MessageInbox::default()
        };
        let mut all = self.all.lock();
        let Some(index) = all
            .iter()
            .position(|one| one.id == id && Arc::ptr_eq(&one.account, &account))
        else {
            return Ok(respond_json(&json!(ended("the server no longer has it"))));
        };
        let subscription = &all[index];
        let _already_told = subscription.fetches.try_send(());
        let inbox = match Arc::ptr_eq(&subscription.rules, &account.user()) {
            true => std::mem::take(&mut *subscription.inbox.lock()),
            false => ended("the rules of your user have changed"),
        };
        if stop || inbox.ended.is_some() {
            all.remove(index);
        }
        Ok(respond_json(&json!(inbox)))
    }

    fn add(&self, new: ConsoleSubscription) -> HttpResult<()> {
        let mut all = self.all.lock();
        all.retain(|one| !one.fetches.is_closed());
        let own = all.iter().filter(|one| Arc::ptr_eq(&one.account, &new.account));
        if own.count() >= MAX_SUBSCRIPTIONS_PER_USER || all.len() >= MAX_SUBSCRIPTIONS {
            return Err(HttpError::unavailable(
                "The console has too many subscriptions. Stop one, or try again in two minutes.",
            ));
        }
        all.push(new);
        Ok(())
    }
}

/// Moves messages to `inbox` until the subscription ends. Returns the reason.
async fn receive(mut client: RespClient, inbox: &Mutex<MessageInbox>, engine: &Engine) -> String {
    let excerpt = |string: &[u8]| Excerpt {
        hex: hex::encode(&string[..string.len().min(MAX_KEPT_BYTES)]),
        bytes: string.len(),
    };
    loop {
        // The health probes share this thread.
        tokio::task::consume_budget().await;
        let strings = match read_strings(&mut client).await {
            Ok(strings) => strings,
            Err(ClientError::TooLarge) => {
                return format!("a message is larger than {} MiB", MAX_JSON_BYTES >> 20);
            }
            Err(error) => return error.to_string(),
        };
        // The only other push is `sunsubscribe`, which has two strings.
        let [_kind, .., channel, payload] = &strings[..] else {
            return "the channel has moved to another shard".to_owned();
        };
        let mut inbox = inbox.lock();
        if inbox.messages.len() == MAX_WAITING_MESSAGES {
            inbox.messages.pop_front();
            inbox.skipped += 1;
        }
        inbox.messages.push_back(ReceivedMessage {
            time_ms: engine.now_ms(),
            channel: excerpt(channel),
            payload: excerpt(payload),
        });
    }
}

/// Reads a flat array, and returns its strings.
async fn read_strings(client: &mut RespClient) -> Result<Vec<Vec<u8>>, ClientError> {
    let length = |line: &[u8], kind: &[u8]| usize::try_from(parse_i64(line.strip_prefix(kind)?)?).ok();
    let mut strings = Vec::new();
    for _ in 0..length(&client.status().await?, b"*").unwrap_or(0) {
        if let Some(bytes) = length(&client.line().await?, b"$") {
            strings.push(client.string(bytes).await?);
        }
    }
    Ok(strings)
}
