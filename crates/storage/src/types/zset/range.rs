//! The bounds of score ranges and lexicographic ranges. These types only compare a score or member with a bound, so
//! they work with any encoding.

/// A score range for ZRANGEBYSCORE and related commands. An unbounded end is represented by an infinity.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ScoreRange {
    /// The lowest score.
    pub min: f64,
    /// True if `min` is exclusive.
    pub min_excl: bool,
    /// The highest score.
    pub max: f64,
    /// True if `max` is exclusive.
    pub max_excl: bool,
}

impl ScoreRange {
    /// Every score.
    pub const ALL: Self = Self {
        min: f64::NEG_INFINITY,
        min_excl: false,
        max: f64::INFINITY,
        max_excl: false,
    };

    /// Returns `true` if `score` is below the range.
    pub(super) fn starts_after(&self, score: f64) -> bool {
        if self.min_excl {
            score <= self.min
        } else {
            score < self.min
        }
    }

    /// Returns `true` if `score` satisfies the upper bound.
    pub(super) fn ends_after(&self, score: f64) -> bool {
        if self.max_excl {
            score < self.max
        } else {
            score <= self.max
        }
    }
}

/// One end of a member range for ZRANGEBYLEX and related commands. Members are compared byte by byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// `-`: before every member.
    NegInf,
    /// `+`: after every member.
    PosInf,
    /// `[bytes`: an inclusive bound.
    Incl(&'a [u8]),
    /// `(bytes`: an exclusive bound.
    Excl(&'a [u8]),
}

impl LexBound<'_> {
    /// Returns `true` if `member` sorts before the range whose lower bound is `self`.
    pub(super) fn starts_after(&self, member: &[u8]) -> bool {
        match self {
            LexBound::NegInf => false,
            LexBound::PosInf => true,
            LexBound::Incl(bound) => member < *bound,
            LexBound::Excl(bound) => member <= *bound,
        }
    }

    /// Treats `self` as an upper bound, and returns `true` if `member` satisfies it.
    pub(super) fn ends_after(&self, member: &[u8]) -> bool {
        match self {
            LexBound::NegInf => false,
            LexBound::PosInf => true,
            LexBound::Incl(bound) => member <= *bound,
            LexBound::Excl(bound) => member < *bound,
        }
    }
}
