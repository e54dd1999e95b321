//! The checks of the fuzz targets `json_text` and `json_path`.

use holdfast_type_json::{JsonDocument, JsonPath};

/// The document that fuzzed paths are applied to.
pub const DOCUMENT: &str = r#"{"a":[1,-2.5,"é\n",null,true,{"a":"ab","b":"^a.*"},[0.5,0.25]],"b":{"a":{"b":18446744073709551615}},"":{}}"#;

/// Checks that the parser and `serde_json` agree on whether `data` is valid, and that a parsed document round-trips.
pub fn text(data: &[u8]) {
    let reference = serde_json::from_slice::<serde_json::Value>(data);
    let parsed = JsonDocument::parse(data);
    // Ignore two known differences: the nesting limit of `serde_json` is one level lower, and it rounds the largest
    // floats differently.
    let problems = [
        reference.as_ref().err().map(ToString::to_string),
        parsed.as_ref().err().map(ToString::to_string),
    ];
    if !problems
        .iter()
        .flatten()
        .any(|problem| problem.starts_with("recursion") || problem.starts_with("number out"))
    {
        assert_eq!(parsed.is_ok(), reference.is_ok(), "{}", data.escape_ascii());
    }
    if let Ok(document) = parsed {
        let again = JsonDocument::parse(&document.root().to_json()).expect("the output is valid");
        assert_eq!(again.root(), document.root());
    }
}

/// Checks that `select`, `first` and `is_singular` are consistent with each other for the path in `data`.
pub fn path(data: &[u8]) {
    let Ok(path) = JsonPath::parse(data) else {
        return;
    };
    let document = JsonDocument::parse(DOCUMENT.as_bytes()).expect("the document is valid");
    match path.select(&document) {
        Ok(nodes) => {
            assert_eq!(path.first(&document), Ok(nodes.first().copied()));
            assert!(nodes.len() <= 1 || !path.is_singular());
        }
        Err(_) => assert!(!path.is_singular()),
    }
}
