//! JSON arrays. An array of floats, such as an embedding, is packed into 4 or 8 bytes per element. Packing is lossless.

use std::ops::Range;

use holdfast_storage::encoding::size_class::round_up;

use super::{JsonNode, JsonNumber, JsonValue, NODE_WEIGHT, REFERENCE_COUNT_BYTES};

/// A JSON array.
#[derive(Clone, Debug)]
pub struct JsonArray(ArrayStorage);

#[derive(Clone, Debug)]
enum ArrayStorage {
    /// Floats that fit in an `f32` without loss of precision.
    Singles(Vec<f32>),
    Doubles(Vec<f64>),
    Values(Vec<JsonValue>),
}

/// Evaluates `$expression` with `$vector` bound to the inner `Vec`, whichever variant `$storage` is.
macro_rules! with_vector {
    ($storage:expr, $vector:ident => $expression:expr) => {
        match $storage {
            ArrayStorage::Singles($vector) => $expression,
            ArrayStorage::Doubles($vector) => $expression,
            ArrayStorage::Values($vector) => $expression,
        }
    };
}

impl JsonArray {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        with_vector!(&self.0, elements => elements.len())
    }

    /// Returns `true` if the array has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the elements.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = JsonNode<'_>> + Clone {
        (0..self.len()).map(|index| self.at(index))
    }

    /// Creates an array in the smallest representation, without spare capacity.
    pub(crate) fn new(mut values: Vec<JsonValue>) -> Self {
        Self(if values.iter().all(|value| single(value).is_some()) {
            ArrayStorage::Singles(pack(&values, single))
        } else if values.iter().all(|value| double(value).is_some()) {
            ArrayStorage::Doubles(pack(&values, double))
        } else {
            values.shrink_to_fit();
            ArrayStorage::Values(values)
        })
    }

    /// Returns an element. Panics if `index` is out of range.
    pub(crate) fn at(&self, index: usize) -> JsonNode<'_> {
        match &self.0 {
            ArrayStorage::Singles(floats) => JsonNode::Number(JsonNumber::Float(floats[index].into())),
            ArrayStorage::Doubles(floats) => JsonNode::Number(JsonNumber::Float(floats[index])),
            ArrayStorage::Values(values) => values[index].node(),
        }
    }

    /// Returns clones of some elements.
    pub(crate) fn values(&self, range: Range<usize>) -> impl Iterator<Item = JsonValue> {
        range.map(|index| match &self.0 {
            ArrayStorage::Values(values) => values[index].clone(),
            ArrayStorage::Singles(_) | ArrayStorage::Doubles(_) => JsonValue::copy_of(self.at(index)),
        })
    }

    /// Calls `change` on an element. Panics if `index` is out of range.
    pub(crate) fn update<R>(&mut self, index: usize, change: impl FnOnce(&mut JsonValue) -> R) -> R {
        let mut element = JsonValue::Float(match &mut self.0 {
            ArrayStorage::Singles(floats) => floats[index].into(),
            ArrayStorage::Doubles(floats) => floats[index],
            ArrayStorage::Values(values) => return change(&mut values[index]),
        });
        let result = change(&mut element);
        self.splice(index..index + 1, &[element]);
        result
    }

    /// Replaces the elements in `range` with `values`.
    pub(crate) fn splice(&mut self, range: Range<usize>, values: &[JsonValue]) {
        values.iter().for_each(|value| self.widen_for(value));
        match &mut self.0 {
            ArrayStorage::Singles(floats) => drop(floats.splice(range, pack(values, single))),
            ArrayStorage::Doubles(floats) => drop(floats.splice(range, pack(values, double))),
            ArrayStorage::Values(elements) => drop(elements.splice(range, values.iter().cloned())),
        }
        self.release_spare_capacity();
    }

    /// Removes the elements at `positions`, which must be sorted and unique.
    pub(crate) fn remove(&mut self, positions: &[usize]) {
        if let [position] = *positions {
            return self.splice(position..position + 1, &[]);
        }
        let mut keep = super::keep_all_except(positions);
        with_vector!(&mut self.0, elements => elements.retain(|_| keep()));
        self.release_spare_capacity();
    }

    pub(super) fn elements_weight(&self) -> usize {
        match &self.0 {
            ArrayStorage::Singles(_) | ArrayStorage::Doubles(_) => self.len() * NODE_WEIGHT,
            ArrayStorage::Values(values) => values.iter().map(|value| value.node().weight()).sum(),
        }
    }

    /// See [`JsonNode::own_bytes`].
    pub(super) fn own_bytes(&self) -> usize {
        let elements = match &self.0 {
            ArrayStorage::Singles(floats) => floats.capacity() * size_of::<f32>(),
            ArrayStorage::Doubles(floats) => floats.capacity() * size_of::<f64>(),
            ArrayStorage::Values(values) => values.capacity() * size_of::<JsonValue>(),
        };
        REFERENCE_COUNT_BYTES + size_of::<Self>() + round_up(elements)
    }

    /// Returns the sum of [`JsonNode::heap_bytes`] over the elements.
    pub(super) fn elements_bytes(&self) -> usize {
        match &self.0 {
            ArrayStorage::Singles(_) | ArrayStorage::Doubles(_) => 0,
            ArrayStorage::Values(values) => values.iter().map(|value| value.node().heap_bytes()).sum(),
        }
    }

    /// Converts the storage to a wider representation if the current representation cannot hold `value`.
    fn widen_for(&mut self, value: &JsonValue) {
        if let ArrayStorage::Singles(floats) = &self.0
            && single(value).is_none()
        {
            self.0 = ArrayStorage::Doubles(floats.iter().copied().map(f64::from).collect());
        }
        if let ArrayStorage::Doubles(floats) = &self.0
            && double(value).is_none()
        {
            self.0 = ArrayStorage::Values(floats.iter().copied().map(JsonValue::Float).collect());
        }
    }

    fn release_spare_capacity(&mut self) {
        with_vector!(&mut self.0, elements => if elements.len() < elements.capacity() / 4 {
            elements.shrink_to(elements.len() * 2);
        });
    }
}

fn pack<T>(values: &[JsonValue], convert: impl Fn(&JsonValue) -> Option<T>) -> Vec<T> {
    let packed = values
        .iter()
        .map(|value| convert(value).expect("the caller checked each value"));
    packed.collect()
}

fn single(value: &JsonValue) -> Option<f32> {
    double(value)
        .filter(|&float| f64::from(float as f32) == float)
        .map(|float| float as f32)
}

fn double(value: &JsonValue) -> Option<f64> {
    if let JsonValue::Float(float) = value {
        Some(*float)
    } else {
        None
    }
}
