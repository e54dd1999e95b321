//! A run of samples in a string of bits. Each sample is encoded by its difference from the previous one:
//!
//! ```text
//! timestamp  code 0       the same interval as before
//!            code 1 to 5  the change of the interval, in 4, 8, 16, 32 or 64 bits
//! value      code 0       the same value as before
//!            code 1       a decimal number: the change of its digits, with the previous scale and width
//!            code 2       scale (4 bits), width - 1 (6 bits), then the change of the digits
//!            code 3       any other number: shift (6 bits), width - 1 (6 bits), then the bits that have changed
//! ```
//!
//! This follows Gorilla (Pelkonen et al., VLDB 2015), and adds the codes for decimal numbers. Without them, a step from
//! 21.3 to 21.4 would take 7 bytes. An uncompressed chunk has 128 bits per sample.
//!
//! Must not know: other chunks, retention, commands.

mod bits;

use bits::{BitReader, Bits};
use holdfast_storage::encoding::measured::Part;
use holdfast_storage::encoding::size_class::round_up;

/// The highest timestamp. The time after it still fits in an `i64`.
pub(crate) const MAX_TIMESTAMP: i64 = i64::MAX - 1;
/// Maximum number of samples in a chunk. It bounds the time to find or change a sample, which needs the whole chunk.
pub(crate) const MAX_CHUNK_SAMPLES: usize = 1024;

/// The number of bits after each timestamp code, starting with code 1.
const INTERVAL_WIDTHS: [u32; 5] = [4, 8, 16, 32, 64];
const LAST_INTERVAL_CODE: u32 = INTERVAL_WIDTHS.len() as u32;
const LAST_VALUE_CODE: u32 = 3;
/// The factor for each scale. The scale is the number of decimal places.
const POWERS_OF_TEN: [f64; 10] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
/// The previous width is kept if it wastes fewer bits than this.
const MAX_WASTED_BITS: u32 = 8;

/// A value at a time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    /// Unix time in ms, from 0 to [`MAX_TIMESTAMP`].
    pub timestamp: i64,
    pub value: f64,
}

/// One or more samples with ascending timestamps.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    bits: Bits,
    len: u32,
    is_compressed: bool,
    first_timestamp: i64,
    context: Context,
    /// The context and the number of bits before the last sample, so that it can be replaced quickly.
    before_last: (Context, u32),
}

/// What the encoder and the decoder know about the previous sample.
#[derive(Clone, Copy, Debug, Default)]
struct Context {
    previous: Sample,
    interval: i64,
    scale: u8,
    width: u8,
}

impl Chunk {
    pub(crate) fn new(first: Sample, is_compressed: bool) -> Self {
        let mut chunk = Self {
            bits: Bits::default(),
            len: 0,
            is_compressed,
            first_timestamp: first.timestamp,
            context: Context::starting_at(first.timestamp),
            before_last: Default::default(),
        };
        chunk.push(first);
        chunk
    }

    /// Returns `None` if there are no samples.
    pub(crate) fn of(samples: &[Sample], is_compressed: bool) -> Option<Self> {
        let (first, rest) = samples.split_first()?;
        let mut chunk = Self::new(*first, is_compressed);
        rest.iter().for_each(|sample| chunk.push(*sample));
        chunk.shrink_to_fit();
        Some(chunk)
    }

    /// Reverses [`Self::to_bytes`]. Returns `None` unless this encoder would have written exactly these untrusted bytes.
    pub(crate) fn from_bytes(
        bytes: &[u8],
        first_timestamp: i64,
        len: usize,
        is_compressed: bool,
    ) -> Option<Self> {
        let bits = Bits::from_bytes(bytes);
        let samples: Vec<_> =
            decode(&bits, first_timestamp, len.min(MAX_CHUNK_SAMPLES), is_compressed).collect();
        let is_valid = |sample: &Sample| (0..=MAX_TIMESTAMP).contains(&sample.timestamp);
        let are_valid = samples.len() == len
            && samples.iter().all(is_valid)
            && samples.is_sorted_by(|a, b| a.timestamp < b.timestamp);
        Self::of(&samples, is_compressed).filter(|chunk| are_valid && chunk.to_bytes() == bytes)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.bits.to_bytes()
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) fn first_timestamp(&self) -> i64 {
        self.first_timestamp
    }

    pub(crate) fn last(&self) -> Sample {
        self.context.previous
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        self.bits.len().div_ceil(8)
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.bits.shrink_to_fit();
    }

    /// Appends a sample that is later than all others.
    #[inline]
    pub(crate) fn push(&mut self, sample: Sample) {
        self.before_last = (self.context, self.bits.len() as u32);
        if self.is_compressed {
            self.context.write_timestamp(sample.timestamp, &mut self.bits);
            self.context.write_value(sample.value, &mut self.bits);
        } else {
            self.bits.push(sample.timestamp.cast_unsigned(), 64);
            self.bits.push(sample.value.to_bits(), 64);
        }
        self.context.previous = sample;
        self.len += 1;
    }

    /// Replaces the last sample with one that has the same timestamp.
    pub(crate) fn replace_last(&mut self, sample: Sample) {
        self.context = self.before_last.0;
        self.bits.truncate(self.before_last.1 as usize);
        self.len -= 1;
        self.push(sample);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Sample> {
        decode(&self.bits, self.first_timestamp, self.len(), self.is_compressed)
    }
}

fn decode(
    bits: &Bits,
    first_timestamp: i64,
    len: usize,
    is_compressed: bool,
) -> impl Iterator<Item = Sample> {
    let (mut input, mut context) = (bits.reader(), Context::starting_at(first_timestamp));
    (0..len).map(move |_| {
        context.previous = match is_compressed {
            true => Sample {
                timestamp: context.read_timestamp(&mut input),
                value: context.read_value(&mut input),
            },
            false => Sample {
                timestamp: input.read(64).cast_signed(),
                value: f64::from_bits(input.read(64)),
            },
        };
        context.previous
    })
}

impl Context {
    fn starting_at(timestamp: i64) -> Self {
        Self {
            previous: Sample {
                timestamp,
                value: 0.0,
            },
            width: 1,
            ..Self::default()
        }
    }

    #[inline]
    fn write_timestamp(&mut self, timestamp: i64, out: &mut Bits) {
        let interval = timestamp.wrapping_sub(self.previous.timestamp);
        let change = zigzag(interval.wrapping_sub(self.interval));
        self.interval = interval;
        if change == 0 {
            return out.push_code(0, LAST_INTERVAL_CODE);
        }
        let index = INTERVAL_WIDTHS.partition_point(|width| *width < width_of(change));
        out.push_code(index as u32 + 1, LAST_INTERVAL_CODE);
        out.push(change, INTERVAL_WIDTHS[index]);
    }

    #[inline]
    fn read_timestamp(&mut self, input: &mut BitReader<'_>) -> i64 {
        if let code @ 1.. = input.read_code(LAST_INTERVAL_CODE) {
            let change = unzigzag(input.read(INTERVAL_WIDTHS[code as usize - 1]));
            self.interval = self.interval.wrapping_add(change);
        }
        self.previous.timestamp.wrapping_add(self.interval)
    }

    #[inline]
    fn write_value(&mut self, value: f64, out: &mut Bits) {
        let changed_bits = value.to_bits() ^ self.previous.value.to_bits();
        if changed_bits == 0 {
            return out.push_code(0, LAST_VALUE_CODE);
        }
        let Some(scale) = self.scale_for(value) else {
            let shift = changed_bits.trailing_zeros();
            let width = width_of(changed_bits >> shift);
            out.push_code(3, LAST_VALUE_CODE);
            out.push((shift | (width - 1) << 6).into(), 12);
            return out.push(changed_bits >> shift, width);
        };
        let change = zigzag(digits(value, scale).wrapping_sub(digits(self.previous.value, scale)));
        let width = width_of(change);
        if scale == self.scale && (width..width + MAX_WASTED_BITS).contains(&self.width.into()) {
            out.push_code(1, LAST_VALUE_CODE);
        } else {
            (self.scale, self.width) = (scale, width as u8);
            out.push_code(2, LAST_VALUE_CODE);
            out.push((u32::from(scale) | (width - 1) << 4).into(), 10);
        }
        out.push(change, self.width.into());
    }

    #[inline]
    fn read_value(&mut self, input: &mut BitReader<'_>) -> f64 {
        match input.read_code(LAST_VALUE_CODE) {
            0 => return self.previous.value,
            1 => {}
            2 => {
                self.scale = input.read(4).min(POWERS_OF_TEN.len() as u64 - 1) as u8;
                self.width = input.read(6) as u8 + 1;
            }
            _ => {
                let (shift, width) = (input.read(6), input.read(6) as u32 + 1);
                return f64::from_bits(self.previous.value.to_bits() ^ input.read(width) << shift);
            }
        }
        let change = unzigzag(input.read(self.width.into()));
        decimal(
            digits(self.previous.value, self.scale).wrapping_add(change),
            self.scale,
        )
    }

    /// Returns a scale that represents `value` exactly. Keeps the current one, unless two values in a row need less.
    #[inline]
    fn scale_for(&self, value: f64) -> Option<u8> {
        let is_exact = |scale: &u8| decimal(digits(value, *scale), *scale).to_bits() == value.to_bits();
        let ends_in_zero = |value| digits(value, self.scale) % 10 == 0;
        let is_too_large = self.scale > 0 && ends_in_zero(value) && ends_in_zero(self.previous.value);
        if !is_too_large && is_exact(&self.scale) {
            return Some(self.scale);
        }
        (0..POWERS_OF_TEN.len() as u8).find(is_exact)
    }
}

/// Returns `value` as a rounded integer with `scale` decimal places.
#[inline]
fn digits(value: f64, scale: u8) -> i64 {
    (value * POWERS_OF_TEN[usize::from(scale)] + 0.5f64.copysign(value)) as i64
}

#[inline]
fn decimal(digits: i64, scale: u8) -> f64 {
    digits as f64 / POWERS_OF_TEN[usize::from(scale)]
}

/// Returns the number of bits that `number` needs, which is at least 1.
#[inline]
fn width_of(number: u64) -> u32 {
    (number | 1).ilog2() + 1
}

/// Maps numbers near zero to small unsigned numbers.
#[inline]
fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

#[inline]
fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

impl Part for Chunk {
    #[inline]
    fn memory_usage(&self) -> usize {
        /// The reference counts, and the spare capacity of a short chunk.
        const OVERHEAD_BYTES: usize = 40;
        OVERHEAD_BYTES + size_of::<Self>() + round_up(self.encoded_bytes())
    }
}
