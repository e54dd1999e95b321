//! When acknowledged writes may be lost. A test compares this with the tables in `docs/guide/durability.md`.
//!
//! Must not know: servers, steps.

use super::scenario::Features;

/// How much may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    None,
    /// The writes since all copies were last in sync.
    Recent,
    /// Anything, because it depends on the age of a file.
    All,
}

/// How a process ended, from the mildest way to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    Shutdown,
    Crash,
    PowerLoss,
    FilesLost,
}

/// What happened to a shard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    /// FAILOVER or CLUSTER FAILOVER without FORCE, or the shutdown of a cluster primary that has a replica in sync.
    PlannedFailover,
    ForcedFailover,
    /// The primary ended or was unreachable, while a replica kept its memory.
    PrimaryFailed {
        /// `None` if the process lived on.
        ending: Option<Ending>,
        was_replica_in_sync: bool,
        /// True if it may have stayed away for `cluster-primary-wait-time`.
        stayed_away: bool,
    },
    /// Every process with a copy ended, or was silent for `cluster-primary-wait-time`. Outside a cluster, only the primary counts.
    AllCopiesEnded(Ending),
}

/// The settings that protect writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Protection {
    pub has_aof: bool,
    pub syncs_always: bool,
    pub saves_at_shutdown: bool,
    /// `replication-acks in-sync` in a cluster.
    pub waits_for_replicas: bool,
    /// `min-in-sync-replicas`.
    pub requires_replica: bool,
}

impl Protection {
    pub fn of(features: &Features) -> Protection {
        Protection {
            has_aof: features.satisfy("appendonly=yes"),
            syncs_always: features.satisfy("appendfsync=always"),
            saves_at_shutdown: features.satisfy("save/shutdown-on-sigterm=save"),
            waits_for_replicas: features.satisfy("cluster !replication-acks=none"),
            requires_replica: features.satisfy("min-in-sync-replicas"),
        }
    }

    /// Returns what the durability tables permit to be lost.
    pub fn permitted_loss(self, failure: Failure) -> Loss {
        match failure {
            Failure::PlannedFailover => Loss::None,
            Failure::ForcedFailover => Loss::Recent,
            Failure::AllCopiesEnded(ending) if self.files_have_everything(ending) => Loss::None,
            Failure::AllCopiesEnded(_) => Loss::All,
            Failure::PrimaryFailed {
                ending,
                was_replica_in_sync,
                stayed_away,
            } => {
                let returns_with_everything =
                    !stayed_away && ending.is_none_or(|ending| self.files_have_everything(ending));
                match self.waits_for_replicas
                    && (was_replica_in_sync || self.requires_replica || returns_with_everything)
                {
                    true => Loss::None,
                    false => Loss::Recent,
                }
            }
        }
    }

    fn files_have_everything(self, ending: Ending) -> bool {
        match ending {
            Ending::Shutdown => self.has_aof || self.saves_at_shutdown,
            Ending::Crash => self.has_aof,
            Ending::PowerLoss => self.has_aof && self.syncs_always,
            Ending::FilesLost => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUIDE: &str = include_str!("../../../docs/guide/durability.md");

    /// Returns the cells of the table below a heading.
    fn rows(heading: &str) -> Vec<Vec<&'static str>> {
        let section = GUIDE
            .split(heading)
            .nth(1)
            .unwrap()
            .split("\n## ")
            .next()
            .unwrap();
        let lines = section.lines().filter(|line| line.starts_with('|')).skip(2);
        lines
            .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
            .collect()
    }

    /// Reads the directives that a cell names, such as `appendonly yes`.
    fn protection(cell: &str) -> Protection {
        let mut features = Features::default();
        for setting in cell.split('`').skip(1).step_by(2) {
            features.add(&setting.replace(' ', "="));
            features.add(setting.split(' ').next().unwrap());
        }
        if cell.starts_with("cluster") {
            features.add("cluster");
        }
        Protection::of(&features)
    }

    #[test]
    fn the_table_of_one_server_permits_the_same_losses() {
        let rows = rows("## One server");
        assert_eq!(rows.len(), 4);
        for row in rows {
            for (cell, ending) in [(row[1], Ending::Crash), (row[2], Ending::PowerLoss)] {
                let loss = protection(row[0]).permitted_loss(Failure::AllCopiesEnded(ending));
                assert_eq!(loss == Loss::None, cell == "everything", "{row:?}");
            }
        }
    }

    #[test]
    fn the_table_of_losses_permits_the_same_losses() {
        let primary_lost = |was_replica_in_sync| Failure::PrimaryFailed {
            ending: Some(Ending::FilesLost),
            was_replica_in_sync,
            stayed_away: true,
        };
        // For each row: the settings in which it loses writes, and its failure.
        let cases = [
            ("cluster", Failure::AllCopiesEnded(Ending::PowerLoss)),
            ("cluster", primary_lost(false)),
            ("cluster `replication-acks none`", primary_lost(true)),
            ("cluster", Failure::ForcedFailover),
        ];
        let rows = rows("## When an acknowledged write can be lost");
        assert_eq!(rows.len(), cases.len());
        for (row, (settings, failure)) in rows.iter().zip(cases) {
            assert_ne!(
                protection(settings).permitted_loss(failure),
                Loss::None,
                "{row:?}"
            );
            let remaining = protection(&format!("cluster {}", row[2])).permitted_loss(failure);
            assert_eq!(remaining == Loss::None, row[2].contains('`'), "{row:?}");
        }
        for failure in [Failure::PlannedFailover, primary_lost(true)] {
            assert_eq!(protection("cluster").permitted_loss(failure), Loss::None);
        }
    }
}
