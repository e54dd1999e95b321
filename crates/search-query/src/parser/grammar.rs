//! The operators of the query language and their precedence.
//!
//! ```text
//! query      = expression ["=>" knn]
//!
//! dialect 2:
//! expression = sequence {"|" sequence}
//! sequence   = unary {unary}
//! unary      = ("-" | "~") unary | atom [attributes]
//! atom       = "(" expression ")" | "@" names ":" unary | filter | term | "*"
//!
//! dialect 1:
//! expression = union {union}
//! union      = unary {"|" unary}
//! unary      = ("-" | "~") union {union without "-", "~" or a quote at its start} | atom [attributes]
//! atom       = "(" expression ")" | "@" names ":" union | filter | word {word} | term | "*"
//! ```
//!
//! Must not know: the syntax of terms, filters and attributes.

use super::state::{FieldMention, ParsedClause, QueryParser};
use super::{MAX_QUERY_NESTING, QueryParseError};
use crate::tree::{ParsedQuery, QueryNode, TextFields};

impl<'a> QueryParser<'a> {
    pub(super) fn query(&mut self) -> Result<ParsedQuery, QueryParseError> {
        let root = if self.peek().is_some() {
            self.expression()?
        } else {
            None
        };
        let knn = if self.scanner.eat_both("=>", "[") {
            Some(self.knn()?)
        } else {
            None
        };
        if self.peek().is_some() {
            return Err(self.scanner.syntax_error());
        }
        let without_filter = if knn.is_some() {
            QueryNode::All
        } else {
            QueryNode::Nothing
        };
        Ok(ParsedQuery {
            root: root.unwrap_or(without_filter),
            knn,
            language: self.language,
        })
    }

    fn expression(&mut self) -> ParsedClause {
        if self.is_dialect_1() {
            self.all_of(Self::union_of_dialect_1, Self::is_at_clause)
        } else {
            self.any_of(|parser| parser.all_of(Self::unary, Self::is_at_clause))
        }
    }

    fn union_of_dialect_1(&mut self) -> ParsedClause {
        self.any_of(Self::unary)
    }

    /// Parses one or more parts with `|` between them.
    fn any_of(&mut self, part: fn(&mut Self) -> ParsedClause) -> ParsedClause {
        let mut children = Vec::new();
        loop {
            match part(self)? {
                // Flatten a leading union, because clients build long lists as `((a | b) | c) | d`.
                Some(QueryNode::Union(first)) if children.is_empty() => children = first,
                child => children.extend(child),
            }
            if self.peek() != Some(b'|') {
                return Ok(if children.len() > 1 {
                    Some(QueryNode::Union(children))
                } else {
                    children.pop()
                });
            }
            self.scanner.take(1);
        }
    }

    /// Parses one part, and further parts as long as `has_next` returns `true`.
    fn all_of(
        &mut self,
        part: fn(&mut Self) -> ParsedClause,
        has_next: fn(&mut Self) -> bool,
    ) -> ParsedClause {
        let proximity = self.default_proximity();
        let mut children = Vec::new();
        loop {
            match part(self)? {
                Some(QueryNode::Intersection {
                    children: first,
                    proximity: own,
                }) if children.is_empty() && own == proximity => {
                    children = first;
                }
                child => children.extend(child),
            }
            if !has_next(self) {
                return Ok(if children.len() > 1 {
                    Some(QueryNode::Intersection { children, proximity })
                } else {
                    children.pop()
                });
            }
        }
    }

    fn is_at_clause(&mut self) -> bool {
        !matches!(self.peek(), None | Some(b'|' | b')')) && !self.scanner.rest().starts_with(b"=>")
    }

    /// Parses the `unary` rule. It enforces the nesting limit, because all recursion in the grammar passes through it.
    fn unary(&mut self) -> ParsedClause {
        if self.nesting == MAX_QUERY_NESTING {
            return Err(QueryParseError::TooDeep);
        }
        self.nesting += 1;
        let clause = match self.peek() {
            Some(b'-') if self.scanner.clone().decimal().is_none() => self.negation(),
            Some(b'~') => self.operator(QueryNode::Optional),
            _ => self.atom().and_then(|atom| self.with_attributes(atom)),
        };
        self.nesting -= 1;
        clause
    }

    /// Parses `-` and its operand. As in Redis, a negated word is not expanded to stems, synonyms or phonetic matches.
    fn negation(&mut self) -> ParsedClause {
        let outer = std::mem::replace(&mut self.verbatim, true);
        let clause = self.operator(QueryNode::Not);
        self.verbatim = outer;
        clause
    }

    fn operator(&mut self, node: fn(Box<QueryNode>) -> QueryNode) -> ParsedClause {
        self.count(0)?;
        self.scanner.take(1);
        let operand = if self.is_dialect_1() {
            self.all_of(Self::union_of_dialect_1, |parser| {
                parser.is_at_clause() && !matches!(parser.peek(), Some(b'-' | b'~' | b'"'))
            })
        } else {
            self.unary()
        };
        Ok(operand?.map(Box::new).map(node))
    }

    fn atom(&mut self) -> ParsedClause {
        let allows_fields = self.selected_fields.is_none() || self.is_dialect_1();
        match self.peek() {
            Some(b'(') => self.group(),
            Some(b'@') if allows_fields => self.field_clause(),
            _ if allows_fields && self.eat_missing_keyword() => self.missing().map(Some),
            _ if self.eat_star() => self.count(0).map(|()| Some(QueryNode::All)),
            _ if self.is_dialect_1() && self.is_at_plain_word() => {
                self.all_of(Self::term, Self::is_at_plain_word)
            }
            _ => self.term(),
        }
    }

    fn group(&mut self) -> ParsedClause {
        self.scanner.take(1);
        let clause = self.expression()?;
        self.peek();
        self.scanner.expect(")")?;
        Ok(clause)
    }

    /// Consumes a standalone `*`, which matches all documents. Returns `true` if it was consumed.
    fn eat_star(&mut self) -> bool {
        let is_allowed = self.selected_fields.is_none() && (!self.is_dialect_1() || self.nesting == 1);
        is_allowed
            && self.scanner.attempt(|ahead| {
                ahead.eat_adjacent("*")
                    && ahead
                        .peek()
                        .is_none_or(|byte| byte.is_ascii_whitespace() || b")=|".contains(&byte))
            })
    }

    fn field_clause(&mut self) -> ParsedClause {
        let mut fields = vec![self.field()?];
        while self.scanner.eat("|") {
            self.scanner.eat("@");
            fields.push(self.field_name(self.scanner.offset())?);
        }
        if let [field] = &fields[..]
            && let Some(filter) = self.filter(field)?
        {
            return Ok(Some(filter));
        }
        self.scanner.expect(":")?;
        let selected = self.searchable(&fields);
        let outer = self.selected_fields.replace(selected);
        let clause = if self.is_dialect_1() {
            self.union_of_dialect_1()
        } else {
            self.unary()
        }?;
        self.selected_fields = outer;
        // Check the field types last, because Redis reports a syntax error in the clause ahead of a wrong field type.
        fields
            .iter()
            .try_for_each(|field| self.field_of_type(field, "TEXT").map(drop))?;
        Ok(clause)
    }

    /// Returns the sorted IDs of the `fields` that are indexed as text and allowed by INFIELDS.
    fn searchable(&self, fields: &[FieldMention<'a>]) -> TextFields {
        let mut ids: Vec<_> = fields
            .iter()
            .filter_map(|mention| Some(mention.field?.0))
            .collect();
        ids.retain(|id| self.default_fields.binary_search(id).is_ok());
        ids.sort_unstable();
        ids.dedup();
        ids.into()
    }
}
