//! Parses `@field:{tag | tag}`. Inside the braces, only `|`, `*`, `{`, `}` and `\` must be escaped. A `$` or a quote
//! must be escaped only at the start of a tag.
//!
//! Must not know: the operators between filters.

use super::QueryParseError;
use super::state::{FieldMention, QueryParser};
use super::terms::TermStars;
use crate::analysis::fold_case;
use crate::schema::SchemaFieldKind;
use crate::tree::{QueryNode, TermMatcher};

impl<'a> QueryParser<'a> {
    /// Parses the rest of a tag filter after its `{`.
    pub(super) fn tag_filter(&mut self, mention: &FieldMention<'a>) -> Result<QueryNode, QueryParseError> {
        let field = self.field_of_type(mention, "TAG")?;
        let case_sensitive = field
            .is_some_and(|(_, field)| matches!(&field.kind, SchemaFieldKind::Tag(tag) if tag.case_sensitive));
        let mut matchers = Vec::from_iter(self.tag(case_sensitive)?);
        while self.scanner.eat("|") {
            matchers.extend(self.tag(case_sensitive)?);
        }
        self.scanner.expect("}")?;
        match field {
            Some((_, field))
                if !field.index_empty && matchers.contains(&TermMatcher::Exact(Box::default())) =>
            {
                Err(QueryParseError::EmptyNotIndexed)
            }
            Some((field, _)) if !matchers.is_empty() => Ok(QueryNode::Tag { field, matchers }),
            Some(_) | None => Ok(QueryNode::Nothing),
        }
    }

    /// Parses one tag or tag pattern. Returns `None` for a prefix, suffix or infix that is too short.
    fn tag(&mut self, case_sensitive: bool) -> Result<Option<TermMatcher>, QueryParseError> {
        self.scanner.skip_spaces();
        if let Some(pattern) = self.scanner.wildcard() {
            return self.wildcard_matcher(pattern, case_sensitive).map(Some);
        }
        let before = self.scanner.eat_adjacent("*");
        let tag = self.tag_text()?;
        let stars = TermStars {
            before,
            after: self.scanner.eat_adjacent("*"),
        };
        self.literal_matcher(
            if case_sensitive {
                tag.into()
            } else {
                fold_case(&tag).into()
            },
            stars,
        )
    }

    fn tag_text(&mut self) -> Result<Vec<u8>, QueryParseError> {
        if let Some(value) = self.parameter()? {
            return Ok(value.to_vec());
        }
        if let Some(text) = self.scanner.quoted() {
            return Ok(unescape_tag(text));
        }
        // The words of a tag are joined by one space.
        let mut tag = Vec::new();
        while let word @ [_, ..] = self.scanner.until(b" \t\r\n\x0c|*{}") {
            tag.extend(unescape_tag(word));
            tag.push(b' ');
            self.scanner.skip_spaces();
        }
        tag.pop().ok_or_else(|| self.scanner.syntax_error())?;
        Ok(tag)
    }
}

/// Removes the backslashes before punctuation and spaces. Other backslashes are part of the tag, as in `C:\temp`.
fn unescape_tag(text: &[u8]) -> Vec<u8> {
    let mut tag = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let escaped = bytes.next_if(|next| byte == b'\\' && next.is_ascii() && !next.is_ascii_alphanumeric());
        tag.push(escaped.unwrap_or(byte));
    }
    tag
}
