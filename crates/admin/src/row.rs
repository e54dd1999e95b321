//! Typed INFO fields and their text form. Must not know: the server.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter};
use std::io::Write;

/// One line of an INFO section.
#[derive(Debug)]
pub enum InfoLine {
    /// A single field, printed as `name:value`.
    Single(InfoRow),
    /// The fields of one database, command, error code or replica, printed as `db0:keys=1,expires=0`.
    Group {
        /// The start of the line's name, such as `db` or `cmdstat_`.
        prefix: &'static str,
        /// The variable part of the line's name, such as `0` in `db0`, or `get` in `cmdstat_get`. An error
        /// code can have any bytes.
        label: Vec<u8>,
        /// The fields, in print order.
        rows: Vec<InfoRow>,
    },
}

/// One field with its description and current value.
#[derive(Debug)]
pub struct InfoRow {
    /// The name that INFO prints.
    pub name: Cow<'static, str>,
    /// How the value changes over time.
    pub kind: InfoKind,
    /// The unit of the value, or `None` for text.
    pub unit: Option<InfoUnit>,
    /// A one-line description for operators.
    pub help: &'static str,
    /// The current value.
    pub value: InfoValue,
}

impl InfoRow {
    /// Returns `true` if the field describes a mechanism of Redis that Holdfast lacks, so that its value never changes.
    /// The help text of such a field starts with "Always".
    pub fn is_constant(&self) -> bool {
        self.help.starts_with("Always")
    }
}

/// The metric type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InfoKind {
    /// A number that only grows, until a restart or CONFIG RESETSTAT.
    Counter,
    /// A number that can rise and fall.
    Gauge,
    /// A name, a state or another value that is not a number.
    Text,
}

/// The unit of a numeric field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InfoUnit {
    /// A count or another number without a unit.
    Number,
    /// 1 for true and 0 for false.
    Flag,
    /// Bytes.
    Bytes,
    /// Days.
    Days,
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
    /// Microseconds.
    Microseconds,
    /// A percentage.
    Percent,
    /// A ratio of two values with the same unit.
    Ratio,
    /// Events per second.
    PerSecond,
    /// Multiples of 1,024 bytes per second.
    KibibytesPerSecond,
}

/// The value of a field.
#[derive(Debug)]
pub enum InfoValue {
    /// An integer, wide enough for both `u64` and `i64`.
    Integer(i128),
    /// A real number and the number of decimal places that INFO prints.
    Decimal(f64, usize),
    /// A real number that INFO prints with two decimal places and a percent sign.
    Percentage(f64),
    /// Text that INFO prints unchanged.
    Text(String),
}

/// The lines of a section under construction.
#[derive(Default)]
pub struct InfoLines(pub Vec<InfoLine>);

impl InfoLines {
    /// Appends one line for each row.
    pub fn extend(&mut self, rows: impl IntoIterator<Item = InfoRow>) {
        self.0.extend(rows.into_iter().map(InfoLine::Single));
    }

    /// Appends one [`InfoLine::Group`].
    pub fn group(&mut self, prefix: &'static str, label: impl Into<Vec<u8>>, rows: Vec<InfoRow>) {
        let label = label.into();
        self.0.push(InfoLine::Group { prefix, label, rows });
    }
}

/// An INFO field that has no help text yet. It is a separate type, so that code that omits the help text does not
/// compile.
pub struct UndescribedRow(InfoRow);

impl UndescribedRow {
    fn new(name: Cow<'static, str>, kind: InfoKind, unit: Option<InfoUnit>, value: InfoValue) -> Self {
        Self(InfoRow {
            name,
            kind,
            unit,
            help: "",
            value,
        })
    }

    /// Adds the help text and returns the finished row.
    pub fn help(self, help: &'static str) -> InfoRow {
        InfoRow { help, ..self.0 }
    }
}

/// Starts a row of kind [`InfoKind::Counter`].
pub fn counter(name: &'static str, unit: InfoUnit, value: impl Into<InfoValue>) -> UndescribedRow {
    UndescribedRow::new(name.into(), InfoKind::Counter, Some(unit), value.into())
}

/// Starts a row of kind [`InfoKind::Gauge`].
pub fn gauge(
    name: impl Into<Cow<'static, str>>,
    unit: InfoUnit,
    value: impl Into<InfoValue>,
) -> UndescribedRow {
    UndescribedRow::new(name.into(), InfoKind::Gauge, Some(unit), value.into())
}

/// Starts a row of kind [`InfoKind::Text`].
pub fn text(name: &'static str, value: impl Into<String>) -> UndescribedRow {
    UndescribedRow::new(name.into(), InfoKind::Text, None, InfoValue::Text(value.into()))
}

/// Returns a value that INFO prints with two decimal places.
pub fn fixed2(value: f64) -> InfoValue {
    InfoValue::Decimal(value, 2)
}

macro_rules! from_integers {
    ($($integer:ty),*) => {$(
        impl From<$integer> for InfoValue {
            fn from(value: $integer) -> Self {
                Self::Integer(value as i128)
            }
        }
    )*};
}

from_integers!(bool, u16, u32, u64, u128, usize, i32, i64, i128);

impl InfoLine {
    /// Appends the line and its line ending to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Single(row) => {
                let _always = write!(out, "{}:{}", row.name, row.value);
            }
            Self::Group { prefix, label, rows } => {
                out.extend(prefix.bytes());
                // Clients take `#` for the start of a comment, and `:` for the end of the name.
                out.extend(label.iter().map(|b| if b"#:".contains(b) { b'_' } else { *b }));
                out.push(b':');
                for (index, row) in rows.iter().enumerate() {
                    let separator = if index == 0 { "" } else { "," };
                    let _always = write!(out, "{separator}{}={}", row.name, row.value);
                }
            }
        }
        out.extend(b"\r\n");
    }
}

impl Display for InfoValue {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(value) => write!(f, "{value}"),
            Self::Decimal(value, places) => write!(f, "{value:.places$}"),
            Self::Percentage(value) => write!(f, "{value:.2}%"),
            Self::Text(value) => f.write_str(value),
        }
    }
}
