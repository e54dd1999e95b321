//! Lets a tool say first whether the cluster of its server is serving clients.

use holdfast_cluster_state::SLOTS;

use super::report;
use crate::error::Result;
use crate::link::{ServerLink, bytes};
use crate::restore::connect::RestoreConnection;

/// Connects to the server that the command line names, and reports an outage on standard error. A user without the
/// rights for INFO and CLUSTER INFO only gets a warning.
///
/// # Errors
/// See [`RestoreConnection::open`].
pub fn connect(server: &RestoreConnection) -> Result<ServerLink> {
    let mut link = server.open(&server.host, server.port)?;
    match describe(&mut link) {
        Ok(None) => {}
        Ok(Some(outage)) => report(&outage),
        Err(error) => report(&format!(
            "Warning: cannot tell whether clients are being served: {error}"
        )),
    }
    Ok(link)
}

fn describe(link: &mut ServerLink) -> Result<Option<String>> {
    let info = read_text(link, &[b"INFO", b"server", b"cluster"])?;
    if number(&info, "cluster_enabled") == 0 {
        // Only a standalone port has these fields.
        let (down, all) = (
            number(&info, "holdfast_shards_unreachable"),
            number(&info, "holdfast_shards"),
        );
        return Ok((down > 0)
            .then(|| format!("DOWN: Clients are not being served on at least {down} of {all} shards.")));
    }
    let info = read_text(link, &[b"CLUSTER", b"INFO"])?;
    if field(&info, "cluster_state") != Some("ok") {
        let reason = field(&info, "cluster_fail_reason").unwrap_or("see CLUSTER INFO");
        return Ok(Some(format!("DOWN: Clients are not being served: {reason}")));
    }
    let unassigned = u64::from(SLOTS).saturating_sub(number(&info, "cluster_slots_assigned"));
    let down = unassigned.saturating_add(number(&info, "cluster_slots_fail"));
    Ok((down > 0).then(|| format!("PARTLY DOWN: Clients are not being served on {down} of {SLOTS} slots.")))
}

fn read_text(link: &mut ServerLink, command: &[&[u8]]) -> Result<String> {
    Ok(String::from_utf8_lossy(bytes(&link.call(command)?)).into_owned())
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns 0 if the field is missing.
fn number(info: &str, name: &str) -> u64 {
    field(info, name)
        .and_then(|value| value.parse().ok())
        .unwrap_or(0)
}
