//! The databases of one stripe.
//!
//! Must not know: what a database contains.

use std::iter::{Chain, Once, once};
use std::ops::{Index, IndexMut};
use std::slice::Iter;

/// One value per database, indexed by database number. Most clients use database 0, so its value is stored inline,
/// next to the stripe's lock. That saves a cache miss in each lookup.
///
/// The other values are created by the first mutable access to them or to a higher number. Until then they read as
/// `T::default()`, and iterators leave them out. Fifteen unused databases in 512 stripes would take 1 MB.
#[derive(Debug, Default)]
#[repr(C)]
pub struct DbList<T> {
    first: T,
    others: Vec<T>,
    /// Stands for every value that has not been created. `None` if there is only one database.
    unused: Option<Box<T>>,
    highest: usize,
}

impl<T: Default> DbList<T> {
    /// Creates a list of `len` default values, but of at least one.
    pub fn new(len: usize) -> Self {
        Self {
            unused: (len > 1).then(Box::default),
            highest: len.saturating_sub(1),
            ..Self::default()
        }
    }

    /// Returns the number of databases, whether or not their values have been created.
    #[expect(clippy::len_without_is_empty, reason = "database 0 always exists")]
    pub fn len(&self) -> usize {
        self.highest + 1
    }

    /// Returns the value of a database, or `None` if it has not been created.
    pub fn get_mut(&mut self, db: usize) -> Option<&mut T> {
        (db <= self.others.len()).then(|| &mut self[db])
    }

    /// Iterates over the created values. They belong to the lowest numbers, in order.
    pub fn iter(&self) -> Chain<Once<&T>, Iter<'_, T>> {
        once(&self.first).chain(&self.others)
    }

    /// Iterates like [`Self::iter`], with mutable access.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        once(&mut self.first).chain(&mut self.others)
    }

    /// Returns a list of the same length, with the result of `convert` for each created value.
    pub fn map(&self, convert: impl Fn(&T) -> T) -> Self {
        Self {
            first: convert(&self.first),
            others: self.others.iter().map(convert).collect(),
            ..Self::new(self.len())
        }
    }

    /// Exchanges the values of two databases.
    ///
    /// # Panics
    /// Panics if one of them does not exist.
    pub fn swap(&mut self, a: usize, b: usize) {
        self.create_up_to(a.max(b));
        match (a, b) {
            (0, 0) => {}
            (0, other) | (other, 0) => std::mem::swap(&mut self.first, &mut self.others[other - 1]),
            _ => self.others.swap(a - 1, b - 1),
        }
    }

    /// Consumes the list and returns its created values in order.
    pub fn into_values(self) -> impl Iterator<Item = T> {
        once(self.first).chain(self.others)
    }

    #[cold]
    fn create_up_to(&mut self, db: usize) {
        assert!(db <= self.highest, "no such database");
        if db > self.others.len() {
            self.others.reserve_exact(db - self.others.len());
            self.others.resize_with(db, T::default);
        }
    }

    #[cold]
    fn unused(&self, db: usize) -> &T {
        let unused = self.unused.as_deref().filter(|_| db <= self.highest);
        unused.expect("callers check the database number")
    }
}

impl<T: Default> Index<usize> for DbList<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, db: usize) -> &T {
        if db == 0 {
            &self.first
        } else {
            self.others.get(db - 1).unwrap_or_else(|| self.unused(db))
        }
    }
}

impl<T: Default> IndexMut<usize> for DbList<T> {
    #[inline(always)]
    fn index_mut(&mut self, db: usize) -> &mut T {
        if db == 0 {
            return &mut self.first;
        }
        if db > self.others.len() {
            self.create_up_to(db);
        }
        &mut self.others[db - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_vector() {
        let (mut list, mut model): (DbList<u8>, Vec<u8>) = (DbList::new(4), (0..4).collect());
        (0..4).for_each(|db| list[usize::from(db)] = db);
        for (a, b) in (0..4).flat_map(|a| (0..4).map(move |b| (a, b))) {
            list.swap(a, b);
            model.swap(a, b);
            assert!(list.iter().eq(&model) && list[a] == model[a]);
            assert_eq!(list.get_mut(a + b), model.get_mut(a + b));
        }
        assert!(list.into_values().eq(model));
    }

    #[test]
    fn only_mutable_access_creates_values() {
        let mut list = DbList::<u8>::new(16);
        assert_eq!((list[15], list.iter().count(), list.len()), (0, 1, 16));
        list[2] = 7;
        list.swap(2, 4);
        assert!(list.map(|value| value + 1).iter().eq(&[1, 1, 1, 1, 8]));
        assert_eq!((list[5], list.get_mut(5)), (0, None));
    }
}
