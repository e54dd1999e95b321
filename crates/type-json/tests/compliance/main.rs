//! Runs the compliance test suite of RFC 9535. See LICENSE for its origin.

use holdfast_type_json::{JsonDocument, JsonNode, JsonObject, JsonPath};

/// The paths that the RFC rejects and that Holdfast accepts, because Redis does.
const ACCEPTED_EXTENSIONS: &[&str] = &[
    // An unquoted name may start with a digit.
    "$.1",
];

#[test]
fn paths_comply_with_rfc_9535() {
    let suite = JsonDocument::parse(include_bytes!("cts.json")).unwrap();
    let cases = JsonPath::parse(b"$.tests[*]").unwrap().select(&suite).unwrap();
    assert_eq!(cases.len(), 703);
    let failed = cases
        .iter()
        .filter_map(|case| case.as_object())
        .filter(|case| !passes(case));
    // A filter of the form `?(...)` may compare several nodes.
    let compares_several =
        |case: &&JsonObject| case.get("invalid_selector").is_some() && selector(case).starts_with("$[?(");
    let (comparisons, others): (Vec<_>, Vec<_>) = failed.partition(compares_several);
    assert_eq!(comparisons.len(), 30);
    assert_eq!(
        others.into_iter().map(selector).collect::<Vec<_>>(),
        ACCEPTED_EXTENSIONS
    );
}

fn selector(case: &JsonObject) -> &str {
    case.get("selector")
        .and_then(JsonNode::as_str)
        .expect("each case has a selector")
}

fn passes(case: &JsonObject) -> bool {
    let path = JsonPath::parse(selector(case).as_bytes());
    let (Ok(path), Some(document)) = (&path, case.get("document")) else {
        return path.is_err() && case.get("invalid_selector").is_some();
    };
    let document = JsonDocument::parse(&document.to_json()).expect("the document was parsed before");
    let selected = path.select(&document).expect("the case is small");
    // If the RFC does not specify the order of the nodes, the test case lists every allowed result.
    let alternatives = case.get("results").and_then(JsonNode::as_array);
    let allowed = alternatives
        .into_iter()
        .flat_map(|results| results.iter())
        .chain(case.get("result"));
    allowed
        .filter_map(JsonNode::as_array)
        .any(|expected| expected.iter().eq(selected.iter().copied()))
}
