//! Checks the parser's messages against `serde_json`, and the formats of numbers and strings.

use proptest::prelude::*;

use super::parse;
use crate::value::{JsonValue, MAX_DEPTH};

fn reformat(text: &str) -> String {
    parse(text.as_bytes()).map_or_else(|error| error.to_string(), |value| value.node().to_string())
}

#[test]
fn errors_have_the_messages_of_serde_json() {
    let texts = r#"|x|nul|nulx|1 2|01|-|-x|1.|1.x|1e|1e999|"a|"\x"|[|[1|[1 2]|[1,]|[1,|{|{1|{"a"|{"a" 1|{"a":|{"a":1|{"a":1,}|{"a":1 2|é"#;
    for text in texts.split('|').chain(["[\n1,\n x]", "\"\t\""]) {
        let expected = serde_json::from_str::<serde_json::Value>(text).unwrap_err();
        assert_eq!(reformat(text), expected.to_string(), "{text}");
    }
}

#[test]
fn values_are_normalized() {
    for (text, expected) in [
        (
            "[1, 1.0, 1e2, 1E16, 1e-7, -0, 0.10]",
            "[1,1.0,100.0,1e16,1e-7,-0.0,0.1]",
        ),
        (
            "[-9223372036854775808, 18446744073709551615]",
            "[-9223372036854775808,18446744073709551615]",
        ),
        ("18446744073709551616", "1.8446744073709552e19"),
        (r#""\u00e9\/\ud83d\ude00\u001f\b\"""#, r#""é/😀\u001f\b\"""#),
        (r#"{"z":1,"a":2,"z":3}"#, r#"{"z":3,"a":2}"#),
    ] {
        assert_eq!(reformat(text), expected);
    }
}

#[test]
fn nesting_is_limited() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!(reformat(&nested(MAX_DEPTH)), nested(MAX_DEPTH));
    assert_eq!(
        reformat(&nested(1_000_000)),
        "recursion limit exceeded at line 1 column 129"
    );
}

proptest! {
    #[test]
    fn floats_and_strings_round_trip_within_their_weight(float: f64, single: f32, string: String) {
        let string = serde_json::to_string(&string).unwrap();
        for text in [format!("[{float:?}]"), format!("[{:?}]", f64::from(single)), format!("{{{string}:{string}}}")] {
            let value = parse(text.as_bytes()).unwrap();
            let written = value.node().to_json();
            prop_assert!(written.len() <= value.node().weight());
            prop_assert!(parse(&written).unwrap().node() == value.node());
        }
        let array = parse(format!("[{float:?}]").as_bytes()).unwrap();
        prop_assert!(array.node().child(0) == JsonValue::Float(float).node());
    }
}
