//! What goes wrong, and when. Each seed enables its own mix of faults, so that one kind does not hide the others.
//!
//! Must not know: the checks.

use super::group::MEMBERS;
use super::random::Random;
use super::world::{GROUPS, Node, World};

/// The rate of each fault. A value of `n` affects one in `n` messages, jobs, records or steps. 0 disables the fault.
#[derive(Default)]
pub struct Faults {
    pub loss: u64,
    pub duplicate: u64,
    pub late: u64,
    pub slow_job: u64,
    pub rejection: u64,
    pub cancel: u64,
    pub stale_route: u64,
    /// The average number of steps for which a replica delays a copy or an acknowledgement.
    pub replication_delay: u64,
    /// The time until which each one-way link between node groups is cut.
    pub cut_until: [[u64; GROUPS]; GROUPS],
    at_record: u64,
    migration: u64,
    /// The rate of each kind of fault at a random time.
    rates: Vec<(Fault, u64)>,
    /// The faults that are due later, each with its time and node group.
    planned: Vec<(u64, usize, Fault)>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Promotes the given replica, or a random one.
    Failover(Option<usize>),
    /// Gives the log to one replica only, promotes the other, and later promotes the first.
    TwoFailovers,
    RestartPrimary,
    RestartAnyMember,
    Snapshot,
    StallReplica,
    LeaseGap,
    CutLink,
}

impl Faults {
    pub fn none() -> Self {
        Self {
            replication_delay: 1,
            ..Self::default()
        }
    }

    pub fn choose(random: &mut Random) -> Self {
        let kinds = [
            Fault::Failover(None),
            Fault::RestartPrimary,
            Fault::RestartAnyMember,
            Fault::Snapshot,
            Fault::StallReplica,
            Fault::LeaseGap,
            Fault::CutLink,
        ];
        Self {
            loss: random.pick(&[0, 0, 50, 8]),
            duplicate: random.pick(&[0, 20, 3]),
            late: random.pick(&[0, 50, 10]),
            slow_job: random.pick(&[0, 20, 5]),
            rejection: random.pick(&[0, 50]),
            cancel: random.pick(&[0, 300]),
            stale_route: random.pick(&[0, 30]),
            replication_delay: random.pick(&[1, 2, 4]),
            at_record: random.pick(&[0, 30, 8]),
            migration: random.pick(&[0, 100, 15]),
            rates: kinds.map(|kind| (kind, random.pick(&[0, 400, 100]))).into(),
            ..Self::default()
        }
    }
}

impl World {
    pub fn inject_faults(&mut self) {
        let due = self.faults.planned.extract_if(.., |(at, ..)| *at <= self.now);
        let mut due: Vec<_> = due.map(|(_, group, fault)| (group, fault)).collect();
        for &(fault, rate) in &self.faults.rates {
            if self.random.one_in(rate) {
                due.push((self.random.index(GROUPS), fault));
            }
        }
        for (group, fault) in due {
            self.inject(group, fault);
        }
        if self.random.one_in(self.faults.migration) {
            self.begin_migration();
        }
    }

    /// Sometimes plans a failure of a primary that has just logged a record, before a replica has that record.
    pub fn maybe_fail_at_record(&mut self, node: Node) {
        if node.member == self.groups[node.group].primary && self.random.one_in(self.faults.at_record) {
            let fault =
                self.random
                    .pick(&[Fault::Failover(None), Fault::TwoFailovers, Fault::RestartPrimary]);
            self.faults.planned.push((self.now, node.group, fault));
        }
    }

    /// Ends all members of a node group for good, if it has a primary.
    pub fn lose_group(&mut self, index: usize) {
        let group = &mut self.groups[index];
        if group.process().is_some() {
            group.is_lost = true;
            group.members.iter_mut().for_each(|member| member.process = None);
            self.trace(format_args!("group {index} is lost"));
            self.count("fault: lost group");
        }
    }

    fn inject(&mut self, index: usize, fault: Fault) {
        let (now, random, group) = (self.now, &mut self.random, &mut self.groups[index]);
        let (soon, later) = (now + random.below(15), now + random.below(150));
        let member = random.index(MEMBERS);
        let Some(process) = group.process() else {
            return;
        };
        let event = match fault {
            Fault::Failover(successor) => {
                let successor = successor.unwrap_or((group.primary + 1 + member % 2) % MEMBERS);
                if !group.in_sync.contains(&successor) {
                    return;
                }
                // The old primary has either crashed or been isolated.
                group.fail_over(successor, soon, random.pick(&[now, later, later + 100]));
                "fault: failover"
            }
            Fault::TwoFailovers => {
                let [with_record, without] = group.in_sync[..] else {
                    return;
                };
                group.copy_log(group.primary, with_record);
                group.fail_over(without, soon, now);
                group.members[with_record].stalled_until = later + 20;
                self.faults
                    .planned
                    .push((later + 15, index, Fault::Failover(Some(with_record))));
                "fault: failover with the log on one replica"
            }
            Fault::RestartPrimary | Fault::RestartAnyMember => {
                let is_any = matches!(fault, Fault::RestartAnyMember);
                group.restart(if is_any { member } else { group.primary }, soon, random);
                "fault: restart"
            }
            Fault::Snapshot => {
                group.members[member].save_snapshot();
                "snapshot"
            }
            Fault::StallReplica => {
                group.members[member].stalled_until = later;
                "fault: stalled replica"
            }
            Fault::LeaseGap => {
                process.leased_from = now + random.below(50);
                "fault: gap in the lease"
            }
            Fault::CutLink => {
                self.faults.cut_until[index][(index + 1 + member % 2) % GROUPS] = later;
                "fault: one-way link"
            }
        };
        self.count(event);
        let primary = self.groups[index].primary;
        self.trace(format_args!(
            "group {index}: {fault:?}; its primary is member {primary}"
        ));
    }
}
