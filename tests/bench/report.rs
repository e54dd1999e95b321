//! Measures the sections of docs/reference/benchmarks.md that compare Holdfast with Redis 7.0.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use holdfast_tests::bench::report::{Report, replace_part};
use holdfast_tests::bench::{
    Cores, Effort, aof, cpu, encryption, is_selected, memory, migration, persistence, replication, rows,
    start, workers,
};
use holdfast_tests::server::Role;

use crate::{PAGE, Scope, prepare};

/// Benchmarks Holdfast against Redis 7.0: CPU per command, memory per item, one worker versus two,
/// saving and loading, encryption at rest, the append-only file, replication and slot migration.
#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    scope: Scope,
    /// Measure only this part and replace its section in docs/reference/benchmarks.md.
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Where to write the tables. By default, a full run updates docs/reference/benchmarks.md.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Cpu,
    Memory,
    Workers,
    Persistence,
    Encryption,
    Aof,
    Replication,
    Migration,
}

impl Part {
    /// Returns the part's heading in the document.
    fn title(self) -> &'static str {
        match self {
            Part::Cpu => "Server CPU per command",
            Part::Memory => "Memory",
            Part::Workers => "One worker and two",
            Part::Persistence => "Persistence",
            Part::Encryption => "Encryption at rest",
            Part::Aof => "Append-only file",
            Part::Replication => "Replication",
            Part::Migration => "Slot migration",
        }
    }
}

pub fn main(arguments: &Arguments) -> Result<()> {
    prepare()?;
    let (effort, rounds) = (arguments.scope.effort(), arguments.scope.rounds());
    let mut report = Report {
        rounds,
        ..Report::default()
    };
    let chosen = |part| arguments.only.is_none_or(|only| only == part);
    if chosen(Part::Cpu) {
        measure_cpu(arguments, effort, rounds, &mut report)?;
    }
    if chosen(Part::Memory) {
        for shape in memory::SHAPES
            .iter()
            .filter(|shape| is_selected(&arguments.scope.rows, shape.name))
        {
            eprintln!("memory: {}", shape.name);
            report.memory.push(memory::measure(shape, effort)?);
        }
    }
    if chosen(Part::Workers) {
        for row in workers::ROWS
            .iter()
            .filter(|row| is_selected(&arguments.scope.rows, row.name))
        {
            eprintln!("workers: {}", row.name);
            report.workers.push(workers::measure(row, rounds, effort)?);
        }
    }
    if chosen(Part::Persistence) && arguments.scope.rows.is_empty() {
        report.persistence = Some(persistence::measure(rounds, effort)?);
    }
    if chosen(Part::Encryption) && arguments.scope.rows.is_empty() {
        eprintln!("encryption");
        report.encryption = encryption::measure(rounds, effort)?;
    }
    if chosen(Part::Aof) && arguments.scope.rows.is_empty() {
        eprintln!("append-only file");
        report.aof = aof::measure(rounds, effort)?;
    }
    if chosen(Part::Replication) && arguments.scope.rows.is_empty() {
        eprintln!("replication");
        report.replication = Some(replication::measure(rounds, effort)?);
    }
    if chosen(Part::Migration) && arguments.scope.rows.is_empty() {
        report.migration = migration::measure(rounds, effort)?;
    }
    let mut text = report.to_markdown();
    println!("{text}");
    let whole = effort == Effort::Full && arguments.scope.rows.is_empty();
    if whole && arguments.out.is_none() {
        // Replace only the measured sections, and keep the rest of the page.
        let parts = Part::value_variants().iter().filter(|&&part| chosen(part));
        text = parts.fold(std::fs::read_to_string(PAGE)?, |page, part| {
            replace_part(&page, part.title(), &text)
        });
    }
    if let Some(path) = arguments.out.as_deref().or(whole.then_some(Path::new(PAGE))) {
        std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))?;
        eprintln!("written to {}", path.display());
    }
    Ok(())
}

fn measure_cpu(arguments: &Arguments, effort: Effort, rounds: usize, report: &mut Report) -> Result<()> {
    let cores = Cores::apart();
    if cores.server.is_none() {
        eprintln!("one core only: servers and load generator share it");
    }
    let subject = start(Role::Subject, cores.server, 1)?;
    let oracle = start(Role::Oracle, cores.server, 1)?;
    for row in rows::ROWS
        .iter()
        .filter(|row| is_selected(&arguments.scope.rows, row.name))
    {
        eprintln!("cpu: {}", row.name);
        let measured = cpu::measure(row, &subject, &oracle, rounds, effort, cores.load)?;
        if let (Ok(figures), Some(ratio)) = (&measured.subject, measured.ratio) {
            eprintln!(
                "     {:.2} us / {:.2} us = {:.2}",
                figures.cpu_us.median, measured.oracle.cpu_us.median, ratio.median
            );
        }
        report.cpu.push(measured);
    }
    Ok(())
}
