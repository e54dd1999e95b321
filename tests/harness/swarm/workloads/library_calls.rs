//! Commands without keys that client libraries send on their own. They also run on replicas, whose state must not show.

use anyhow::Result;
use rand::RngExt;

use super::{Workload, key};
use crate::swarm::findings::Check;
use crate::swarm::session::{OTHER_DATABASE, Session, command};

/// Loads a script, changes a connection in a transaction, and sends the PING with which a subscriber checks its connection.
pub(super) struct LibraryCalls;

impl Workload for LibraryCalls {
    fn clients(&self) -> usize {
        3
    }

    fn run(&self, client: usize, session: &mut Session<'_>) -> Result<()> {
        while session.pause(20) {
            if client == 0 {
                session.call(&key(0, "script"), &[command("SCRIPT LOAD return(1)")]);
                change_connection_in_transaction(session);
            } else {
                subscribe_and_ping(session);
            }
        }
        Ok(())
    }
}

/// Checks that the settings from a transaction on one or two shards are still in effect afterwards.
fn change_connection_in_transaction(session: &mut Session<'_>) -> Option<()> {
    let name = format!("client-{}", session.rng.random::<u32>());
    let is_other = session.shared.has("several-databases") && session.rng.random();
    let database = if is_other { OTHER_DATABASE } else { 0 };
    let keys = [0, session.rng.random_range(0..3)].map(|group| key(group, "missing"));
    let lines = [
        "MULTI".to_owned(),
        format!("SELECT {database}"),
        format!("CLIENT SETNAME {name}"),
        format!("EXISTS {}", keys.join(" ")),
        "EXEC".to_owned(),
        "CLIENT INFO".to_owned(),
    ];
    let reply = session
        .call(&keys[0], &lines.map(|line| command(&line)))
        .reply()?;
    let line = reply.text().unwrap_or_default();
    if !line.contains(&format!(" name={name} ")) || !line.contains(&format!(" db={database} ")) {
        session.shared.suspect(
            Check::Replies,
            "the settings from a transaction are lost",
            line,
            &[],
        );
    }
    Some(())
}

/// Uses one subscription until it fails or the episode ends.
fn subscribe_and_ping(session: &mut Session<'_>) -> Option<()> {
    let mut subscriber = session.open("")?;
    // With RESP3, the reply to SUBSCRIBE would be a push message.
    let mut commands = ["CLIENT TRACKING OFF", "HELLO 2", "SUBSCRIBE silent", "PING"]
        .map(command)
        .to_vec();
    while session.pause(20) {
        let replies = subscriber.exchange(&commands)?;
        let reply = format!("{:?}", subscriber.judge(&commands, replies).reply()?);
        if !reply.starts_with(r#"*2 "pong""#) {
            session
                .shared
                .suspect(Check::Replies, "a subscriber gets no pong", reply, &[]);
        }
        commands = vec![command("PING")];
    }
    Some(())
}
