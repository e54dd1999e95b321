//! A node group: members with logs and snapshots, replication, the in-sync set, and changes of the primary.
//!
//! The model keeps two promises of the real cluster. A deposed primary's lease ends before its successor starts
//! (ADR 0019), and only a member of the in-sync set is promoted (ADR 0026).
//!
//! Must not know: clients, the network, other groups.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::history::{Data, KEYS, Version, initial_data};
use super::random::Random;
use crate::{
    Action, Barrier, GroupId, HoldTable, Limits, OpenRecords, Primary, Record, Stripes, Target, Term,
};

pub const MEMBERS: usize = 3;

pub struct Group {
    pub id: GroupId,
    pub members: [Member; MEMBERS],
    /// The member that the cluster state names as primary. It has no process until `starts_at`.
    pub primary: usize,
    pub starts_at: u64,
    pub term: Term,
    /// The replicas that may be promoted.
    pub in_sync: Vec<usize>,
    /// True if all members are gone for good.
    pub is_lost: bool,
}

pub struct Member {
    pub store: Store,
    pub log: Vec<Rc<Entry>>,
    snapshot: Snapshot,
    /// The term of the primary whose log this member copies.
    follows: Option<Term>,
    pub stalled_until: u64,
    /// Exists while the member acts as primary, also after it was deposed.
    pub process: Option<Process>,
}

pub struct Store {
    pub data: Data,
    pub records: OpenRecords,
}

/// One atomic block of the log.
pub struct Entry {
    pub changes: Vec<Change>,
    pub record: Option<Record>,
}

pub enum Change {
    Write(usize, Version),
    Import(usize, Vec<Version>),
}

struct Snapshot {
    offset: usize,
    data: Data,
    records: Vec<Record>,
}

pub struct Process {
    pub term: Term,
    pub machine: Primary<Keyspace>,
    pub keyspace: Keyspace,
    /// The time from which the process has a lease. It is `u64::MAX` for a deposed primary.
    pub leased_from: u64,
    /// The time at which a deposed primary learns of its successor.
    pub ends_at: u64,
    /// The barriers, each with its log offset.
    pub barriers: VecDeque<(Barrier, usize)>,
    /// The jobs, each with the time at which it runs.
    pub jobs: Vec<(u64, Action)>,
    /// The highest offset that has passed the gate. A restart may lose the log after it.
    pub durable: usize,
    /// This process's view of the in-sync set.
    in_sync: Vec<usize>,
    acknowledged: [Option<usize>; MEMBERS],
}

/// The hold tables of two stripes, and the process's view of its slots. A key's slot is its index.
#[derive(Clone)]
pub struct Keyspace {
    pub tables: Rc<RefCell<[HoldTable; 2]>>,
    pub served: Rc<RefCell<[bool; KEYS]>>,
}

impl Stripes for Keyspace {
    fn visit(&mut self, target: &Target, mut visit: impl FnMut(&mut HoldTable)) {
        let mut tables = self.tables.borrow_mut();
        match target {
            Target::Node => tables.iter_mut().for_each(visit),
            Target::Key { slot, .. } => visit(&mut tables[usize::from(slot % 2)]),
        }
    }

    fn serves(&self, slot: u16) -> bool {
        self.served.borrow()[usize::from(slot)]
    }
}

impl Group {
    pub fn new(id: GroupId) -> Self {
        Self {
            id,
            members: std::array::from_fn(|_| Member::new()),
            primary: 0,
            starts_at: 0,
            term: Term::default(),
            in_sync: (1..MEMBERS).collect(),
            is_lost: false,
        }
    }

    /// Returns the process of the current primary.
    pub fn process(&mut self) -> Option<&mut Process> {
        self.members[self.primary].process.as_mut()
    }

    /// Returns `true` if the reply gate of a member's process allows `offset`.
    pub fn is_gate_open(&self, member: usize, offset: usize) -> bool {
        let allows = |process: &Process| {
            process
                .in_sync
                .iter()
                .all(|&r| process.acknowledged[r] >= Some(offset))
        };
        self.members[member].process.as_ref().is_some_and(allows)
    }

    pub fn start_primary(&mut self, limits: Limits, served: [bool; KEYS]) {
        let member = &mut self.members[self.primary];
        let keyspace = Keyspace {
            tables: Rc::default(),
            served: Rc::new(served.into()),
        };
        member.follows = None;
        member.process = Some(Process {
            term: self.term,
            machine: Primary::new(
                self.id,
                self.term,
                limits,
                keyspace.clone(),
                &member.store.records,
            ),
            keyspace,
            leased_from: 0,
            ends_at: u64::MAX,
            barriers: VecDeque::new(),
            jobs: Vec::new(),
            durable: member.log.len(),
            in_sync: self.in_sync.clone(),
            acknowledged: [None; MEMBERS],
        });
    }

    /// Names an in-sync replica as primary. The old primary keeps running without a lease until `ends_at`.
    pub fn fail_over(&mut self, successor: usize, starts_at: u64, ends_at: u64) {
        if let Some(process) = self.process() {
            process.leased_from = u64::MAX;
            process.ends_at = ends_at;
        }
        self.in_sync.retain(|&replica| replica != successor);
        self.primary = successor;
        self.starts_at = starts_at;
        self.term.epoch += 1;
    }

    /// Restarts a member from its snapshot and log. A primary keeps its epoch, and may lose what has not passed the gate.
    pub fn restart(&mut self, index: usize, starts_at: u64, random: &mut Random) {
        let member = &mut self.members[index];
        if let Some(process) = member.process.take() {
            let kept = process.durable.max(member.snapshot.offset);
            member
                .log
                .truncate(kept + random.index(member.log.len() - kept + 1));
        }
        member.load();
        if index == self.primary {
            self.term.incarnation += 1;
            self.starts_at = starts_at;
        }
    }

    /// Lets each replica copy and acknowledge the log, once in `delay` steps on average, and maintains the in-sync set.
    pub fn replicate(&mut self, now: u64, delay: u64, random: &mut Random) {
        for replica in 0..MEMBERS {
            if self.members[replica].process.is_some() {
                continue;
            }
            if now < self.members[replica].stalled_until {
                if random.one_in(150) {
                    self.set_in_sync(replica, false);
                }
                continue;
            }
            let Some(source) = self.source_of(replica) else {
                continue;
            };
            if random.one_in(delay) {
                self.copy_log(source, replica);
            }
            let (follows, offset) = (self.members[replica].follows, self.members[replica].log.len());
            let is_complete = offset == self.members[source].log.len();
            let process = self.members[source].process.as_mut().unwrap();
            if follows == Some(process.term) && random.one_in(delay) {
                process.acknowledged[replica] = Some(offset);
                if is_complete && source == self.primary && !self.in_sync.contains(&replica) {
                    self.set_in_sync(replica, true);
                }
            }
        }
    }

    /// Gives the replica the whole log of the source, by a full synchronization if their logs have diverged.
    pub fn copy_log(&mut self, source: usize, replica: usize) {
        let [source, replica] = self.members.get_disjoint_mut([source, replica]).unwrap();
        replica.follows = source.process.as_ref().map(|process| process.term);
        let offset = replica.log.len();
        let is_prefix = offset == 0
            || source
                .log
                .get(offset - 1)
                .is_some_and(|entry| Rc::ptr_eq(entry, &replica.log[offset - 1]));
        if is_prefix {
            source.log[offset..]
                .iter()
                .for_each(|entry| replica.append(entry.clone()));
        } else {
            replica.log = source.log.clone();
            replica.snapshot = source.cut();
            replica.load();
        }
    }

    /// Returns the current primary. Until that one starts, a replica still copies from a deposed one.
    fn source_of(&self, replica: usize) -> Option<usize> {
        if self.members[self.primary].process.is_some() {
            return Some(self.primary);
        }
        let follows = self.members[replica].follows?;
        self.members
            .iter()
            .position(|member| member.process.as_ref().is_some_and(|p| p.term == follows))
    }

    fn set_in_sync(&mut self, replica: usize, is_in_sync: bool) {
        if let Some(process) = &mut self.members[self.primary].process {
            self.in_sync.retain(|&other| other != replica);
            self.in_sync.extend(is_in_sync.then_some(replica));
            process.in_sync = self.in_sync.clone();
        }
    }
}

impl Member {
    fn new() -> Self {
        Self {
            store: Store {
                data: initial_data(),
                records: OpenRecords::default(),
            },
            log: Vec::new(),
            snapshot: Snapshot {
                offset: 0,
                data: initial_data(),
                records: Vec::new(),
            },
            follows: None,
            stalled_until: 0,
            process: None,
        }
    }

    pub fn append(&mut self, entry: Rc<Entry>) {
        self.store.apply(&entry);
        self.log.push(entry);
    }

    pub fn save_snapshot(&mut self) {
        self.snapshot = self.cut();
    }

    fn cut(&self) -> Snapshot {
        let records = self
            .store
            .records
            .iter()
            .filter(|_| !seeded_bug!(SnapshotOmitsRecords));
        Snapshot {
            offset: self.log.len(),
            data: self.store.data.clone(),
            records: records.cloned().collect(),
        }
    }

    fn load(&mut self) {
        self.store = Store {
            data: self.snapshot.data.clone(),
            records: OpenRecords::default(),
        };
        for record in &self.snapshot.records {
            self.store.records.apply(record.clone());
        }
        for entry in &self.log[self.snapshot.offset..] {
            self.store.apply(entry);
        }
    }
}

impl Store {
    fn apply(&mut self, entry: &Entry) {
        for change in &entry.changes {
            match change {
                Change::Write(key, version) => self.data[*key].push(*version),
                Change::Import(key, versions) => self.data[*key].clone_from(versions),
            }
        }
        if let Some(record) = &entry.record {
            self.records.apply(record.clone());
        }
    }
}
