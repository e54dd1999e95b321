//! Value types that other crates define, such as arrays and vector sets (ADR 0033).
//!
//! Must not know: the structure of any such type.

use std::any::Any;
use std::fmt::Debug;

use crate::digest::ValueDigest;
use crate::value::ExtensionKind;

/// The operations that the keyspace needs from a value of an extension type.
pub trait ExtensionValue: Any + Debug + Send + Sync {
    /// Returns the type of the value.
    fn kind(&self) -> ExtensionKind;
    /// Returns the name reported by OBJECT ENCODING.
    fn encoding(&self) -> &'static str;
    /// Returns the number of elements.
    fn elements(&self) -> usize;
    /// Returns a copy for COPY, which shares no memory with this value.
    fn deep_copy(&self) -> Extension;
    /// Returns a copy for a snapshot. The stripe is locked during this call, so a large value must share its
    /// memory with the copy (copy-on-write).
    fn duplicate(&self) -> Extension;
    /// Estimates how many bytes of new memory `duplicate` allocates. These bytes count toward `reserve-shares snapshot`.
    fn duplicate_bytes(&self) -> usize {
        self.memory_usage()
    }
    /// Like [`Self::duplicate`], for undoing the changes that follow. The value may prepare for them.
    fn fork(&mut self) -> Extension {
        self.duplicate()
    }

    /// Returns the heap usage in bytes, which counts toward `maxmemory` (ADR 0085). Every write calls this, so it must
    /// take constant time. The result may change only when the value does.
    fn memory_usage(&self) -> usize;
    /// Estimates the number of allocations in the value. Must run in constant time.
    fn free_effort(&self) -> usize;
    /// Adds the content to the digest that DEBUG DIGEST reports.
    fn digest(&self, digest: &mut ValueDigest);
    /// Returns the numbers under which [`crate::tag_index::TagIndex`] lists the value's key. They may change only in
    /// [`crate::data::Edit::retag`].
    fn tags(&self) -> Vec<u64> {
        Vec::new()
    }
    /// Calls `visit` with each other key that a command on this value may use (ADR 0078).
    fn for_each_link(&self, _visit: &mut dyn FnMut(&[u8])) {}
}

/// An owned value of an extension type. It is boxed twice, because a keyspace entry has room for only a thin pointer.
#[derive(Debug)]
pub struct Extension(#[allow(clippy::redundant_allocation)] Box<Box<dyn ExtensionValue>>);

impl Extension {
    /// Returns `true` if the value has tags or links. It then never goes cold, because they are needed without a load.
    pub(crate) fn has_tags_or_links(&self) -> bool {
        let mut has_links = false;
        self.for_each_link(&mut |_| has_links = true);
        has_links || !self.tags().is_empty()
    }

    /// Moves `value` to the heap.
    pub fn new(value: impl ExtensionValue) -> Self {
        Self(Box::new(Box::new(value)))
    }

    /// Borrows the value, if it is a `T`.
    pub fn downcast_ref<T: ExtensionValue>(&self) -> Option<&T> {
        (&**self.0 as &dyn Any).downcast_ref()
    }

    /// Mutably borrows the value, if it is a `T`.
    pub fn downcast_mut<T: ExtensionValue>(&mut self) -> Option<&mut T> {
        (&mut **self.0 as &mut dyn Any).downcast_mut()
    }

    /// See [`ExtensionValue::fork`].
    pub(crate) fn fork(&mut self) -> Self {
        self.0.fork()
    }

    /// Returns the value, if it is a `T`.
    pub fn downcast<T: ExtensionValue>(self) -> Option<T> {
        let any: Box<dyn Any> = *self.0;
        any.downcast().ok().map(|value| *value)
    }
}

impl std::ops::Deref for Extension {
    type Target = dyn ExtensionValue;

    fn deref(&self) -> &Self::Target {
        &**self.0
    }
}
