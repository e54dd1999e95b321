//! The connections to one of the two servers being compared.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};

use super::driver::BATCH_COMMANDS;
use super::oracle::Oracle;
use super::pool::Args;
use super::situation::Situation;
use super::stream::CONNECTIONS;
use crate::ask::number;
use crate::client::Client;
use crate::reply::{Reply, encode_command};
use crate::server::Server;
use crate::wait::wait_for;
use crate::words::join_short;

const SCAN_PAGES: usize = 20_000;

pub(super) struct Side<'a> {
    pub(super) server: &'a Server,
    /// See [`Situation::start_partner`].
    pub(super) partner: Option<&'a Server>,
    pub(super) subscriber: Client,
    pub(super) clients: Vec<Client>,
    pub(super) control: Client,
    /// The own ports of the primaries, if there are several.
    pub(super) shards: Vec<Client>,
    /// See [`super::events::receive`].
    pub(super) early_events: Vec<super::events::Event>,
}

impl<'a> Side<'a> {
    pub(super) fn new(server: &'a Server, address: SocketAddr) -> Result<Side<'a>> {
        let mut clients = (0..CONNECTIONS)
            .map(|_| Client::connect(address))
            .collect::<Result<Vec<_>>>()?;
        let last = clients.last_mut().context("there is a connection")?;
        last.command("HELLO 3")?;
        Ok(Side {
            server,
            partner: None,
            clients,
            subscriber: Client::connect(address)?,
            control: Client::connect(address)?,
            shards: Vec::new(),
            early_events: Vec::new(),
        })
    }

    pub(super) fn send(&mut self, connection: usize, commands: &[Args]) -> Result<()> {
        let mut bytes = Vec::new();
        for args in commands {
            encode_command(args, &mut bytes);
        }
        self.clients[connection]
            .send_raw(&bytes)
            .with_context(|| self.log())
    }

    pub(super) fn receive(&mut self, connection: usize) -> Result<Reply> {
        self.clients[connection].receive().with_context(|| self.log())
    }

    /// Runs a command during a write pause. If the command waits, lifts the pause until its reply has arrived. Returns
    /// whether it waited, and the reply.
    pub(super) fn call_paused(&mut self, connection: usize, args: &Args) -> Result<(bool, Reply)> {
        self.clients[connection].send(args)?;
        let reply = wait_for("a reply or a paused client", || {
            // A command that waits for a key has a timeout. A paused one has none.
            let info = self.control.text(&["INFO", "clients"])?;
            if info.contains("\nblocked_clients:1")
                && info.contains("clients_in_timeout_table:0")
                && number(&mut self.control, "clients", "blocked_clients")? == 1
            {
                return Ok(Some(None));
            }
            Ok(self.clients[connection]
                .receive_within(Duration::from_millis(1))?
                .map(Some))
        })?;
        if let Some(reply) = reply {
            return Ok((false, reply));
        }
        Situation::Paused.switch(self, false)?;
        let reply = self.receive(connection)?;
        Situation::Paused.switch(self, true)?;
        Ok((true, reply))
    }

    /// Builds the error message for a missing reply to `args`. Servers buffer their replies, so any command in `batch`
    /// may be the one that hangs. The message includes CLIENT LIST, which shows whether one connection is blocked or
    /// the whole server hangs.
    pub(super) fn describe_failure(&mut self, args: &Args, batch: &[Args]) -> String {
        let clients = match self.control.command("CLIENT LIST") {
            Ok(reply) => reply.text().unwrap_or_default().to_owned(),
            Err(error) => error.to_string(),
        };
        let batch: Vec<_> = batch.iter().map(|args| join_short(args)).collect();
        format!(
            "no reply to {} in this batch:\n{}\nCLIENT LIST: {clients}",
            join_short(args),
            batch.join("\n")
        )
    }

    fn log(&self) -> String {
        format!(
            "{}'s log ends with:\n{}",
            self.server.binary().path().display(),
            self.server.log()
        )
    }
}

#[derive(PartialEq)]
pub(super) enum Scanned {
    Elements(BTreeSet<Vec<u8>>),
    Refused(Reply),
    Endless,
}

/// Repeats a SCAN-like command until the cursor returns to 0. For HSCAN and ZSCAN, each field or member is joined with
/// its value or score, so that the two are compared as one item.
pub(super) fn scan_all(client: &mut Client, against: Oracle, before: &Args, after: &Args) -> Result<Scanned> {
    let paired = matches!(before[0].to_ascii_uppercase().as_slice(), b"HSCAN" | b"ZSCAN")
        && !after
            .iter()
            .any(|word| word == b"NOVALUES" || word == b"NOSCORES");
    let mut cursor = b"0".to_vec();
    let mut found = BTreeSet::new();
    for _ in 0..SCAN_PAGES {
        let mut args = before.clone();
        args.push(cursor);
        args.extend(after.iter().cloned());
        let reply = client.call(&args)?;
        let Some(page) = reply.elements() else {
            return Ok(Scanned::Refused(reply));
        };
        let [next, elements] = page[..] else {
            return Ok(Scanned::Refused(reply.clone()));
        };
        let mut bytes: Vec<Vec<u8>> = elements
            .elements()
            .unwrap_or_default()
            .into_iter()
            .map(|element| {
                element
                    .bytes()
                    .map_or_else(|| format!("{element:?}").into_bytes(), <[u8]>::to_vec)
            })
            .collect();
        if against == Oracle::Redis7 && paired && before[0] == b"ZSCAN" {
            // Redis 7.0 formats scores differently.
            for score in bytes.iter_mut().skip(1).step_by(2) {
                *score = std::str::from_utf8(score)?
                    .parse::<f64>()?
                    .to_string()
                    .into_bytes();
            }
        }
        found.extend(
            bytes
                .chunks(if paired { 2 } else { 1 })
                .map(|group| group.join(&b" => "[..])),
        );
        cursor = next.bytes().context("a cursor is a string")?.to_vec();
        if cursor == b"0" {
            return Ok(Scanned::Elements(found));
        }
    }
    Ok(Scanned::Endless)
}

/// Runs a command on one server's control connection.
pub(super) fn ask(side: &mut Side<'_>, line: &[&str]) -> Result<Reply> {
    side.control.call(line).with_context(|| side.log())
}

/// Pipelines commands on one server's control connection.
pub(super) fn ask_all(side: &mut Side<'_>, commands: &[Args]) -> Result<Vec<Reply>> {
    let mut replies = Vec::with_capacity(commands.len());
    for chunk in commands.chunks(BATCH_COMMANDS) {
        replies.extend(side.control.pipeline(chunk).with_context(|| side.log())?);
    }
    Ok(replies)
}
