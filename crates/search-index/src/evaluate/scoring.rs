//! The score of a matching document, and its explanation. docs/guide/search.md lists the formulas.
//!
//! A score is the relevance of the query's words, times the document's own score, divided by a distance penalty.
//!
//! Must not know: other documents. Their statistics arrive as an average length and as the IDF of each form.

use super::condition::BoundCondition;
use super::select::ConditionEvaluator;
use super::term_set::{TermSet, WeightedForm};
use crate::statistics::WordForm;
use crate::store::DocumentId;
use crate::{QueryTimeout, ScoreExplanation, Scorer};

/// Okapi BM25's `k1`. A higher value lets repetitions of a word count for more.
const K1: f64 = 1.2;

/// Okapi BM25's `b`. It ranges from 0, which ignores a document's length, to 1.
const B: f64 = 0.75;

/// `k1` for the legacy BM25 scorer. Rounded to `f32` to reproduce Redis's scores, which clients compare exactly.
const LEGACY_K1: f64 = 1.2_f32 as f64;

/// Scores the matches of one query in one partition.
pub(super) struct DocumentScorer<'a> {
    evaluator: ConditionEvaluator<'a>,
    root: &'a BoundCondition<'a>,
    scorer: Scorer,
    average_length: f64,
    ignores_frequencies: bool,
    penalizes_distance: bool,
}

/// Computes the relevance of the parts of a query for one document.
struct DocumentRelevance<'a> {
    query: &'a DocumentScorer<'a>,
    document: DocumentId,
    curve: FrequencyCurve,
}

/// Converts the frequency of a word in one document to the factor by which its IDF is multiplied.
#[derive(Clone, Copy)]
enum FrequencyCurve {
    Linear {
        divisor: f64,
    },
    /// Approaches `limit`, and reaches half of it at the frequency `midpoint`.
    Saturating {
        limit: f64,
        midpoint: f64,
    },
}

/// Whether the document is already known to match a condition, so that the check can be skipped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MatchKnowledge {
    Matches,
    Unknown,
}

/// Returns the IDF of a term that occurs in `matching` documents out of a total of `documents`.
pub(super) fn inverse_document_frequency(scorer: Scorer, documents: u64, matching: u64) -> f64 {
    match scorer {
        Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh { .. } => {
            let others = documents.saturating_sub(matching);
            ((others as f64 + 0.5) / (matching as f64 + 0.5)).ln_1p()
        }
        Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm => {
            let rarity = documents.saturating_add(1) / matching.max(1);
            rarity.saturating_add(1).ilog2().into()
        }
        Scorer::DisMax | Scorer::DocScore => 1.0,
    }
}

impl<'a> DocumentScorer<'a> {
    pub(super) fn new(
        evaluator: ConditionEvaluator<'a>,
        root: &'a BoundCondition<'a>,
        scorer: Scorer,
        average_length: f64,
    ) -> Self {
        let flags = &evaluator.content.definition().flags;
        let uses_positions = matches!(scorer, Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm);
        Self {
            evaluator,
            root,
            scorer,
            average_length,
            ignores_frequencies: flags.no_frequencies,
            penalizes_distance: uses_positions && !flags.no_offsets && count_words(root) > 1,
        }
    }

    /// Returns the score of a document that matches the query. It is never NaN.
    ///
    /// For BM25STD.NORM, the caller must still divide by the highest score.
    #[inline]
    pub(super) fn score(&self, document: DocumentId) -> Result<f64, QueryTimeout> {
        if self.scorer == Scorer::DocScore {
            return Ok(self.own_score(document));
        }
        let mut score = self.relevance(document).of(self.root, MatchKnowledge::Matches)?;
        if self.scorer != Scorer::DisMax {
            score *= self.own_score(document);
        }
        if self.penalizes_distance {
            score /= self.evaluator.distance_penalty(self.root, document)?;
        }
        if let Scorer::Bm25StdTanh { factor } = self.scorer {
            score = (score / f64::from(factor.max(1))).tanh();
        }
        // Extreme weights can overflow, and infinity times zero is NaN.
        Ok(if score.is_nan() { 0.0 } else { score })
    }

    /// Explains the result of [`Self::score`].
    pub(super) fn explain(&self, document: DocumentId) -> Result<ScoreExplanation, QueryTimeout> {
        let own_score = self.own_score(document);
        let mut product = format!("relevance * document score {own_score}");
        if self.penalizes_distance {
            let penalty = self.evaluator.distance_penalty(self.root, document)?;
            product = format!("{product} / distance penalty {penalty}");
        }
        let formula = match self.scorer {
            Scorer::Bm25Std => format!("BM25STD: {product}"),
            Scorer::Bm25StdNorm => {
                format!("BM25STD.NORM before the division by the highest score: {product}")
            }
            Scorer::Bm25StdTanh { factor } => format!("BM25STD.TANH: tanh({product} / {})", factor.max(1)),
            Scorer::Bm25 => format!("BM25: {product}"),
            Scorer::TfIdf => format!("TFIDF: {product}"),
            Scorer::TfIdfDocNorm => format!("TFIDF.DOCNORM: {product}"),
            Scorer::DisMax => "DISMAX: relevance".to_owned(),
            Scorer::DocScore => return Ok(step(own_score, "DOCSCORE: document score", Vec::new())),
        };
        let relevance = self.relevance(document).explain(self.root)?;
        Ok(step(self.score(document)?, &formula, vec![relevance]))
    }

    #[inline]
    fn own_score(&self, document: DocumentId) -> f64 {
        self.evaluator.content.documents().ranking(document).score.into()
    }

    #[inline]
    fn relevance(&self, document: DocumentId) -> DocumentRelevance<'_> {
        DocumentRelevance {
            query: self,
            document,
            curve: self.curve(document),
        }
    }

    #[inline]
    fn curve(&self, document: DocumentId) -> FrequencyCurve {
        let documents = self.evaluator.content.documents();
        let length = f64::from(documents.ranking(document).length);
        match self.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh { .. } => {
                let relative_length = match self.average_length > 0.0 {
                    true => length / self.average_length,
                    false => 1.0,
                };
                FrequencyCurve::Saturating {
                    limit: K1 + 1.0,
                    midpoint: K1 * (1.0 - B + B * relative_length),
                }
            }
            // In Redis's replies, this scorer depends on the average length but not on the document's length.
            Scorer::Bm25 => FrequencyCurve::Saturating {
                limit: 1.0,
                midpoint: LEGACY_K1 * (1.0 + self.average_length) / 2.0,
            },
            Scorer::TfIdf if self.ignores_frequencies => FrequencyCurve::linear(1.0),
            Scorer::TfIdf => FrequencyCurve::linear(documents.details(document).highest_frequency.into()),
            Scorer::TfIdfDocNorm => FrequencyCurve::linear(length),
            Scorer::DisMax | Scorer::DocScore => FrequencyCurve::linear(1.0),
        }
    }
}

impl DocumentRelevance<'_> {
    /// Returns the relevance of a condition, which is 0 if the document does not meet it.
    fn of(&self, condition: &BoundCondition<'_>, known: MatchKnowledge) -> Result<f64, QueryTimeout> {
        let evaluator = self.query.evaluator;
        evaluator.deadline.spend(1)?;
        match condition {
            BoundCondition::Words(terms) => self.of_word(terms),
            BoundCondition::All => Ok(self.curve.at(1.0)),
            BoundCondition::Intersection(children, _) => {
                if known == MatchKnowledge::Unknown && !evaluator.matches(condition, self.document)? {
                    return Ok(0.0);
                }
                (children.iter()).try_fold(0.0, |sum, child| {
                    Ok(sum + self.of(child, MatchKnowledge::Matches)?)
                })
            }
            BoundCondition::Union(children) => children.iter().try_fold(0.0, |total, child| {
                let relevance = self.of(child, MatchKnowledge::Unknown)?;
                Ok(combine(total, relevance, self.query.scorer == Scorer::DisMax))
            }),
            BoundCondition::Optional(child) => self.of(child, MatchKnowledge::Unknown),
            BoundCondition::Weighted(weight, child) => Ok(weight * self.of(child, known)?),
            BoundCondition::Nothing
            | BoundCondition::Tags(_)
            | BoundCondition::Numbers(_)
            | BoundCondition::Listed(_)
            | BoundCondition::Not(_) => Ok(0.0),
        }
    }

    #[inline]
    fn of_word(&self, terms: &TermSet<'_>) -> Result<f64, QueryTimeout> {
        let frequencies = terms.frequencies(self.document, self.query.evaluator.deadline)?;
        let only_best = self.counts_only_best_form(terms);
        Ok(frequencies.iter().fold(0.0, |total, &(form, frequency)| {
            let relevance = terms.forms[form].idf * self.curve.at(self.counted(frequency));
            combine(total, relevance, only_best)
        }))
    }

    /// Returns `true` if only the best-scoring form counts, as with DISMAX and with the expansions of a pattern.
    /// Otherwise the scores of a word and its stem are summed, so that exact matches rank first.
    #[inline]
    fn counts_only_best_form(&self, terms: &TermSet<'_>) -> bool {
        let is_expansion = |weighted: &WeightedForm| matches!(weighted.form, WordForm::Expansion(_));
        self.query.scorer == Scorer::DisMax || terms.forms.first().is_some_and(is_expansion)
    }

    #[inline]
    fn counted(&self, frequency: f64) -> f64 {
        if self.query.ignores_frequencies {
            1.0
        } else {
            frequency
        }
    }

    /// Explains the relevance of `condition`. Each value comes from [`Self::of`], so it always agrees with the score.
    fn explain(&self, condition: &BoundCondition<'_>) -> Result<ScoreExplanation, QueryTimeout> {
        if !self.query.evaluator.matches(condition, self.document)? {
            return Ok(step(0.0, "no match", Vec::new()));
        }
        let children = || -> Result<Vec<_>, QueryTimeout> {
            condition
                .children()
                .iter()
                .map(|child| self.explain(child))
                .collect()
        };
        let (formula, inputs) = match condition {
            BoundCondition::Words(terms) => {
                let operation = operation_name(self.counts_only_best_form(terms));
                (
                    format!("{operation} of the forms of a word"),
                    self.explain_forms(terms)?,
                )
            }
            BoundCondition::All => (format!("any document: {}", self.curve.describe(1.0)), Vec::new()),
            BoundCondition::Intersection(..) => ("sum of the required parts".to_owned(), children()?),
            BoundCondition::Union(_) => {
                let operation = operation_name(self.query.scorer == Scorer::DisMax);
                (format!("{operation} of the alternatives"), children()?)
            }
            BoundCondition::Optional(_) => ("optional part".to_owned(), children()?),
            BoundCondition::Weighted(weight, _) => (format!("weight {weight} * part"), children()?),
            BoundCondition::Nothing
            | BoundCondition::Tags(_)
            | BoundCondition::Numbers(_)
            | BoundCondition::Listed(_)
            | BoundCondition::Not(_) => ("filter".to_owned(), Vec::new()),
        };
        Ok(step(
            self.of(condition, MatchKnowledge::Matches)?,
            &formula,
            inputs,
        ))
    }

    fn explain_forms(&self, terms: &TermSet<'_>) -> Result<Vec<ScoreExplanation>, QueryTimeout> {
        let frequencies = terms.frequencies(self.document, self.query.evaluator.deadline)?;
        let steps = frequencies.iter().map(|&(position, frequency)| {
            let WeightedForm { form, idf } = &terms.forms[position];
            let kind = match form {
                WordForm::Term(_) | WordForm::Expansion(_) => "term",
                WordForm::Stem { .. } => "stem",
                WordForm::Sound(_) => "sound",
                WordForm::FurtherExpansions => "further terms",
            };
            let text = String::from_utf8_lossy(form.text());
            let frequency = self.counted(frequency);
            let formula = format!("{kind} {text:?}: IDF {idf} * {}", self.curve.describe(frequency));
            step(idf * self.curve.at(frequency), &formula, Vec::new())
        });
        Ok(steps.collect())
    }
}

impl FrequencyCurve {
    /// Creates a linear curve. A `divisor` of 0 is replaced by 1, because `*` also matches documents without words.
    #[inline]
    fn linear(divisor: f64) -> Self {
        Self::Linear {
            divisor: if divisor > 0.0 { divisor } else { 1.0 },
        }
    }

    #[inline]
    fn at(self, frequency: f64) -> f64 {
        match self {
            Self::Linear { divisor } => frequency / divisor,
            Self::Saturating { limit, midpoint } => limit * frequency / (frequency + midpoint),
        }
    }

    fn describe(self, frequency: f64) -> String {
        match self {
            Self::Linear { divisor } => format!("frequency {frequency} / {divisor}"),
            Self::Saturating { limit, midpoint } => {
                format!("{limit} * frequency {frequency} / ({frequency} + length factor {midpoint})")
            }
        }
    }
}

/// Counts the words in `condition`, excluding negated words.
fn count_words(condition: &BoundCondition<'_>) -> usize {
    if matches!(condition, BoundCondition::Not(_)) {
        return 0;
    }
    let below: usize = condition.children().iter().map(count_words).sum();
    below + usize::from(matches!(condition, BoundCondition::Words(_)))
}

#[inline]
fn combine(total: f64, relevance: f64, only_best: bool) -> f64 {
    if only_best {
        total.max(relevance)
    } else {
        total + relevance
    }
}

fn operation_name(only_best: bool) -> &'static str {
    if only_best { "maximum" } else { "sum" }
}

fn step(value: f64, formula: &str, children: Vec<ScoreExplanation>) -> ScoreExplanation {
    ScoreExplanation {
        text: format!("{value} = {formula}"),
        children,
    }
}
