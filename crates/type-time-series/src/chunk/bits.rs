//! A string of bits. Each number is stored with its lowest bit first.
//!
//! Must not know: what the bits mean.

/// The bits after `len` are zero.
#[derive(Clone, Debug, Default)]
pub(super) struct Bits {
    words: Vec<u64>,
    len: usize,
}

/// Reads bits in order. It returns zeros after the end.
#[derive(Clone, Debug)]
pub(super) struct BitReader<'a> {
    words: &'a [u64],
    at: usize,
}

impl Bits {
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let mut bits = Self::default();
        bytes.iter().for_each(|byte| bits.push((*byte).into(), 8));
        bits
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let bytes = self.words.iter().flat_map(|word| word.to_le_bytes());
        bytes.take(self.len.div_ceil(8)).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.words.shrink_to_fit();
    }

    /// Appends `number`, which must fit in `width` bits. `width` is from 1 to 64.
    #[inline]
    pub(super) fn push(&mut self, number: u64, width: u32) {
        let used = (self.len % 64) as u32;
        match self.words.last_mut() {
            Some(last) if used > 0 => {
                *last |= number << used;
                if used + width > 64 {
                    self.words.push(number >> (64 - used));
                }
            }
            Some(_) | None => self.words.push(number),
        }
        self.len += width as usize;
    }

    /// Appends one of the codes from 0 to `max`: that many ones, and a zero unless the code is `max`.
    #[inline]
    pub(super) fn push_code(&mut self, code: u32, max: u32) {
        self.push((1 << code) - 1, max.min(code + 1));
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.words.truncate(len.div_ceil(64));
        if let (Some(last), used @ 1..) = (self.words.last_mut(), len % 64) {
            *last &= (1 << used) - 1;
        }
        self.len = len;
    }

    pub(super) fn reader(&self) -> BitReader<'_> {
        BitReader {
            words: &self.words,
            at: 0,
        }
    }
}

impl BitReader<'_> {
    /// Reverses [`Bits::push`].
    #[inline]
    pub(super) fn read(&mut self, width: u32) -> u64 {
        let number = self.peek() & (u64::MAX >> (64 - width));
        self.at += width as usize;
        number
    }

    /// Reverses [`Bits::push_code`].
    #[inline]
    pub(super) fn read_code(&mut self, max: u32) -> u32 {
        let code = self.peek().trailing_ones().min(max);
        self.at += max.min(code + 1) as usize;
        code
    }

    #[inline]
    fn peek(&self) -> u64 {
        let word = |index: usize| u128::from(self.words.get(index).copied().unwrap_or(0));
        ((word(self.at / 64 + 1) << 64 | word(self.at / 64)) >> (self.at % 64)) as u64
    }
}
