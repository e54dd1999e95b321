//! The trait that all collection types implement. It lets the guard [`super::Edit`] work with any of them.
//!
//! Must not know: keys, effects, locks.

use crate::types::extension::{Extension, ExtensionValue};
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::set::Set;
use crate::types::stream::Stream;
use crate::types::zset::Zset;
use crate::value::{ExtensionKind, Kind, Value, ValueMut, ValueRef};

/// A collection that can be modified through an [`super::Edit`] guard.
pub trait Collection: Sized {
    /// The collection's value type.
    const KIND: Kind;
    /// Creates an empty collection.
    fn empty() -> Self;
    /// Returns `true` if the collection is empty, in which case its key is removed.
    fn is_empty(&self) -> bool;
    /// Returns the heap usage in bytes, apart from a constant.
    fn heap_bytes(&self) -> usize;
    /// Wraps the collection in a value.
    fn into_value(self) -> Value;
    /// Extracts the collection from a value. Returns `None` if the value has another type.
    fn from_value(value: Value) -> Option<Self>;
    /// Borrows the collection from a value, if the type matches.
    fn of(value: ValueRef<'_>) -> Option<&Self>;
    /// Mutably borrows the collection from a value, if the type matches.
    fn of_mut(value: ValueMut<'_>) -> Option<&mut Self>;
}

macro_rules! collection {
    ($t:ident) => {
        impl Collection for $t {
            const KIND: Kind = Kind::$t;
            fn empty() -> Self {
                Self::new()
            }
            #[inline]
            fn is_empty(&self) -> bool {
                self.len() == 0
            }
            #[inline]
            fn heap_bytes(&self) -> usize {
                self.memory_usage()
            }
            fn into_value(self) -> Value {
                Value::$t(self)
            }
            fn from_value(value: Value) -> Option<Self> {
                if let Value::$t(v) = value {
                    Some(v)
                } else {
                    None
                }
            }
            #[inline(always)]
            fn of(value: ValueRef<'_>) -> Option<&Self> {
                if let ValueRef::$t(v) = value {
                    Some(v)
                } else {
                    None
                }
            }
            #[inline(always)]
            fn of_mut(value: ValueMut<'_>) -> Option<&mut Self> {
                if let ValueMut::$t(v) = value {
                    Some(v)
                } else {
                    None
                }
            }
        }
    };
}
collection!(List);
collection!(Set);
collection!(Hash);
collection!(Zset);

impl Collection for Stream {
    const KIND: Kind = Kind::Stream;
    fn empty() -> Self {
        Self::new()
    }
    /// Always returns `false`, because a stream's key is not deleted when the stream becomes empty.
    fn is_empty(&self) -> bool {
        false
    }
    fn heap_bytes(&self) -> usize {
        self.memory_usage()
    }
    fn into_value(self) -> Value {
        Value::Stream(self)
    }
    fn from_value(value: Value) -> Option<Self> {
        if let Value::Stream(v) = value {
            Some(v)
        } else {
            None
        }
    }
    fn of(value: ValueRef<'_>) -> Option<&Self> {
        if let ValueRef::Stream(v) = value {
            Some(v)
        } else {
            None
        }
    }
    fn of_mut(value: ValueMut<'_>) -> Option<&mut Self> {
        if let ValueMut::Stream(v) = value {
            Some(v)
        } else {
            None
        }
    }
}

/// An extension type that is read and edited like a built-in [`Collection`]. When the last element is removed, the key
/// is deleted.
pub trait ExtensionCollection: ExtensionValue + Default {
    /// The collection's value type.
    const KIND: ExtensionKind;
}

impl<T: ExtensionCollection> Collection for T {
    const KIND: Kind = Kind::Extension(<T as ExtensionCollection>::KIND);
    fn empty() -> Self {
        Self::default()
    }
    fn is_empty(&self) -> bool {
        self.elements() == 0
    }
    fn heap_bytes(&self) -> usize {
        self.memory_usage()
    }

    fn into_value(self) -> Value {
        Value::Extension(Extension::new(self))
    }
    fn from_value(value: Value) -> Option<Self> {
        if let Value::Extension(v) = value {
            v.downcast()
        } else {
            None
        }
    }
    fn of(value: ValueRef<'_>) -> Option<&Self> {
        if let ValueRef::Extension(v) = value {
            v.downcast_ref()
        } else {
            None
        }
    }
    fn of_mut(value: ValueMut<'_>) -> Option<&mut Self> {
        if let ValueMut::Extension(v) = value {
            v.downcast_mut()
        } else {
            None
        }
    }
}
