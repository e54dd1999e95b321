//! Selects the nearest documents from a stream in which a document may occur several times.

/// Minimum buffer length that triggers a compaction.
const MIN_BUFFER_LEN: usize = 64;

/// Keeps the `count` nearest documents within a radius, plus those that tie with the last one.
pub(super) struct NearestDocuments {
    buffer: Vec<(u32, f64)>,
    count: usize,
    /// Documents beyond this distance cannot be in the result.
    radius: f64,
    compact_at: usize,
}

impl NearestDocuments {
    /// Creates an empty collector. `count` must not be 0.
    pub(super) fn new(count: usize, radius: f64) -> Self {
        Self {
            buffer: Vec::new(),
            count,
            radius,
            compact_at: count.saturating_mul(2).max(MIN_BUFFER_LEN),
        }
    }

    /// Returns `false` if a document at this distance cannot be in the result.
    #[inline]
    pub(super) fn is_in_range(&self, distance: f64) -> bool {
        distance <= self.radius
    }

    #[inline]
    pub(super) fn offer(&mut self, document: u32, distance: f64) {
        if self.is_in_range(distance) {
            self.buffer.push((document, distance));
            if self.buffer.len() >= self.compact_at {
                self.compact();
            }
        }
    }

    /// Returns each document once with its smallest distance, nearest first.
    pub(super) fn finish(mut self) -> Vec<(u32, f64)> {
        self.compact();
        self.buffer.sort_unstable_by(|a, b| a.1.total_cmp(&b.1));
        self.buffer
    }

    fn compact(&mut self) {
        let buffer = &mut self.buffer;
        buffer.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        buffer.dedup_by_key(|(document, _)| *document);
        if buffer.len() >= self.count {
            let (_, last, _) = buffer.select_nth_unstable_by(self.count - 1, |a, b| a.1.total_cmp(&b.1));
            self.radius = last.1;
            buffer.retain(|&(_, distance)| distance <= self.radius);
        }
        self.compact_at = self.compact_at.max(2 * buffer.len());
    }
}
