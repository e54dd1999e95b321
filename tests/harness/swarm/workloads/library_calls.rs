//! Commands without keys that client libraries send on their own. They also run on replicas, whose state must not show.

use anyhow::Result;

use super::{Workload, key};
use crate::swarm::findings::Check;
use crate::swarm::session::{Session, command};

/// Loads a script, and sends the PING with which a subscriber checks its connection.
pub(super) struct LibraryCalls;

impl Workload for LibraryCalls {
    fn clients(&self) -> usize {
        3
    }

    fn run(&self, client: usize, session: &mut Session<'_>) -> Result<()> {
        while session.pause(20) {
            if client == 0 {
                session.call(&key(0, "script"), &[command("SCRIPT LOAD return(1)")]);
            } else {
                subscribe_and_ping(session);
            }
        }
        Ok(())
    }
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
