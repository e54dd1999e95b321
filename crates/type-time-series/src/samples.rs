//! The samples of one series, as a sorted list of chunks. A clone shares the chunks until one side changes them.
//!
//! All ranges include both ends.
//!
//! Must not know: retention, duplicate policies, commands.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use holdfast_storage::encoding::measured::{Measured, Part};

use crate::chunk::{Chunk, MAX_CHUNK_SAMPLES, Sample};

#[derive(Clone, Debug)]
pub(crate) struct Samples {
    chunks: VecDeque<Arc<Chunk>>,
    len: usize,
    /// The heap usage of the chunks.
    bytes: usize,
    /// A chunk is full when it has this many bytes, or [`MAX_CHUNK_SAMPLES`].
    pub chunk_bytes: u32,
    /// Applies to the chunks that are written from now on, so it must be set while there are none.
    pub is_compressed: bool,
}

impl Default for Samples {
    fn default() -> Self {
        Self {
            chunks: VecDeque::new(),
            len: 0,
            bytes: 0,
            chunk_bytes: 4096,
            is_compressed: true,
        }
    }
}

impl Samples {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn last(&self) -> Option<Sample> {
        self.chunks.back().map(|chunk| chunk.last())
    }

    pub(crate) fn get(&self, timestamp: i64) -> Option<Sample> {
        let last = self.last().filter(|last| last.timestamp == timestamp);
        last.or_else(|| self.iter(timestamp, timestamp).next())
    }

    pub(crate) fn iter(&self, from: i64, to: i64) -> impl Iterator<Item = Sample> {
        let chunks = self.chunks.range(self.overlapping(from, to));
        chunks.flat_map(move |chunk| part(chunk, from, to))
    }

    /// Iterates from the latest sample to the earliest.
    pub(crate) fn iter_back(&self, from: i64, to: i64) -> impl Iterator<Item = Sample> {
        let chunks = self.chunks.range(self.overlapping(from, to)).rev();
        chunks.flat_map(move |chunk| part(chunk, from, to).collect::<Vec<_>>().into_iter().rev())
    }

    pub(crate) fn count(&self, from: i64, to: i64) -> usize {
        let count = |chunk: &Arc<Chunk>| match from <= chunk.first_timestamp() && chunk.last().timestamp <= to
        {
            true => chunk.len(),
            false => part(chunk, from, to).count(),
        };
        self.chunks.range(self.overlapping(from, to)).map(count).sum()
    }

    pub(crate) fn chunks(&self) -> impl ExactSizeIterator<Item = &Chunk> {
        self.chunks.iter().map(|chunk| &**chunk)
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        self.bytes + self.chunks.capacity() * size_of::<Arc<Chunk>>()
    }

    /// Adds a sample, or replaces the one with its timestamp.
    #[inline]
    pub(crate) fn put(&mut self, sample: Sample) {
        // The last sample must not push a compressed chunk into the next size class, which is a quarter larger.
        let chunk_bytes =
            (self.chunk_bytes - u32::from(self.is_compressed) * (self.chunk_bytes / 128)) as usize;
        let Some(chunk) = self.chunks.back_mut() else {
            return self.push_chunk(Chunk::new(sample, self.is_compressed));
        };
        if sample.timestamp < chunk.last().timestamp {
            return self.put_earlier(sample);
        }
        let mut chunk = Measured::new(Arc::make_mut(chunk), &mut self.bytes);
        if sample.timestamp == chunk.last().timestamp {
            chunk.replace_last(sample);
        } else if chunk.len() < MAX_CHUNK_SAMPLES && chunk.encoded_bytes() < chunk_bytes {
            chunk.push(sample);
            self.len += 1;
        } else {
            chunk.shrink_to_fit();
            drop(chunk);
            self.push_chunk(Chunk::new(sample, self.is_compressed));
        }
    }

    /// Appends a chunk whose samples are later than all others.
    pub(crate) fn push_chunk(&mut self, chunk: Chunk) {
        self.len += chunk.len();
        self.bytes += chunk.memory_usage();
        self.chunks.push_back(Arc::new(chunk));
    }

    #[inline(never)]
    fn put_earlier(&mut self, sample: Sample) {
        let index = self.overlapping(sample.timestamp, i64::MAX).start;
        let mut samples: Vec<_> = self.chunks[index].iter().collect();
        match samples.binary_search_by_key(&sample.timestamp, |other| other.timestamp) {
            Ok(at) => samples[at] = sample,
            Err(at) => samples.insert(at, sample),
        }
        self.replace(index..index + 1, &samples);
    }

    pub(crate) fn remove(&mut self, from: i64, to: i64) {
        let chunks = self.overlapping(from, to);
        if !chunks.is_empty() {
            let before = part(&self.chunks[chunks.start], 0, from - 1);
            let after = self.chunks[chunks.end - 1]
                .iter()
                .filter(|sample| sample.timestamp > to);
            let kept: Vec<_> = before.chain(after).collect();
            self.replace(chunks, &kept);
        }
    }

    /// Removes the chunks that have only samples before `timestamp`. Returns the time just after the last of those, or 0.
    #[inline]
    pub(crate) fn remove_chunks_before(&mut self, timestamp: i64) -> i64 {
        let mut end = 0;
        while let Some(chunk) = self
            .chunks
            .front()
            .filter(|chunk| chunk.last().timestamp < timestamp)
        {
            self.len -= chunk.len();
            self.bytes -= chunk.memory_usage();
            end = chunk.last().timestamp + 1;
            self.chunks.pop_front();
        }
        end
    }

    /// Returns the time just after the last sample before `timestamp`, or 0 if there is none.
    pub(crate) fn end_before(&self, timestamp: i64) -> i64 {
        self.iter_back(0, timestamp - 1)
            .next()
            .map_or(0, |sample| sample.timestamp + 1)
    }

    /// Stops sharing chunks with clones.
    pub(crate) fn unshare(&mut self) {
        for chunk in &mut self.chunks {
            *chunk = Arc::new(Chunk::clone(chunk));
        }
    }

    fn replace(&mut self, chunks: Range<usize>, samples: &[Sample]) {
        let index = chunks.start;
        for chunk in self.chunks.drain(chunks) {
            self.len -= chunk.len();
            self.bytes -= chunk.memory_usage();
        }
        self.insert(index, samples);
    }

    /// Inserts `samples` as the chunk at `index`, or as several if they do not fit in one.
    fn insert(&mut self, index: usize, samples: &[Sample]) {
        let Some(chunk) = Chunk::of(samples, self.is_compressed) else {
            return;
        };
        if chunk.len() > MAX_CHUNK_SAMPLES || chunk.encoded_bytes() > self.chunk_bytes as usize {
            let (first, second) = samples.split_at(samples.len() / 2);
            self.insert(index, second);
            self.insert(index, first);
        } else {
            self.len += chunk.len();
            self.bytes += chunk.memory_usage();
            self.chunks.insert(index, Arc::new(chunk));
        }
    }

    /// Returns the indexes of the chunks that may have samples in the range.
    fn overlapping(&self, from: i64, to: i64) -> Range<usize> {
        let start = self.chunks.partition_point(|chunk| chunk.last().timestamp < from);
        let end = self.chunks.partition_point(|chunk| chunk.first_timestamp() <= to);
        start..if from <= to { end } else { start }
    }
}

fn part(chunk: &Chunk, from: i64, to: i64) -> impl Iterator<Item = Sample> {
    let later = chunk.iter().skip_while(move |sample| sample.timestamp < from);
    later.take_while(move |sample| sample.timestamp <= to)
}
