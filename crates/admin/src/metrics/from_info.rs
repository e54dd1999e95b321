//! Converts INFO fields to metrics. When a numeric field is added to INFO, it automatically becomes a metric too.

use super::names;
use super::page::MetricsPage;
use crate::row::{InfoKind, InfoLine, InfoRow, InfoValue};

/// The fields that are labels of `redis_instance_info`.
const INSTANCE_FIELDS: [&str; 9] = [
    "maxmemory_policy",
    "os",
    "process_id",
    "redis_build_id",
    "redis_mode",
    "redis_version",
    "role",
    "run_id",
    "tcp_port",
];
/// INFO fields that a replica reports about its link. Their metrics have the primary's address as labels.
const LINK_FIELDS: [&str; 4] = [
    "master_last_io_seconds_ago",
    "master_link_status",
    "master_sync_in_progress",
    "slave_repl_offset",
];

/// Adds the metrics for `lines`.
pub fn add(page: &mut MetricsPage, lines: &[InfoLine]) {
    let mut fields = Vec::new();
    for line in lines {
        match line {
            InfoLine::Single(row) => fields.push(row),
            InfoLine::Group { prefix, label, rows } => {
                let label =
                    str::from_utf8(label).map_or_else(|_| label.escape_ascii().to_string(), Into::into);
                add_group(page, prefix, &label, rows);
            }
        }
    }
    let field = |name: &str| text_of(fields.iter().copied(), name);
    let primary = ["master_host", "master_port"].map(|name| (name, field(name)));
    for row in &fields {
        let labels: &[_] = if LINK_FIELDS.contains(&&*row.name) {
            &primary
        } else {
            &[]
        };
        if let Some(name) = names::of_field(row) {
            add_row(page, &name, labels, row);
        }
    }
    page.family("redis_instance_info", "gauge", "Identity and role of the server.")
        .add(&INSTANCE_FIELDS.map(|name| (name, field(name))), 1.0);
    page.family("holdfast_build_info", "gauge", "Holdfast version.")
        .add(&[("version", field("holdfast_version"))], 1.0);
    if field("role") == "slave" {
        let [host, port] = primary;
        page.family("redis_slave_info", "gauge", "Primary of this replica.")
            .add(&[host, port, ("read_only", field("slave_read_only"))], 1.0);
    }
    if field("cluster_enabled") == "1" {
        page.gauge(
            "holdfast_raft_is_leader",
            "Whether this node is the Raft leader.",
            (field("cluster_raft_role") == "leader").into(),
        );
        page.gauge(
            "holdfast_raft_has_leader",
            "Whether this node knows a Raft leader.",
            (!field("cluster_raft_leader").is_empty()).into(),
        );
    }
}

fn add_group(page: &mut MetricsPage, prefix: &str, label: &str, rows: &[InfoRow]) {
    let labels = match prefix {
        "db" => vec![("db", format!("db{label}"))],
        "cmdstat_" => vec![("cmd", label.to_owned())],
        "errorstat_" => vec![("err", label.to_owned())],
        "slave" => vec![
            ("slave_ip", text_of(rows, "ip")),
            ("slave_port", text_of(rows, "port")),
            ("slave_state", text_of(rows, "state")),
        ],
        _ => return,
    };
    for row in rows {
        if let Some(name) = names::of_group_field(prefix, &row.name) {
            add_row(page, name, &labels, row);
        }
    }
}

fn add_row(page: &mut MetricsPage, name: &str, labels: &[(&str, String)], row: &InfoRow) {
    let Some(value) = number_of(row) else { return };
    let divisor = names::units_per_second(row).filter(|_| name.contains("_seconds"));
    let family = match row.kind {
        InfoKind::Counter => page.family(name, "counter", row.help),
        InfoKind::Gauge => page.family(name, "gauge", row.help),
        InfoKind::Text => page.family(name, "gauge", &format!("{} 1 means ok or up.", row.help)),
    };
    family.add(labels, value / divisor.unwrap_or(1.0));
}

/// Converts an INFO value to a number. A status such as `ok` becomes 1, and one such as `down` becomes 0. Returns
/// `None` for any other text.
fn number_of(row: &InfoRow) -> Option<f64> {
    let is_status = row.name.ends_with("_status") || row.name.ends_with("_state");
    match &row.value {
        InfoValue::Integer(value) => Some(*value as f64),
        InfoValue::Decimal(value, _) | InfoValue::Percentage(value) => Some(*value),
        InfoValue::Text(text) => match text.as_str() {
            "ok" | "up" if is_status => Some(1.0),
            "err" | "down" | "fail" if is_status => Some(0.0),
            _ => None,
        },
    }
}

/// Returns a field as INFO prints it, or an empty string if it is missing.
fn text_of<'r>(rows: impl IntoIterator<Item = &'r InfoRow>, name: &str) -> String {
    rows.into_iter()
        .find(|row| row.name == name)
        .map(|row| row.value.to_string())
        .unwrap_or_default()
}
