//! Compares replies in sequence, and tracks transactions so that the elements of EXEC can be compared one by one.

use super::explained::{Usage, for_encodings};
use super::oracle::Oracle;
use super::pool::Args;
use super::replies::{Same, compare};
use super::stream::CONNECTIONS;
use crate::reply::Reply;
use crate::words::join_short;

pub(super) struct Judge {
    against: Oracle,
    /// The commands of each connection's open transaction.
    queued: [Vec<Args>; CONNECTIONS],
    /// The commands since the data was last compared. The caller adds them.
    pub(super) history: Vec<Args>,
}

impl Judge {
    pub(super) fn new(against: Oracle) -> Judge {
        Judge {
            against,
            queued: Default::default(),
            history: Vec::new(),
        }
    }

    /// Compares one reply. For EXEC, compares each element using the rule for the queued command that produced it.
    pub(super) fn compare(
        &mut self,
        connection: usize,
        args: &Args,
        subject: &Reply,
        oracle: &Reply,
        usage: &mut Usage,
    ) -> Result<(), String> {
        if *subject == Reply::Simple(b"QUEUED".to_vec()) && subject == oracle {
            self.queued[connection].push(args.clone());
            return Ok(());
        }
        let name = args
            .first()
            .map(|name| name.to_ascii_uppercase())
            .unwrap_or_default();
        let queue = match name.as_slice() {
            b"EXEC" => std::mem::take(&mut self.queued[connection]),
            b"DISCARD" | b"RESET" if args.len() == 1 => std::mem::take(&mut self.queued[connection]),
            _ => Vec::new(),
        };
        if let (Reply::Array(left), Reply::Array(right)) = (subject, oracle)
            && name == b"EXEC"
            && left.len() == right.len()
            && left.len() == queue.len()
        {
            for ((args, left), right) in queue.iter().zip(left).zip(right) {
                self.judge(args, left, right, usage).map_err(|()| {
                    format!(
                        "within EXEC: {}\n  subject {left:?}\n  oracle  {right:?}",
                        join_short(args)
                    )
                })?;
            }
            return Ok(());
        }
        self.judge(args, subject, oracle, usage)
            .map_err(|()| String::new())
    }

    fn judge(&self, args: &[Vec<u8>], subject: &Reply, oracle: &Reply, usage: &mut Usage) -> Result<(), ()> {
        let encodings =
            || for_encodings(self.against, args, subject, oracle, &self.history).map(Same::Explained);
        match compare(self.against, args, subject, oracle).or_else(encodings) {
            None => Err(()),
            Some(Same::Yes) => Ok(()),
            Some(Same::Explained(reason)) => {
                usage.add(reason);
                Ok(())
            }
        }
    }
}
