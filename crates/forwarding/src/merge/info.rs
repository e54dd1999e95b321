//! Combines the INFO of all primaries, so that exporters and dashboards see the whole data set.
//!
//! Sizes and counters are added, and a status is the worst. All else is that of the first primary, which also knows all clients.
//!
//! Must not know: what else the fields mean.

use holdfast_base_algorithms::numeric::bytes_human;

/// The fields among sizes and counters that must not be added. Most count clients, which every primary may see.
const NOT_ADDED: [&str; 8] = [
    "total_system_memory",
    "pubsub_channels",
    "pubsub_patterns",
    "pubsubshard_channels",
    "tracking_total_prefixes",
    "latest_fork_usec",
    "number_of_functions",
    "number_of_libraries",
];

/// The ends of the names of fields that are no amounts.
const RELATIVE_SUFFIXES: [&str; 4] = ["_perc", "_ratio", "_percentage", "_time"];

#[derive(Clone, Copy)]
enum Rule {
    First,
    Sum,
    Min,
    Max,
    Worst,
    /// The value is a list such as `keys=1,expires=0`, whose numbers are added.
    Group,
}

struct Section<'t> {
    title: &'t str,
    fields: Vec<(&'t str, String)>,
}

/// Combines `texts`. `shards` primaries have been asked.
pub(super) fn merge(texts: &[String], shards: usize) -> String {
    let mut all = texts.iter().map(|text| parse(text));
    let mut sections = all.next().unwrap_or_default();
    for other in all.flatten() {
        if let Some(section) = sections.iter_mut().find(|section| section.title == other.title) {
            section.add(other);
        }
    }
    let mut out = String::new();
    for mut section in sections {
        match section.title {
            "Server" => section.fields.extend([
                ("holdfast_shards", shards.to_string()),
                ("holdfast_shards_unreachable", (shards - texts.len()).to_string()),
            ]),
            "Keyspace" => section.fields.sort_by_key(|(name, _)| (name.len(), *name)),
            _ => {}
        }
        if !out.is_empty() {
            out += "\r\n";
        }
        out.extend(["# ", section.title, "\r\n"]);
        for (name, value) in &section.fields {
            let bytes = name
                .strip_suffix("_human")
                .and_then(|name| section.get(name)?.parse().ok());
            out.extend([
                *name,
                ":",
                bytes.map(bytes_human).as_ref().unwrap_or(value),
                "\r\n",
            ]);
        }
    }
    out
}

fn parse(text: &str) -> Vec<Section<'_>> {
    let mut sections = Vec::new();
    for line in text.lines() {
        if let Some(title) = line.strip_prefix("# ") {
            sections.push(Section {
                title,
                fields: Vec::new(),
            });
        } else if let (Some(section), Some((name, value))) = (sections.last_mut(), line.split_once(':')) {
            section.fields.push((name, value.to_owned()));
        }
    }
    sections
}

impl Section<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.fields
            .iter()
            .find(|(own, _)| *own == name)
            .map(|(_, value)| value.as_str())
    }

    fn add(&mut self, other: Self) {
        for (name, value) in other.fields {
            let rule = rule(self.title, name);
            match (self.fields.iter_mut().find(|(own, _)| *own == name), rule) {
                (Some((_, own)), _) => *own = combine(rule, own, &value),
                (None, Rule::Group) => self.fields.push((name, value)),
                (None, Rule::First | Rule::Sum | Rule::Min | Rule::Max | Rule::Worst) => {}
            }
        }
    }
}

fn rule(section: &str, name: &str) -> Rule {
    let is_amount = || !NOT_ADDED.contains(&name) && !RELATIVE_SUFFIXES.iter().any(|end| name.ends_with(end));
    match (section, name) {
        ("Keyspace" | "Commandstats" | "Errorstats", _) => Rule::Group,
        ("Persistence" | "Tier", _) if name.ends_with("_status") => Rule::Worst,
        ("Persistence", _) if name.ends_with("_in_progress") || name.ends_with("_scheduled") => Rule::Max,
        (_, "active_defrag_running") => Rule::Max,
        (_, "rdb_last_save_time" | "rdb_saves" | "aof_rewrites" | "tier_can_make_room") => Rule::Min,
        (
            _,
            "rdb_changes_since_last_save"
            | "aof_current_size"
            | "aof_base_size"
            | "blocked_clients"
            | "total_blocking_keys",
        ) => Rule::Sum,
        ("Memory" | "Tier" | "Stats" | "CPU", _) if is_amount() => Rule::Sum,
        _ => Rule::First,
    }
}

fn combine(rule: Rule, one: &str, other: &str) -> String {
    let numbers = one.parse::<f64>().ok().zip(other.parse::<f64>().ok());
    let prefers_other = match rule {
        Rule::Sum => return sum(one, other),
        Rule::Group => return add_groups(one, other),
        Rule::First => false,
        Rule::Worst => one == "none" || (one == "ok" && other != "none"),
        Rule::Min => numbers.is_some_and(|(one, other)| other < one),
        Rule::Max => numbers.is_some_and(|(one, other)| other > one),
    };
    if prefers_other { other } else { one }.to_owned()
}

/// Adds two numbers. Returns `one` if they are none.
fn sum(one: &str, other: &str) -> String {
    if let (Ok(one), Ok(other)) = (one.parse::<i128>(), other.parse::<i128>()) {
        return one.saturating_add(other).to_string();
    }
    let decimals = one.split_once('.').map_or(0, |(_, decimals)| decimals.len());
    match (one.parse::<f64>(), other.parse::<f64>()) {
        (Ok(one), Ok(other)) => format!("{:.decimals$}", one + other),
        _ => one.to_owned(),
    }
}

fn add_groups(one: &str, other: &str) -> String {
    fn pairs(group: &str) -> impl Iterator<Item = (&str, &str)> {
        group.split(',').filter_map(|pair| pair.split_once('='))
    }
    fn get<'t>(group: &'t str, name: &str) -> Option<&'t str> {
        pairs(group).find(|(own, _)| *own == name).map(|(_, value)| value)
    }
    let mean = |name, weight| {
        let number = |group, name| {
            get(group, name)
                .and_then(|value| value.parse().ok())
                .unwrap_or(0.0)
        };
        let weighted = |group| -> f64 { number(group, name) * number(group, weight) };
        (weighted(one) + weighted(other)) / f64::max(number(one, weight) + number(other, weight), 1.0)
    };
    let only_in_other = pairs(other).filter(|(name, _)| get(one, name).is_none());
    let add = |(name, _)| match name {
        "avg_ttl" => format!("{name}={:.0}", mean(name, "expires")),
        "usec_per_call" => format!("{name}={:.2}", mean(name, "calls")),
        _ => format!(
            "{name}={}",
            sum(get(one, name).unwrap_or("0"), get(other, name).unwrap_or("0"))
        ),
    };
    Vec::from_iter(pairs(one).chain(only_in_other).map(add)).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_added_and_the_worst_status_wins() {
        let text = |lines: &str| lines.replace(' ', "\r\n").replace('#', "# ") + "\r\n";
        let one = "#Server run_id:a  #Memory used_memory:1024 used_memory_human:1.00K mem_fragmentation_ratio:1.50  \
#Persistence rdb_last_save_time:7 aof_last_write_status:ok backup_last_status:ok  #CPU used_cpu_sys:0.500  #Keyspace db10:keys=3,expires=1,avg_ttl=100";
        let other = "#Server run_id:b  #Memory used_memory:2048 used_memory_human:2.00K mem_fragmentation_ratio:1.10  \
#Persistence rdb_last_save_time:5 aof_last_write_status:err backup_last_status:none  #CPU used_cpu_sys:1.250  #Keyspace db2:keys=1 db10:keys=4,expires=3,avg_ttl=200,subexpiry=1";
        let both = "#Server run_id:a holdfast_shards:3 holdfast_shards_unreachable:1  #Memory used_memory:3072 used_memory_human:3.00K \
mem_fragmentation_ratio:1.50  #Persistence rdb_last_save_time:5 aof_last_write_status:err backup_last_status:ok  #CPU used_cpu_sys:1.750  \
#Keyspace db2:keys=1 db10:keys=7,expires=4,avg_ttl=175,subexpiry=1";
        assert_eq!(merge(&[text(one), text(other)], 3), text(both));
    }
}
