//! Parses untrusted paths. The grammar is that of RFC 9535, with these additions from Redis:
//!
//! - A legacy path has no `$`, and may omit its first dot. `.` is the root.
//! - An unquoted name may start with a digit and may contain some punctuation: `$.2024-01`.
//! - A dot may precede a bracket: `$.[0]`.
//! - `text =~ pattern` means `search(text, pattern)`.

use smallvec::{SmallVec, smallvec};

use super::syntax::{
    NestedPath, PathComparison, PathOperand, PathSegment, PathSelector, PathSlice, PathTest, PatternMode,
};
use crate::text::TextScanner;
use crate::value::{JsonString, JsonValue};

const MAX_PATH_BYTES: usize = 1 << 20;
/// Maximum nesting depth of filters, parentheses and function calls.
const MAX_NESTING: usize = 32;
/// The largest index that RFC 9535 allows.
const MAX_INDEX: u64 = (1 << 53) - 1;

/// The comparison operators, in matching order: `<=` and `>=` must be tried before `<` and `>`.
const COMPARISONS: [(&str, PathComparison); 6] = [
    ("==", PathComparison::Equal),
    ("!=", PathComparison::NotEqual),
    ("<=", PathComparison::LessOrEqual),
    (">=", PathComparison::GreaterOrEqual),
    ("<", PathComparison::Less),
    (">", PathComparison::Greater),
];

/// The text is not a valid path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("JSON Path error: {problem} at position {offset}")]
pub struct PathSyntaxError {
    problem: &'static str,
    offset: usize,
}

type PathResult<T> = Result<T, &'static str>;

/// Returns the segments, and `true` if the path has the legacy syntax.
pub(super) fn parse(bytes: &[u8]) -> Result<(Vec<PathSegment>, bool), PathSyntaxError> {
    let error = |problem, offset| PathSyntaxError { problem, offset };
    if bytes.len() > MAX_PATH_BYTES {
        return Err(error("the path is too long", MAX_PATH_BYTES));
    }
    let text = str::from_utf8(bytes).map_err(|invalid| error("invalid UTF-8", invalid.valid_up_to()))?;
    let is_legacy = !text.starts_with('$') || bytes.get(1).copied().is_some_and(is_name_byte);
    let mut parser = PathParser {
        input: TextScanner { text, offset: 0 },
        nesting: 0,
    };
    let segments = parser
        .path(is_legacy)
        .map_err(|problem| error(problem, parser.input.offset))?;
    Ok((segments, is_legacy))
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_-$@#%/:^~+`".contains(&byte)
}

struct PathParser<'a> {
    input: TextScanner<'a>,
    nesting: usize,
}

/// A parsed term of a filter. Whether it is used as a test or as an operand depends on the surrounding operators.
enum PathTerm {
    Path(NestedPath),
    Operand(PathOperand),
    Test(PathTest),
}

impl PathParser<'_> {
    fn path(&mut self, is_legacy: bool) -> PathResult<Vec<PathSegment>> {
        let mut segments = Vec::new();
        if !is_legacy || self.input.text == "." {
            self.input.offset = 1;
        } else if self.input.peek() != Some(b'.') {
            segments.push(self.segment(false)?);
        }
        self.segments(&mut segments)?;
        self.input
            .peek()
            .map_or(Ok(segments), |_| Err("expected `.` or `[`"))
    }

    fn segments(&mut self, segments: &mut Vec<PathSegment>) -> PathResult<()> {
        loop {
            let end = self.input.offset;
            let is_descendant = self.accept("..");
            if !is_descendant && !self.input.accept(".") && self.input.peek() != Some(b'[') {
                self.input.offset = end;
                return Ok(());
            }
            segments.push(self.segment(is_descendant)?);
        }
    }

    /// Reads a segment. The caller has already consumed any leading `.` or `..`.
    fn segment(&mut self, is_descendant: bool) -> PathResult<PathSegment> {
        let selectors = if self.input.accept("[") {
            self.selectors()?
        } else if self.input.accept("*") {
            smallvec![PathSelector::Wildcard]
        } else {
            match self.input.take_while(is_name_byte) {
                "" => return Err("expected a name, `*` or `[`"),
                name => smallvec![PathSelector::Name(name.to_owned())],
            }
        };
        Ok(PathSegment {
            is_descendant,
            selectors,
        })
    }

    fn selectors(&mut self) -> PathResult<SmallVec<[PathSelector; 1]>> {
        let mut selectors = SmallVec::from_buf([self.selector()?]);
        while self.accept(",") {
            selectors.push(self.selector()?);
        }
        self.expect("]", "expected `,` or `]`")?;
        Ok(selectors)
    }

    fn selector(&mut self) -> PathResult<PathSelector> {
        if self.accept("*") {
            return Ok(PathSelector::Wildcard);
        }
        if self.accept("?") {
            return Ok(PathSelector::Filter(Box::new(self.nested(Self::disjunction)?)));
        }
        if let Some(name) = self.quoted()? {
            return Ok(PathSelector::Name(name));
        }
        let start = self.index()?;
        if !self.accept(":") {
            return start.map(PathSelector::Index).ok_or("expected a selector");
        }
        let end = self.index()?;
        let step = if self.accept(":") { self.index()? } else { None };
        Ok(PathSelector::Slice(PathSlice {
            start,
            end,
            step: step.unwrap_or(1),
        }))
    }

    fn index(&mut self) -> PathResult<Option<i64>> {
        self.input.skip_whitespace();
        let text = self
            .input
            .take_while(|byte| byte == b'-' || byte.is_ascii_digit());
        if text.is_empty() {
            return Ok(None);
        }
        let is_canonical = text == "0" || !text.trim_start_matches('-').starts_with('0');
        match text.parse::<i64>() {
            Ok(index) if is_canonical && index.unsigned_abs() <= MAX_INDEX => Ok(Some(index)),
            Ok(_) | Err(_) => Err("invalid index"),
        }
    }

    fn quoted(&mut self) -> PathResult<Option<String>> {
        let Some(quote @ (b'"' | b'\'')) = self.input.peek() else {
            return Ok(None);
        };
        self.input.offset += 1;
        Ok(Some(self.input.string(quote)?.into_owned()))
    }

    fn disjunction(&mut self) -> PathResult<PathTest> {
        self.chain("||", Self::conjunction, PathTest::Or)
    }

    fn conjunction(&mut self) -> PathResult<PathTest> {
        self.chain("&&", Self::basic_test, PathTest::And)
    }

    /// Reads one or more tests that are separated by `operator`.
    fn chain(
        &mut self,
        operator: &str,
        read: fn(&mut Self) -> PathResult<PathTest>,
        combine: fn(Vec<PathTest>) -> PathTest,
    ) -> PathResult<PathTest> {
        let mut tests = vec![read(self)?];
        while self.accept(operator) {
            tests.push(read(self)?);
        }
        Ok(if tests.len() == 1 {
            tests.remove(0)
        } else {
            combine(tests)
        })
    }

    fn basic_test(&mut self) -> PathResult<PathTest> {
        if self.accept("!") {
            return Ok(PathTest::Not(Box::new(self.term()?.into_test()?)));
        }
        let left = self.term()?;
        if self.accept("=~") {
            return Ok(PathTest::Matches {
                text: left.into_operand()?,
                pattern: self.operand()?,
                mode: PatternMode::Search,
            });
        }
        match COMPARISONS.iter().find(|(operator, _)| self.accept(operator)) {
            Some(&(_, comparison)) => Ok(PathTest::Compare(
                left.into_operand()?,
                comparison,
                self.operand()?,
            )),
            None => left.into_test(),
        }
    }

    fn operand(&mut self) -> PathResult<PathOperand> {
        self.term()?.into_operand()
    }

    fn term(&mut self) -> PathResult<PathTerm> {
        let literal = |value| Ok(PathTerm::Operand(PathOperand::Literal(value)));
        if self.accept("(") {
            let test = self.nested(Self::disjunction)?;
            self.expect(")", "expected `)`")?;
            return Ok(PathTerm::Test(test));
        }
        if let Some(text) = self.quoted()? {
            return literal(JsonValue::String(JsonString::new(&text)));
        }
        match self.input.peek() {
            Some(b'@' | b'$') => self.nested_path().map(PathTerm::Path),
            Some(b'-' | b'0'..=b'9') => literal(self.input.number()?.into()),
            _ => match self.input.take_while(|byte| byte.is_ascii_lowercase()) {
                "null" => literal(JsonValue::Null),
                "true" => literal(JsonValue::Bool(true)),
                "false" => literal(JsonValue::Bool(false)),
                name if self.input.accept("(") => self.nested(|parser| parser.call(name)),
                _ => Err("expected a path, a literal or a function"),
            },
        }
    }

    /// Reads the arguments of a function and the closing parenthesis.
    fn call(&mut self, name: &str) -> PathResult<PathTerm> {
        let term = match name {
            "length" => PathTerm::Operand(PathOperand::Length(Box::new(self.operand()?))),
            "count" => PathTerm::Operand(PathOperand::Count(self.nested_path()?)),
            "value" => PathTerm::Operand(PathOperand::Value(self.nested_path()?)),
            "match" => self.pattern_arguments(PatternMode::Match)?,
            "search" => self.pattern_arguments(PatternMode::Search)?,
            _ => return Err("unknown function"),
        };
        self.expect(")", "expected `)`")?;
        Ok(term)
    }

    fn pattern_arguments(&mut self, mode: PatternMode) -> PathResult<PathTerm> {
        let text = self.operand()?;
        self.expect(",", "expected `,`")?;
        Ok(PathTerm::Test(PathTest::Matches {
            text,
            pattern: self.operand()?,
            mode,
        }))
    }

    fn nested_path(&mut self) -> PathResult<NestedPath> {
        let is_relative = self.accept("@");
        if !is_relative {
            self.expect("$", "expected a path")?;
        }
        let mut segments = Vec::new();
        self.segments(&mut segments)?;
        Ok(NestedPath {
            is_relative,
            segments,
        })
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> PathResult<T>) -> PathResult<T> {
        if self.nesting == MAX_NESTING {
            return Err("the filter is nested too deeply");
        }
        self.nesting += 1;
        let result = read(self);
        self.nesting -= 1;
        result
    }

    /// Skips whitespace, then consumes `token` if it comes next.
    fn accept(&mut self, token: &str) -> bool {
        self.input.skip_whitespace();
        self.input.accept(token)
    }

    fn expect(&mut self, token: &str, problem: &'static str) -> PathResult<()> {
        if self.accept(token) { Ok(()) } else { Err(problem) }
    }
}

impl PathTerm {
    fn into_test(self) -> PathResult<PathTest> {
        match self {
            Self::Path(path) => Ok(PathTest::Exists(path)),
            Self::Test(test) => Ok(test),
            Self::Operand(_) => Err("expected a comparison"),
        }
    }

    fn into_operand(self) -> PathResult<PathOperand> {
        match self {
            Self::Path(path) if path.segments.iter().all(PathSegment::is_singular) => {
                Ok(PathOperand::Value(path))
            }
            Self::Operand(operand) => Ok(operand),
            Self::Path(_) | Self::Test(_) => Err("expected a single value"),
        }
    }
}
