//! Tests malicious filter expressions, and syntax that Holdfast accepts but Redis rejects. The transcript tests cover
//! the rest of the filter language.

use super::*;

fn matches(source: &str, attributes: &str) -> Result<bool, FilterError> {
    AttributeFilter::compile(source.as_bytes()).map(|filter| filter.matches(attributes.as_bytes()))
}

#[test]
fn accepts_syntax_that_redis_rejects() {
    for source in [
        ".a == true",
        ".a != false",
        "not not .a",
        "1e-2 * 100 == .a",
        "(.a != null)",
    ] {
        assert_eq!(matches(source, r#"{"a":true}"#), Ok(true), "{source}");
    }
}

#[test]
fn expressions_have_size_limits() {
    let nested = |depth| format!("{}1{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(matches(&nested(2000), ""), Ok(true));
    assert_eq!(matches(&nested(100_000), ""), Err(FilterError::TooLong));
    assert_eq!(
        matches(&format!("[{}]", "1,".repeat(MAX_SOURCE_BYTES)), ""),
        Err(FilterError::TooLong)
    );
}

#[test]
fn deep_attributes_do_not_overflow_the_stack() {
    let json = format!(
        r#"{{"deep":{}{},"a":1}}"#,
        "[".repeat(200_000),
        "]".repeat(200_000)
    );
    assert_eq!(matches(".a", &json), Ok(true));
    assert_eq!(matches(".deep", &json), Ok(false));
}

proptest::proptest! {
    #[test]
    fn arbitrary_text_does_not_panic(source in r#"(\.a|in|[-1e!*(), "\[\]\\]){0,8}"#, json in r#"\{"[ab]":[-1a,:"{}\[\]\\]{0,12}"#) {
        if let Err(FilterError::Syntax(offset)) = matches(&source, &json) {
            assert!(offset <= source.len());
        }
        assert!(matches("1 in .a", &json).is_ok());
    }
}
