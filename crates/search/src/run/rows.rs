//! Matching documents with their loaded values: what one node finds, and how the findings of several nodes merge.
//!
//! Must not know: the keyspace, any single command.

use std::cmp::Ordering;

use holdfast_search_aggregate::RowValue;
use holdfast_search_index::compare_keys;
use holdfast_search_query::analysis::Language;
use serde::{Deserialize, Serialize};

use super::error::QueryError;
use super::outline::Outline;

/// One matching document.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct DocumentRow {
    pub key: Vec<u8>,
    pub score: f64,
    /// The first named vector distance of the query, or 0 if there is none.
    pub distance: f64,
    /// The value of the SORTBY field of FT.SEARCH.
    pub sort_value: RowValue,
    /// One value for each source of the layout.
    pub values: Vec<RowValue>,
    /// All fields of the hash, or the whole JSON document, if the layout asks for them.
    pub content: Vec<(Vec<u8>, RowValue)>,
    /// The calculation of the score, for EXPLAINSCORE.
    pub explanation: Outline<String>,
    /// The language of the document, for HIGHLIGHT and SUMMARIZE. They run on the node that has the key.
    #[serde(skip)]
    pub language: Language,
}

/// The top rows that one node has found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct DocumentRows {
    /// The number of matching documents, including those without a row.
    pub total: u64,
    /// The number of rows at the start that were not loaded, because the offset of LIMIT excludes them.
    pub skipped: usize,
    /// The highest score, if the scorer has divided all scores by it. Otherwise 0.
    pub score_divisor: f64,
    pub rows: Vec<DocumentRow>,
}

/// An order of rows. Ties are ordered as the index orders them: by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowOrder {
    /// Highest score first.
    Score,
    /// Highest score first, and the nearest first among equal scores.
    ScoreThenDistance,
    /// Nearest first.
    Distance,
    /// By the sort value. Rows without one come last.
    Value { descending: bool },
}

impl DocumentRow {
    /// Returns the memory usage of a row that holds only a key and a sort value, in bytes.
    pub fn sorting_bytes(&self) -> usize {
        let text = if let RowValue::Bytes(text) = &self.sort_value {
            text.len()
        } else {
            0
        };
        size_of::<Self>() + self.key.len() + text
    }
}

impl DocumentRows {
    /// Merges the rows of several nodes, and keeps one row per key. If `nearest` is `Some(k)`, keeps only the `k`
    /// nearest rows, sorted by distance. Fails unless each row has `width` values.
    pub fn merge(parts: Vec<Self>, width: usize, nearest: Option<usize>) -> Result<Self, QueryError> {
        let has_several_parts = parts.len() > 1;
        let mut merged = Self {
            score_divisor: parts.iter().map(|part| part.score_divisor).fold(0.0, f64::max),
            ..Self::default()
        };
        for part in parts {
            merged.append(part);
        }
        if merged.rows.iter().any(|row| row.values.len() != width) {
            return Err(QueryError::InvalidPartial);
        }
        if has_several_parts {
            merged.remove_duplicates();
        }
        if let Some(count) = nearest {
            RowOrder::Distance.sort(&mut merged.rows);
            merged.rows.truncate(count);
            merged.total = merged.total.min(count as u64);
        }
        Ok(merged)
    }

    fn append(&mut self, mut part: Self) {
        if part.score_divisor < self.score_divisor {
            let factor = part.score_divisor / self.score_divisor;
            part.rows.iter_mut().for_each(|row| row.score *= factor);
        }
        self.total = self.total.saturating_add(part.total);
        self.skipped = self.skipped.saturating_add(part.skipped);
        self.rows.append(&mut part.rows);
    }

    /// Keeps one row per key. Duplicates occur because a key briefly exists on two nodes during MIGRATE.
    fn remove_duplicates(&mut self) {
        let before = self.rows.len();
        self.rows
            .sort_by(|a, b| compare_keys(&a.key, &b.key).then(b.score.total_cmp(&a.score)));
        self.rows.dedup_by(|a, b| a.key == b.key);
        self.total = self.total.saturating_sub((before - self.rows.len()) as u64);
    }
}

impl RowOrder {
    /// Sorts rows.
    pub fn sort(self, rows: &mut [DocumentRow]) {
        rows.sort_by(|a, b| self.compare(a, b));
    }

    /// Compares two rows. The order is total even if another node sent invalid values, such as NaN.
    pub fn compare(self, a: &DocumentRow, b: &DocumentRow) -> Ordering {
        let by_score = || compare_numbers(b.score, a.score);
        let by_distance = || compare_numbers(a.distance, b.distance);
        let order = match self {
            Self::Score => by_score(),
            Self::ScoreThenDistance => by_score().then_with(by_distance),
            Self::Distance => by_distance(),
            Self::Value { descending } => compare_values(&a.sort_value, &b.sort_value, descending),
        };
        order.then_with(|| compare_keys(&a.key, &b.key))
    }
}

fn compare_values(a: &RowValue, b: &RowValue, descending: bool) -> Ordering {
    let class = |value: &RowValue| match value {
        RowValue::Number(_) | RowValue::Integer(_) => 0,
        RowValue::Bytes(_) => 1,
        RowValue::Missing | RowValue::Null | RowValue::Array(_) | RowValue::Map(_) => 2,
    };
    let order = if class(a) == class(b) && class(a) < 2 {
        a.cmp(b)
    } else {
        return class(a).cmp(&class(b));
    };
    if descending { order.reverse() } else { order }
}

/// Compares two numbers in a total order. Adding zero makes -0 equal to 0.
fn compare_numbers(a: f64, b: f64) -> Ordering {
    (a + 0.0).total_cmp(&(b + 0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is a key, a score and a distance.
    fn part(total: u64, rows: &[(&str, f64, f64)]) -> DocumentRows {
        let row = |&(key, score, distance): &(&str, f64, f64)| DocumentRow {
            key: key.into(),
            score,
            distance,
            ..DocumentRow::default()
        };
        DocumentRows {
            total,
            rows: rows.iter().map(row).collect(),
            ..DocumentRows::default()
        }
    }

    fn keys(rows: &[DocumentRow]) -> Vec<&str> {
        rows.iter().map(|row| str::from_utf8(&row.key).unwrap()).collect()
    }

    #[test]
    fn only_the_nearest_rows_of_all_nodes_are_sorted() {
        let first = part(2, &[("a", 1.0, 0.1), ("b", 9.0, 0.8)]);
        let second = part(2, &[("c", 2.0, 0.2), ("d", 8.0, 0.9)]);
        let mut merged = DocumentRows::merge(vec![first, second], 0, Some(2)).unwrap();
        RowOrder::Score.sort(&mut merged.rows);
        assert_eq!((merged.total, keys(&merged.rows)), (2, vec!["c", "a"]));
    }

    #[test]
    fn a_key_on_two_nodes_counts_once() {
        let parts = vec![
            part(5, &[("a", 1.0, 0.0), ("b", 1.0, 0.0)]),
            part(1, &[("a", 1.0, 0.0)]),
        ];
        let merged = DocumentRows::merge(parts, 0, None).unwrap();
        assert_eq!((merged.total, keys(&merged.rows)), (5, vec!["a", "b"]));
    }

    #[test]
    fn normalized_scores_are_divided_by_the_highest_score_of_all_nodes() {
        let mut parts = vec![part(1, &[("a", 1.0, 0.0)]), part(1, &[("b", 1.0, 0.0)])];
        (parts[0].score_divisor, parts[1].score_divisor) = (2.0, 8.0);
        let merged = DocumentRows::merge(parts, 0, None).unwrap();
        assert_eq!([merged.rows[0].score, merged.rows[1].score], [0.25, 1.0]);
    }

    #[test]
    fn invalid_parts_do_not_panic() {
        let parts = || {
            vec![
                part(u64::MAX, &[("a", f64::NAN, f64::NAN)]),
                part(7, &[("b", 1.0, 1.0)]),
            ]
        };
        assert!(matches!(
            DocumentRows::merge(parts(), 1, None),
            Err(QueryError::InvalidPartial)
        ));
        assert_eq!(DocumentRows::merge(parts(), 0, Some(1)).unwrap().total, 1);
    }

    #[test]
    fn rows_without_a_sort_value_come_last_in_both_directions() {
        let mut rows = part(3, &[("a", 0.0, 0.0), ("b", 0.0, 0.0), ("c", 0.0, 0.0)]).rows;
        (rows[1].sort_value, rows[2].sort_value) = (RowValue::Number(1.0), RowValue::Number(2.0));
        RowOrder::Value { descending: false }.sort(&mut rows);
        assert_eq!(keys(&rows), ["b", "c", "a"]);
        RowOrder::Value { descending: true }.sort(&mut rows);
        assert_eq!(keys(&rows), ["c", "b", "a"]);
    }
}
