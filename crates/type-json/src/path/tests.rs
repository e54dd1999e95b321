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
        ("$*[?(@.s=='abc')].r", "\"^a\"", false),
        ("$..[?(@ =~ '(?i)FO')]", "\"Foo\"", false),
        ("$.p[?@.s=~@.r].s", "\"abc\"", false),
        ("$.p[?match(@.s, 'a)(bc')]", "", false),
    ] {
        assert_eq!(select(path, document), expected, "{path}");
        assert_eq!(JsonPath::parse(path.as_bytes()).unwrap().is_legacy(), is_legacy);
    }
}

/// Checks lines of the form `path -> nodes`.
fn check(document: &str, cases: &str) {
    for case in cases.lines().map(str::trim).filter(|case| !case.is_empty()) {
        let (path, expected) = case.rsplit_once(" ->").unwrap();
        assert_eq!(select(path, document), expected.trim(), "{path}");
    }
}

#[test]
fn a_classic_filter_tests_a_scalar_itself() {
    check(
        "[1,2,3,[2,5],true,false]",
        "$.*[?(@>1 && @<3)] -> 2 2
        $[*].[?(2<@)] -> 3 5
        $[1][?(@>1)][?(@<3)] -> 2
        $..[?(@==2)] -> 2 2
        $[?(@>false)] -> true
        $[0][?(@.a!=1)] ->
        $.*[?@>1 && @<3] -> 2
        $[?@>false] ->",
    );
}

#[test]
fn a_classic_filter_tests_an_object_that_alone_has_the_member() {
    check(
        r#"{"o":{"weight":300,"unit":"g"},"users":{"ann":{"age":3},"age":{"age":3}}}"#,
        r#"$.o[?(@.weight>200)] -> {"weight":300,"unit":"g"}
        $.o[?(@.weight>200)][?(@.unit=="g")].unit -> "g"
        $.o[?(@.weight>400)] ->
        $.o[?(@.weight)].unit -> "g"
        $.o[?@.weight>200] ->
        $..[?(@.weight>200)].unit -> "g"
        $.users[?(@.age==3)].age -> 3 3
        $.users[?(@.age!=3)] ->
        $.users[?(!@.age)] ->"#,
    );
}

#[test]
fn a_classic_filter_does_not_select_a_child_again_as_its_own_node() {
    check(
        r#"{"a":{"a":2,"o":{"w":3}},"l":[[4],{"w":5}],"n":6}"#,
        "$..*[?(@>1)] -> 2 6 3 4 5
        $..*[?(@.w>1)].w -> 3 5
        $..a[?(@>1)] -> 2
        $..[0][?(@>1)] -> 4
        $..*.*[?(@>3)] -> 4 5
        $..w[?(@>3)] -> 5
        $[?count(@..*[?(@>3)])==2][1].w -> 5",
    );
}

#[test]
fn a_classic_filter_compares_each_node_of_a_path() {
    check(
        r#"{"want":["x","c"],"p":[{"id":1,"tags":["a","b"]},{"id":2,"tags":["b","c"]},{"id":3,"tags":[]}]}"#,
        r#"$.p[?(@.tags[*]=="c")].id -> 2
        $.p[?("b"==@.tags.*)].id -> 1 2
        $.p[?(@.tags[*]==$.want[*])].id -> 2
        $.p[?(@.tags[*] =~ "^A|a")].id -> 1
        $.p[?(!(@.tags[*]=="b"))].id -> 3
        $.p[?($..p[1].id>@.id)].id -> 1
        $[?(@..id*2==6)][0].id -> 1"#,
    );
}

#[test]
fn a_filter_calculates_unless_a_member_has_the_name() {
    check(
        r#"[{"id":2,"n":1,"a-b":4},{"id":9007199254740993,"n":2},{"id":7,"id-1":1,"n":3}]"#,
        "$[?(@.id+1==3)].n -> 1
        $[?@.id + 1 == 3].n -> 1
        $[?(@.id-1==1)].n -> 1 3
        $[?(@.id - 1==1)].n -> 1
        $[?(@.id-1)].n -> 3
        $[?(@.id-0.5==1.5)].n -> 1
        $[?(@.id+1*2==4)].n -> 1
        $[?((@.id+1)*2==6)].n -> 1
        $[?(@.id-@.n-1==3)].n -> 3
        $[?(@.a-b/2==@.id)].n -> 1
        $[?(@.id/2==3.5)].n -> 3
        $[?(@.id%2==1)].n -> 2 3
        $[?(@.id+1==9007199254740994)].n -> 2
        $[?(@.id/0>0 || @.id%0==0)].n ->",
    );
}

#[test]
fn an_expression_that_is_not_understood_is_an_error() {
    for test in [
        "@.a =~ '('",
        "@.a =~ '(?=x)'",
        "@.a =~ 1",
        "@.a =~ /x/",
        "@.a + 'x' == 'y'",
        "@.a + 1",
        "@.a + == 1",
        "@.a = 1",
        "@.a === 1",
        "@.a in [1]",
        "@.a.length() > 1",
        "@.a == x",
        "@.a > 1 and @.b",
        "(@.a > 1) == true",
        "length(@.*) > 1",
    ] {
        let error = select(&format!("$[?({test})]"), "[]");
        assert!(error.starts_with("JSON Path error"), "{test}: {error}");
    }
}

#[test]
fn an_error_says_what_to_write() {
    for (path, hint) in [
        ("$[?(@.a > 1 and @.b)]", "`&&`"),
        ("$[?(@.a OR @.b)]", "`||`"),
        ("$[?(not @.a)]", "`!`"),
        ("$[?(@.a in [1])]", "@.a == 1 || @.a == 2"),
        ("$[?(@.a == null nin [1])]", "@.a == 1 || @.a == 2"),
        ("$[?(@.a size 1)]", "length(@.a)"),
        ("$[?(@.a.length() > 1)]", "length(@.a)"),
        ("$[?(@.a = 1)]", "`==`"),
        ("$[?(@.a !== 1)]", "`!=`"),
        ("$[?(@.a =~ /x/)]", "regular expression in quotes"),
        ("$[?(@.a == order)]", "a string or a name in quotes"),
        ("$[?(@.a == False)]", "lowercase"),
        ("$[name]", "a string or a name in quotes"),
        ("$.first name", "a string or a name in quotes"),
        ("$[(@.length-1)]", "`[-1]`"),
        ("$[@.a > 1]", "[?(@.a > 1)]"),
        ("$[?(min(@.a) > 1)]", "`count`"),
    ] {
        let error = select(path, "[]");
        assert!(error.contains(hint), "{path}: {error}");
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
        (format!("${}", "[?(@>0)]".repeat(10_000)), &"1".to_owned()),
        (
            format!("$[?({}@>0)]", "$..* * ".repeat(3)),
            &format!("[{}1]", "1,".repeat(100)),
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
