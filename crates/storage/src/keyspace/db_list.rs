//! The databases of one shard.
//!
//! Must not know: what a database contains.

use std::iter::{Chain, Once, once};
use std::ops::{Index, IndexMut};
use std::slice::Iter;

/// One value per database, indexed by database number. Most clients use database 0, so its value is stored inline,
/// next to the shard's lock. That saves a cache miss in each lookup.
#[derive(Debug, Default)]
#[repr(C)]
pub struct DbList<T> {
    first: T,
    others: Vec<T>,
}

impl<T> DbList<T> {
    /// Returns the number of databases.
    #[expect(clippy::len_without_is_empty, reason = "database 0 always exists")]
    pub fn len(&self) -> usize {
        1 + self.others.len()
    }

    /// Returns the value of a database, or `None` if there is no such database.
    pub fn get_mut(&mut self, db: usize) -> Option<&mut T> {
        (db < self.len()).then(|| &mut self[db])
    }

    /// Iterates over the databases in order.
    pub fn iter(&self) -> Chain<Once<&T>, Iter<'_, T>> {
        once(&self.first).chain(&self.others)
    }

    /// Iterates over the databases in order, with mutable access.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        once(&mut self.first).chain(&mut self.others)
    }

    /// Exchanges the values of two databases.
    ///
    /// # Panics
    /// Panics if one of them does not exist.
    pub fn swap(&mut self, a: usize, b: usize) {
        match (a, b) {
            (0, 0) => {}
            (0, other) | (other, 0) => std::mem::swap(&mut self.first, &mut self.others[other - 1]),
            _ => self.others.swap(a - 1, b - 1),
        }
    }

    /// Consumes the list and returns its values in order.
    pub fn into_values(self) -> impl Iterator<Item = T> {
        once(self.first).chain(self.others)
    }
}

impl<T: Default> FromIterator<T> for DbList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let mut values = values.into_iter();
        Self {
            first: values.next().unwrap_or_default(),
            others: values.collect(),
        }
    }
}

impl<T> Index<usize> for DbList<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, db: usize) -> &T {
        if db == 0 {
            &self.first
        } else {
            &self.others[db - 1]
        }
    }
}

impl<T> IndexMut<usize> for DbList<T> {
    #[inline(always)]
    fn index_mut(&mut self, db: usize) -> &mut T {
        if db == 0 {
            &mut self.first
        } else {
            &mut self.others[db - 1]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_vector() {
        let (mut list, mut model): (DbList<u8>, Vec<u8>) = ((0..4).collect(), (0..4).collect());
        for (a, b) in (0..4).flat_map(|a| (0..4).map(move |b| (a, b))) {
            list.swap(a, b);
            model.swap(a, b);
            assert!(list.iter().eq(&model) && list[a] == model[a]);
            assert_eq!(list.get_mut(a + b), model.get_mut(a + b));
        }
        assert!(list.into_values().eq(model));
    }
}
