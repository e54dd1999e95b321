//! The sum, mean, extremes and variance of a series of numbers, in constant space. Two summaries can be merged.

use serde::{Deserialize, Serialize};

use crate::value::RowValue;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum NumberStatistic {
    Sum,
    Average,
    Minimum,
    Maximum,
    /// The sample standard deviation, which divides by `count - 1`.
    StandardDeviation,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct NumberSummary {
    count: f64,
    sum: f64,
    /// The accumulated rounding error of `sum` (Neumaier summation). It makes the sum nearly independent of row order.
    sum_error: f64,
    /// The lowest number, and its rounding error if it is a large integer.
    minimum: (f64, f64),
    maximum: (f64, f64),
    has_large_integer: bool,
    mean: f64,
    /// The sum of the squared differences from `mean`.
    squares: f64,
}

impl NumberSummary {
    pub const EMPTY: Self = Self {
        count: 0.0,
        sum: 0.0,
        sum_error: 0.0,
        minimum: (f64::INFINITY, 0.0),
        maximum: (f64::NEG_INFINITY, 0.0),
        has_large_integer: false,
        mean: 0.0,
        squares: 0.0,
    };

    /// Adds a number, or a string that holds one. Ignores other values.
    pub fn add(&mut self, value: &RowValue) {
        let Some(value) = value.numeric() else { return };
        let (number, error) = (value.number().unwrap_or_default(), value.rounding_error());
        self.merge(&Self {
            count: 1.0,
            sum: number,
            sum_error: error,
            minimum: (number, error),
            maximum: (number, error),
            has_large_integer: matches!(value, RowValue::Integer(_)),
            mean: number,
            ..Self::EMPTY
        });
    }

    /// Merges `other` into this summary. The variance update follows Chan, Golub and LeVeque, "Updating formulae and a
    /// pairwise algorithm for computing sample variances" (1979).
    pub fn merge(&mut self, other: &Self) {
        if other.count == 0.0 {
            return;
        }
        let sum = self.sum + other.sum;
        if sum.is_finite() {
            let (large, small) = if self.sum.abs() >= other.sum.abs() {
                (self.sum, other.sum)
            } else {
                (other.sum, self.sum)
            };
            self.sum_error += (large - sum) + small + other.sum_error;
        }
        self.sum = sum;
        if other.minimum < self.minimum {
            self.minimum = other.minimum;
        }
        if other.maximum > self.maximum {
            self.maximum = other.maximum;
        }
        self.has_large_integer |= other.has_large_integer;
        let share = other.count / (self.count + other.count);
        let shift = other.mean - self.mean;
        self.squares += other.squares + self.count * share * shift * shift;
        self.mean += shift * share;
        self.count += other.count;
    }

    pub fn get(&self, statistic: NumberStatistic) -> RowValue {
        match statistic {
            NumberStatistic::Sum => self.corrected((self.sum, self.sum_error)),
            NumberStatistic::Average => RowValue::Number((self.sum + self.sum_error) / self.count),
            NumberStatistic::Minimum => self.corrected(self.minimum),
            NumberStatistic::Maximum => self.corrected(self.maximum),
            NumberStatistic::StandardDeviation if self.count < 2.0 => RowValue::Number(0.0),
            NumberStatistic::StandardDeviation => {
                RowValue::Number((self.squares / (self.count - 1.0)).sqrt())
            }
        }
    }

    /// Adds a number and its rounding error, without rounding again if the result can be a large integer.
    fn corrected(&self, (number, error): (f64, f64)) -> RowValue {
        let is_integer = |part: f64| part.fract() == 0.0 && part.abs() < 1e30;
        match self.has_large_integer && is_integer(number) && is_integer(error) {
            true => RowValue::from_integer(number as i128 + error as i128),
            false => RowValue::Number(number + error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statistic(numbers: &[f64], statistic: NumberStatistic) -> f64 {
        let mut summary = NumberSummary::EMPTY;
        numbers
            .iter()
            .for_each(|&number| summary.add(&RowValue::Number(number)));
        summary.get(statistic).number().unwrap()
    }

    #[test]
    fn a_sum_keeps_small_terms() {
        assert_eq!(statistic(&[1e17, 1.0, -1e17], NumberStatistic::Sum), 1.0);
        assert_eq!(
            statistic(&[1.0, f64::INFINITY, 1.0], NumberStatistic::Sum),
            f64::INFINITY
        );
    }

    #[test]
    fn the_deviation_of_large_numbers_is_accurate() {
        let numbers = [1e12 + 1.0, 1e12 + 2.0, 1e12 + 3.0];
        assert_eq!(statistic(&numbers, NumberStatistic::StandardDeviation), 1.0);
        assert_eq!(statistic(&[0.1; 7], NumberStatistic::StandardDeviation), 0.0);
    }
}
