//! Checks the extensions to RFC 9535 and the limits. The RFC itself is covered by `tests/compliance`.

use super::*;

fn select(path: &str, document: &str) -> String {
    let document = JsonDocument::parse(document.as_bytes()).unwrap();
    let nodes = match JsonPath::parse(path.as_bytes()) {
        Ok(path) => path.select(&document),
        Err(error) => return error.to_string(),
    };
    nodes.map_or_else(
        |error| error.to_string(),
        |nodes| {
            nodes
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        },
    )
}

#[test]
fn the_extensions_of_redis_are_accepted() {
    let document = r#"{"a-b":[1,{"2":"Foo"}],"$ref":3,"p":[{"s":"abc","r":"^a"},{"s":"xbc","r":"^a"}]}"#;
    for (path, expected, is_legacy) in [
        ("a-b[0]", "1", true),
        (".a-b[-1].2", "\"Foo\"", true),
        ("['a-b'][0]", "1", true),
        ("..2", "\"Foo\"", true),
        ("$ref", "3", true),
        ("$.$ref", "3", false),
        ("$.a-b.[0]", "1", false),
        ("$..[?(@ =~ '(?i)FO')]", "\"Foo\"", false),
        ("$.p[?@.s=~@.r].s", "\"abc\"", false),
        ("$.p[?match(@.s, 'a)(bc')]", "", false),
    ] {
        assert_eq!(select(path, document), expected, "{path}");
        assert_eq!(JsonPath::parse(path.as_bytes()).unwrap().is_legacy(), is_legacy);
    }
}

#[test]
fn expensive_paths_are_stopped() {
    let deep = "[".repeat(128) + &"]".repeat(128);
    let long_text = format!("[\"{}\"]", "a".repeat(100_000));
    for (path, document) in [
        (format!("${}.x", "..*".repeat(20)), &deep),
        (format!("${}", "[0,0]".repeat(100)), &deep),
        (format!("${}.x{}", "..[?$".repeat(30), "]".repeat(30)), &deep),
        (
            format!("${}{}", ("[0]".repeat(126) + "[?$").repeat(30), "]".repeat(30)),
            &deep,
        ),
        ("$[?match(@, '((a{100}){100}){100}')]".to_owned(), &long_text),
        ("$[?search(@, '(a?){500}b')]".to_owned(), &long_text),
        (format!("$[?search(@, '{}')]", "()".repeat(2000)), &long_text),
    ] {
        assert_eq!(
            select(&path, document),
            PathTooComplex::Work.to_string(),
            "{path:.40}"
        );
    }
    assert_eq!(select("$[?match(@, '(a*)*b')]", &long_text), "");
}

#[test]
fn the_work_limit_grows_with_the_document() {
    let document = format!("[{}1]", "[0],".repeat(100_000));
    assert_eq!(select("$..[?@ == 1 || @ > 5 && @ < 9]", &document), "1");
}

#[test]
fn the_nesting_of_a_path_is_limited() {
    for opening in ["(", "!(", "@[?", "length("] {
        let path = format!("$[?{}", opening.repeat(100_000));
        assert!(select(&path, "0").contains("nested too deeply"), "{opening}");
    }
    let deepest = format!("$[?{}@{}]", "!(".repeat(30), ")".repeat(30));
    assert_eq!(select(&deepest, "[7]"), "7");
}
