//! A decoded command, with uniform access to its arguments wherever they are stored.
//!
//! ```text
//! base    *2 $3 GET $5 hello        the read buffer, or the bytes collected from several reads
//!               ^^^    ^^^^^
//! slots        (8,3)  (17,5)        the start and length of each argument
//! shared                            big arguments, each in its own allocation
//! ```
//!
//! If a slot's start is `SHARED`, its length field holds an index into `shared`.

use bytes::Bytes;

/// The location of one argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    start: u32,
    len: u32,
}

impl Slot {
    /// Sentinel `start` value for an argument stored in `shared`.
    const SHARED: u32 = u32::MAX;
    /// Exclusive upper bound on the offsets that a `Slot` can store.
    pub(super) const MAX_OFFSET: usize = u32::MAX as usize;

    /// Creates a slot for `base[start..start + len]`, which must end at or before [`Self::MAX_OFFSET`].
    #[inline(always)]
    pub(super) fn new(start: usize, len: usize) -> Self {
        debug_assert!(start + len <= Self::MAX_OFFSET);
        Self {
            start: start as u32,
            len: len as u32,
        }
    }

    /// Creates a slot for `shared[index]`.
    pub(super) fn shared(index: usize) -> Self {
        debug_assert!(index < Self::MAX_OFFSET);
        Self {
            start: Self::SHARED,
            len: index as u32,
        }
    }
}

/// The arguments of one command, starting with the command name. A frame is never empty and is cheap to copy.
#[derive(Clone, Copy)]
pub struct Frame<'d> {
    base: &'d [u8],
    slots: &'d [Slot],
    shared: &'d [Bytes],
}

impl<'d> Frame<'d> {
    pub(super) fn in_place(base: &'d [u8], slots: &'d [Slot]) -> Self {
        Self {
            base,
            slots,
            shared: &[],
        }
    }

    pub(super) fn assembled(base: &'d [u8], slots: &'d [Slot], shared: &'d [Bytes]) -> Self {
        Self { base, slots, shared }
    }

    /// Returns the command's original bytes, so that the caller does not have to re-encode the command. The bytes are
    /// available only if the command arrived in one piece as canonical RESP. Otherwise returns `None`.
    #[inline]
    pub fn raw(&self) -> Option<&'d [u8]> {
        let first = self.slots.first()?;
        // Detect whether `base` holds the original RESP bytes. If it does, at least 8 header bytes (`*1\r\n$4\r\n`)
        // precede the first argument. If the arguments were copied, the first argument starts at offset 0.
        let in_place = self.shared.is_empty() && first.start >= 8 && first.start != Slot::SHARED;
        let ended = |at: usize| self.base.get(at..at + 2) == Some(b"\r\n");
        let canonical = in_place
            && ended(self.base.iter().position(|&b| b == b'\r')?)
            && self
                .slots
                .iter()
                .all(|s| ended(s.start as usize - 2) && ended((s.start + s.len) as usize));
        canonical.then_some(self.base)
    }

    /// Returns an upper bound on the command's wire size, in bytes. The bound is cheap to compute and close to the real
    /// size.
    #[inline(always)]
    pub fn size_bound(&self) -> usize {
        /// Upper bound on the size of an argument's header and terminator, in bytes.
        const ARG_OVERHEAD_BYTES: usize = 32;
        let shared = if self.shared.is_empty() {
            0
        } else {
            total_len(self.shared)
        };
        shared + self.base.len() + (self.slots.len() + 1) * ARG_OVERHEAD_BYTES
    }

    /// Returns the number of arguments, including the command name (`argc`).
    #[inline]
    #[expect(clippy::len_without_is_empty, reason = "a frame has at least a command name")]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the command name as it was sent.
    #[inline]
    pub fn name(&self) -> &'d [u8] {
        self.arg(0)
    }

    /// Returns argument `index`, where 0 is the command name.
    ///
    /// # Panics
    /// Panics if there is no such argument. The caller must have checked the command's arity.
    #[inline]
    pub fn arg(&self, index: usize) -> &'d [u8] {
        self.at(self.slots[index])
    }

    /// Returns argument `index`, or `None` if it is out of range.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&'d [u8]> {
        self.slots.get(index).map(|&slot| self.at(slot))
    }

    /// Returns argument `index` if it has its own allocation. This is the case for big arguments that arrived in
    /// several reads. Cloning the result only increments a reference count.
    #[inline]
    pub fn shared(&self, index: usize) -> Option<&'d Bytes> {
        self.slots
            .get(index)
            .filter(|slot| slot.start == Slot::SHARED)
            .map(|slot| &self.shared[slot.len as usize])
    }

    /// Returns argument `index` as owned bytes, shared if possible and otherwise copied.
    ///
    /// # Panics
    /// Panics if there is no such argument, like [`arg`](Self::arg).
    pub fn to_bytes(&self, index: usize) -> Bytes {
        self.shared(index)
            .cloned()
            .unwrap_or_else(|| Bytes::copy_from_slice(self.arg(index)))
    }

    /// Iterates over all arguments in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'d [u8]> + DoubleEndedIterator + Clone + use<'d> {
        self.iter_from(0)
    }

    /// Iterates over the arguments from index `first` onward. The iterator is empty if there is no such argument.
    #[inline]
    pub fn iter_from(
        &self,
        first: usize,
    ) -> impl ExactSizeIterator<Item = &'d [u8]> + DoubleEndedIterator + Clone + use<'d> {
        let (frame, slots) = (*self, self.slots.get(first..).unwrap_or_default());
        slots.iter().map(move |&slot| frame.at(slot))
    }

    /// Returns a copy that can outlive the read buffer, as needed for the MULTI queue. Big arguments are shared instead
    /// of copied.
    pub fn to_owned(&self) -> OwnedFrame {
        let own = self.slots.iter().filter(|slot| slot.start != Slot::SHARED);
        let bytes = own.map(|slot| slot.len as usize).sum();
        let mut owned = OwnedFrame::with_capacity(self.slots.len(), bytes);
        for index in 0..self.slots.len() {
            match self.shared(index) {
                Some(bytes) => owned.push_shared(bytes.clone()),
                None => owned.push(self.arg(index)),
            }
        }
        owned
    }

    #[inline(always)]
    fn at(&self, slot: Slot) -> &'d [u8] {
        if slot.start == Slot::SHARED {
            return &self.shared[slot.len as usize];
        }
        &self.base[slot.start as usize..][..slot.len as usize]
    }
}

#[cold]
fn total_len(arguments: &[Bytes]) -> usize {
    arguments.iter().map(Bytes::len).sum()
}

impl std::fmt::Debug for Frame<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.iter().map(|arg| arg.escape_ascii().to_string()))
            .finish()
    }
}

/// A command that owns its bytes, for the MULTI queue, scripts and tests. Small arguments are stored contiguously in
/// one allocation.
#[derive(Clone, Default)]
pub struct OwnedFrame {
    base: Vec<u8>,
    slots: Vec<Slot>,
    shared: Vec<Bytes>,
}

impl OwnedFrame {
    /// Creates a frame with capacity for `args` arguments totalling `bytes` bytes.
    pub fn with_capacity(args: usize, bytes: usize) -> Self {
        Self {
            base: Vec::with_capacity(bytes),
            slots: Vec::with_capacity(args),
            shared: Vec::new(),
        }
    }

    /// Copies `args`; the first is the command's name.
    pub fn from_args<'a>(args: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut owned = Self::default();
        for arg in args {
            owned.push(arg);
        }
        owned
    }

    /// Removes all arguments but keeps the capacity.
    #[inline]
    pub fn clear(&mut self) {
        self.base.clear();
        self.slots.clear();
        self.shared.clear();
    }

    /// Appends a copy of `arg`.
    #[inline]
    pub fn push(&mut self, arg: &[u8]) {
        if self.base.len() + arg.len() > Slot::MAX_OFFSET {
            return self.push_shared(Bytes::copy_from_slice(arg));
        }
        self.slots.push(Slot::new(self.base.len(), arg.len()));
        self.base.extend_from_slice(arg);
    }

    /// Appends a reference-counted argument without copying it.
    pub fn push_shared(&mut self, arg: Bytes) {
        self.slots.push(Slot::shared(self.shared.len()));
        self.shared.push(arg);
    }

    /// Returns the arguments as a frame, or `None` if there are none.
    #[inline]
    pub fn frame(&self) -> Option<Frame<'_>> {
        (!self.slots.is_empty()).then(|| Frame::assembled(&self.base, &self.slots, &self.shared))
    }

    /// Returns the memory used, in bytes, for MULTI queue accounting.
    #[inline]
    pub fn memory(&self) -> usize {
        self.base.capacity()
            + self.slots.capacity() * size_of::<Slot>()
            + self.shared.capacity() * size_of::<Bytes>()
            + self.shared.iter().map(Bytes::len).sum::<usize>()
    }
}

impl std::fmt::Debug for OwnedFrame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.frame(), f)
    }
}
