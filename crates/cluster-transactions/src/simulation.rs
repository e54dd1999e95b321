//! Simulates a cluster in one thread. All randomness comes from one seed, so a failure can be replayed.
//!
//! ```text
//! world      time, the network, and the server that performs the actions     faults   what goes wrong, and when
//! group      members, logs, snapshots, the in-sync set, failovers            history  the checks of all answers
//! clients    the requests of a bank                                          bugs     the seeded bugs
//! migration  moves slots                                                     story    the phases of one run
//! ```
//!
//! `SIMULATION_SEEDS=10000` runs more seeds. `SIMULATION_SEED=7` runs one, and prints its events.
//!
//! Must not know: the private state of [`Primary`](crate::Primary).

pub(crate) mod bugs;
mod clients;
mod faults;
mod group;
mod history;
mod migration;
mod random;
mod story;
mod world;

use bugs::Bug;

/// `Err` describes a violated property.
type Checked<T = ()> = Result<T, String>;

const DEFAULT_SEEDS: u64 = 300;
/// The number of seeds within which a seeded bug must be found.
const SEEDS_PER_BUG: u64 = 3000;
/// Seeds that find the rare bugs. They are tried first, only to save time. The test prints the current ones.
const KNOWN_SEEDS: &[(Bug, u64)] = &[
    (Bug::ReleaseIgnoresLostHolds, 163),
    (Bug::GrantOmitsTerm, 144),
    (Bug::VerdictIsNotLogged, 140),
    (Bug::DrainedSkipsGate, 404),
    (Bug::ReplySkipsLease, 284),
    (Bug::AbortSkipsLease, 240),
    (Bug::AnswerSkipsLease, 60),
    (Bug::RecordOmitsSharedHolds, 1568),
    (Bug::NoLimitOnGated, 103),
];

#[test]
fn transactions_survive_random_faults() {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let replayed = variable("SIMULATION_SEED");
    let count = variable("SIMULATION_SEEDS").unwrap_or(DEFAULT_SEEDS);
    let mut totals = std::collections::BTreeMap::<_, u64>::new();
    for seed in replayed.map_or(0..count, |seed| seed..seed + 1) {
        let counts = std::panic::catch_unwind(|| story::run(seed, replayed.is_some()))
            .unwrap_or_else(|_| Err("a panic".to_owned()))
            .unwrap_or_else(|violation| panic!("{violation}; replay with SIMULATION_SEED={seed}"));
        for (event, count) in counts {
            *totals.entry(event).or_default() += count;
        }
    }
    println!("{totals:#?}");
}

#[test]
fn a_seed_determines_the_run() {
    assert_eq!(story::run(1, false), story::run(1, false));
    assert_ne!(story::run(1, false), story::run(2, false));
}

#[test]
fn every_seeded_bug_is_found() {
    let mut missed = Vec::new();
    for &bug in Bug::ALL {
        let fails = |seed| Some((seed, bug.during(|| story::run(seed, false)).err()?));
        let known = KNOWN_SEEDS.iter().filter(|(known, _)| *known == bug);
        match known
            .map(|&(_, seed)| seed)
            .chain(0..SEEDS_PER_BUG)
            .find_map(fails)
        {
            Some((seed, violation)) => {
                println!("{bug:?}: seed {seed}: {violation}");
                assert_eq!(
                    story::run(seed, false).err(),
                    None,
                    "seed {seed} fails without {bug:?}"
                );
            }
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "the simulation misses {missed:?}");
}
