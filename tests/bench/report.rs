//! Measures the sections of docs/reference/benchmarks.md that compare Holdfast with Redis 7.0.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use holdfast_tests::bench::report::{Report, replace_part};
use holdfast_tests::bench::{Effort, encryption, is_selected, memory, migration, persistence, replication};

use crate::{PAGE, Scope, prepare};

/// Benchmarks Holdfast against Redis 7.0: memory per item, saving and loading, encryption at rest, replication and slot
/// migration.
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
    Memory,
    Persistence,
    Encryption,
    Replication,
    Migration,
}

impl Part {
    /// Returns the part's heading in the document.
    fn title(self) -> &'static str {
        match self {
            Part::Memory => "Memory",
            Part::Persistence => "Persistence",
            Part::Encryption => "Encryption at rest",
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
    if chosen(Part::Memory) {
        for shape in memory::SHAPES
            .iter()
            .filter(|shape| is_selected(&arguments.scope.rows, shape.name))
        {
            eprintln!("memory: {}", shape.name);
            report.memory.push(memory::measure(shape, effort)?);
        }
    }
    if chosen(Part::Persistence) && arguments.scope.rows.is_empty() {
        report.persistence = Some(persistence::measure(rounds, effort)?);
    }
    if chosen(Part::Encryption) && arguments.scope.rows.is_empty() {
        eprintln!("encryption");
        report.encryption = encryption::measure(rounds, effort)?;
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
