//! Measures how the CPU time of each write command depends on the size of its value, and prints a Markdown table.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_tests::bench::Spread;
use holdfast_tests::bench::cpu::cpu_ns;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;

const CASES: &str = include_str!("value_sizes.txt");
const SMALL: usize = 100;
const REPETITIONS: usize = 7;
/// A measurement that takes longer is not repeated, in µs.
const MAX_REPEATED_MICROS: f64 = 100_000.0;
/// A cost grows if it is this many times that of the small value, plus that of the command alone.
const GROWTH: f64 = 3.0;

/// The write commands that change no existing value, or that cannot be part of a transaction over shards.
const WITHOUT_CASE: &str = "bf.load bf.loadchunk bf.reserve cf.loadchunk cf.reserve cluster|flushslot cms.initbydim \
    cms.initbyprob flushall flushdb migrate restore restore-asking swapdb tdigest.create topk.reserve trimslots ts.create";

/// Runs each write command on a value of 100 elements and on a large one: alone, in a script that stays on one shard but
/// does not declare its key, and in a MULTI block over two shards. Shows the CPU time of all nodes, in µs.
#[derive(Args)]
pub struct Arguments {
    /// Number of elements of the large value.
    #[arg(long, default_value_t = 1_000_000)]
    elements: usize,
    /// Run only the commands that start with this text.
    #[arg(long, default_value = "")]
    only: String,
}

/// How a command is sent.
#[derive(Clone, Copy)]
enum Form {
    Alone,
    Script,
    OverShards,
}

const FORMS: [Form; 3] = [Form::Alone, Form::Script, Form::OverShards];

pub fn main(arguments: &Arguments) -> Result<()> {
    crate::prepare()?;
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "120000"))?;
    // The third node has the key `a`.
    let client = &mut cluster.connect_standalone(2)?;
    check_completeness(client)?;
    client.command("HIMPORT PREPARE fields f")?;
    println!(
        "| command | alone: {SMALL} | large | script: {SMALL} | large | over shards: {SMALL} | large | grows |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|---|");
    for section in CASES.split("\n= ").skip(1) {
        let (fill, commands) = section.split_once('\n').context("a section without commands")?;
        let is_chosen =
            |line: &&str| !line.is_empty() && !line.starts_with('#') && line.starts_with(&arguments.only);
        let commands = Vec::from_iter(commands.lines().filter(is_chosen));
        if commands.is_empty() {
            continue;
        }
        let sizes = [SMALL, arguments.elements];
        client.command("FLUSHALL SYNC")?;
        for size in sizes {
            fill_template(client, fill, size)?;
        }
        for command in commands {
            let mut costs = Vec::new();
            for form in FORMS {
                let [small, large] = sizes.map(|size| measure(&cluster, client, command, form, size));
                costs.push([small?, large?]);
            }
            print_row(command, &costs);
        }
    }
    Ok(())
}

/// `costs` has the costs on the small and the large value, for each of [`FORMS`].
fn print_row(command: &str, costs: &[[f64; 2]]) {
    let grows = |[small, large]: [f64; 2]| large > GROWTH * (small + costs[0][1]);
    let names = [(1, "script"), (2, "over shards")];
    let grown = Vec::from_iter(
        names
            .iter()
            .filter(|(at, _)| grows(costs[*at]))
            .map(|(_, name)| *name),
    );
    let cells = Vec::from_iter(costs.iter().flatten().map(|micros| format!("{micros:.0}")));
    println!("| `{command}` | {} | {} |", cells.join(" | "), grown.join(", "));
}

fn check_completeness(client: &mut Client) -> Result<()> {
    let has_case = |name: &str| CASES.contains(&format!("\n{} ", name.replace('|', " ").to_uppercase()));
    let is_about_catalog =
        |name: &str| name.starts_with("function|") || name.starts_with("ft.") && !name.starts_with("ft.sug");
    let writes = client.command("COMMAND LIST FILTERBY ACLCAT write")?;
    let missing: BTreeSet<_> = (writes.elements().into_iter().flatten())
        .filter_map(Reply::text)
        .filter(|name| !has_case(name) && !is_about_catalog(name))
        .filter(|name| !WITHOUT_CASE.split(' ').any(|listed| listed == *name))
        .collect();
    ensure!(
        missing.is_empty(),
        "add these commands to value_sizes.txt: {missing:?}"
    );
    Ok(())
}

fn words(line: &str, number: usize, size: usize) -> Vec<String> {
    let line = line
        .replace('%', &number.to_string())
        .replace('@', &size.to_string());
    line.split(' ').map(str::to_owned).collect()
}

/// Creates a value of `size` elements, from which each measurement copies its own.
fn fill_template(client: &mut Client, fill: &str, size: usize) -> Result<()> {
    for line in fill.split("; ") {
        let count = if line.contains('%') { size } else { 1 };
        for first in (1..=count).step_by(1000) {
            let numbers = first..=count.min(first + 999);
            client.pipeline(&Vec::from_iter(numbers.map(|number| words(line, number, size))))?;
        }
    }
    ensure!(
        client.command(&format!("RENAME a {{a}}{size}"))? == Reply::ok(),
        "{fill}"
    );
    Ok(())
}

/// Returns the median CPU time of the repetitions, in µs. A command that removes the value gets a new one each time.
fn measure(cluster: &Cluster, client: &mut Client, command: &str, form: Form, size: usize) -> Result<f64> {
    let cpu = || {
        (0..cluster.count())
            .map(|node| cpu_ns(cluster.server(node)?.pid()))
            .sum::<Result<u64>>()
    };
    let mut costs = Vec::new();
    client.command("DEL a")?;
    for number in 1..=REPETITIONS {
        client.command("DEL c")?;
        client.command(&format!("COPY {{a}}{size} a"))?;
        let line = |line| words(line, number, size);
        let request = match form {
            Form::Alone => vec![line(command).into_iter().map(on_one_shard).collect()],
            Form::Script => {
                let script = line("EVAL return(redis.pcall(unpack(ARGV))) 1 {a}other");
                vec![
                    script
                        .into_iter()
                        .chain(line(command).into_iter().map(on_one_shard))
                        .collect(),
                ]
            }
            Form::OverShards => vec![line("MULTI"), line("INCR b"), line(command), line("EXEC")],
        };
        let before = cpu()?;
        let replies = client.pipeline(&request)?;
        // The participant commits after the reply. This waits for that.
        client.command("EXISTS a")?;
        costs.push((cpu()? - before) as f64 / 1e3);
        client.command("DEL {a}c")?;
        let reply = format!("{:.200?}", replies[replies.len() - 1]);
        if number == 1 && (reply.starts_with('-') || reply.contains(" -ERR")) {
            eprintln!("{command}: {reply}");
        }
        if costs.iter().all(|micros| *micros > MAX_REPEATED_MICROS) {
            break;
        }
    }
    Ok(Spread::of(costs).median)
}

/// Moves the second key to the shard of the first.
fn on_one_shard(word: String) -> String {
    if word == "c" { "{a}c".to_owned() } else { word }
}
