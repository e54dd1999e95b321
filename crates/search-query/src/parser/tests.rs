//! Tests of the query language. Most compare the text of FT.EXPLAIN, joined into one line.

use super::*;
use crate::explain::explain;
use crate::tree::TermMatcher;

const SCHEMA: &str = "i SCHEMA t TEXT INDEXEMPTY u TEXT p TEXT NOSTEM PHONETIC dm:en c TAG INDEXMISSING \
    k TAG CASESENSITIVE INDEXEMPTY n NUMERIC $.a NUMERIC g GEO v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2 \
    f VECTOR FLAT 6 TYPE INT8 DIM 3 DISTANCE_METRIC L2";

fn definition() -> IndexDefinition {
    IndexDefinition::parse(&SCHEMA.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

fn verbatim() -> QueryOptions<'static> {
    let params = [
        ("word", "Hi-Ho"),
        ("two", "2"),
        ("open", "(2"),
        ("vec", "ab"),
        ("km", "km"),
        ("empty", ""),
    ];
    let params = params
        .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
        .to_vec();
    QueryOptions {
        params,
        verbatim: true,
        ..QueryOptions::default()
    }
}

fn parse(text: &str, options: &QueryOptions<'_>) -> Result<ParsedQuery, QueryParseError> {
    parse_query(text.as_bytes(), &definition(), options)
}

/// Checks each line of `cases`. A line has the form `query ==> expected FT.EXPLAIN output or error`.
#[track_caller]
fn check(options: &QueryOptions<'_>, cases: &str) {
    for case in cases.trim().lines() {
        let (text, expected) = case.split_once(" ==> ").unwrap();
        let actual = match parse(text.trim(), options) {
            Ok(query) => explain(&query, &definition())
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" "),
            Err(error) => error.to_string(),
        };
        assert_eq!(actual, expected, "{text}");
    }
}

#[test]
fn precedence_of_dialect_2() {
    let cases = "
        b c | d e ==> UNION { INTERSECT { b c } INTERSECT { d e } }
        -b c ~d ==> INTERSECT { NOT{ b } c OPTIONAL{ d } }
        -b|c ==> UNION { NOT{ b } c }
        @t:b c ==> INTERSECT { @t:b c }
        @t:b|c ==> UNION { @t:b c }
        @u|t:(b -c) ==> INTERSECT { @t|u:b NOT{ @t|u:c } }
        ((b | c) | d) ==> UNION { b c d }
        (*) ==> <WILDCARD>
        @c:(@n:[0 1]) ==> Syntax error at offset 4 near c";
    check(&verbatim(), cases);
}

#[test]
fn precedence_of_dialect_1() {
    let cases = r#"
        b c | "d" e ==> INTERSECT { UNION { INTERSECT { b c } d } e }
        b c | d e ==> UNION { INTERSECT { b c } INTERSECT { d e } }
        -b c ==> NOT{ INTERSECT { b c } }
        -b "c" ==> INTERSECT { NOT{ b } c }
        -b -c ==> INTERSECT { NOT{ b } NOT{ c } }
        @t:b c @u:d ==> INTERSECT { @t:b @t:c @u:d }
        @t:b|c ==> UNION { @t:b @t:c }
        @t:(b) c ==> INTERSECT { @t:b c }
        @c:(@n:[0 1]) ==> NUMERIC {0.000000 <= @n <= 1.000000}
        @x:b @x:{b} @t:[1 2] ==> INTERSECT { <empty> <empty> <empty> }
        it's b's ==> INTERSECT { s b s }
        * ==> <WILDCARD>"#;
    let options = QueryOptions {
        dialect: 1,
        ..verbatim()
    };
    check(&options, cases);
    for text in ["(*)", "$unknown"] {
        assert!(matches!(
            parse(text, &options),
            Err(QueryParseError::Syntax { .. })
        ));
    }
}

#[test]
fn words_phrases_and_patterns() {
    let cases = r#"
        B.c,d'e ==> INTERSECT { b c d e }
        b-c ==> INTERSECT { b NOT{ c } }
        B\-c\ d ==> b-c d
        -1.5 -3d ==> INTERSECT { UNION { -1.5 EXACT { 1 5 } } NOT{ 3d } }
        "King of, Spain" ==> EXACT { king spain }
        'b c' "d" ==> INTERSECT { EXACT { b c } d }
        bb* *cc *dd* e* ==> INTERSECT { PREFIX{bb*} SUFFIX{*cc} INFIX{*dd*} <empty> }
        bb*cc ==> INTERSECT { PREFIX{bb*} cc }
        "b c"* ==> PREFIX{b c*}
        w'B?\'*' ==> WILDCARD{b?\'*}
        $word $word* %$word% w'$word' ==> INTERSECT { hi-ho PREFIX{hi-ho*} FUZZY{hi-ho} WILDCARD{hi-ho} }
        @t:"" ==> @t:""
        the -the (a | an) ==> <empty>
        b | the ==> b"#;
    check(&verbatim(), cases);
    let QueryNode::Text { matcher, .. } = parse("%%B%%", &verbatim()).unwrap().root else {
        panic!()
    };
    assert_eq!(matcher, TermMatcher::Fuzzy(b"b"[..].into(), 2));
    assert_eq!(parse(" ", &verbatim()).unwrap().root, QueryNode::Nothing);
}

#[test]
fn words_are_expanded() {
    let mut synonyms = Synonyms::default();
    synonyms.update(b"1", &[b"boy", b"lad"]);
    let options = QueryOptions {
        synonyms: Some(&synonyms),
        ..QueryOptions::default()
    };
    let cases = r#"
        @t:running ==> @t:UNION { @t:running @t:+run(expanded) @t:run(expanded) }
        @t:boy ==> @t:UNION { @t:boy @t:+boy(expanded) @t:lad(expanded) }
        @p:jon ==> @p:UNION { @p:jon @p:<JN(expanded) }
        @p:jon=>{$phonetic:false} ==> @p:jon
        @t:jon=>{$phonetic:true} ==> field does not support phonetics
        -running @p:jon ==> INTERSECT { NOT{ running } @p:UNION { @p:jon @p:<JN(expanded) } }
        "running" ==> running"#;
    check(&options, cases);
}

#[test]
fn options_change_the_meaning() {
    check(
        &QueryOptions {
            keep_stop_words: true,
            ..verbatim()
        },
        r#"the "a b" ==> INTERSECT { the EXACT { a b } }"#,
    );
    check(
        &QueryOptions {
            in_fields: vec![b"u"],
            ..verbatim()
        },
        "b @t:c ==> INTERSECT { @u:b <empty> }",
    );
    check(
        &QueryOptions {
            min_prefix_bytes: 1,
            ..verbatim()
        },
        "b* ==> PREFIX{b*}",
    );
    check(
        &QueryOptions {
            slop: Some(2),
            ..verbatim()
        },
        "b c ==> INTERSECT { b c } => { $slop: 2; $inorder: false; }",
    );
    check(
        &QueryOptions {
            language: Some(Language::Chinese),
            ..verbatim()
        },
        "北京天气 ==> INTERSECT { 北京 天气 }",
    );
}

#[test]
fn tags() {
    let cases = r#"
        @c:{ New   York | to be } ==> TAG:@c { new york to be }
        @c:{a\}b|a\\b|a\b|x-1.5@y} ==> TAG:@c { a}b a\b a\b x-1.5@y }
        @k:{"A|b's" | $word | \$x | ""} ==> TAG:@k { A|b's Hi-Ho $x "" }
        @c:{ab* | *cd | *e\ f* | g* | w'H?'} ==> TAG:@c { PREFIX{ab*} SUFFIX{*cd} INFIX{*e f*} WILDCARD{h?} }
        @c:{a\*} ==> TAG:@c { a* }
        @c:{} ==> Syntax error at offset 4 near c
        @c:{aa*b} ==> Syntax error at offset 7 near b
        @c:{$empty} ==> Use `INDEXEMPTY` in field creation in order to index and query for empty strings"#;
    check(&verbatim(), cases);
}

#[test]
fn numbers_points_and_missing_fields() {
    let cases = r"
        @n:[(1 +inf] ==> NUMERIC {1.000000 < @n <= inf}
        @n:[-$two, $open] ==> NUMERIC {-2.000000 <= @n < 2.000000}
        @\$\.a:[1e1] ==> NUMERIC {10.000000 <= @$.a <= 10.000000}
        @n:[2 1] | @n:[(1 1] ==> UNION { <empty> <empty> }
        (@n >= -3) ==> NUMERIC {-3.000000 <= @n <= inf}
        @n<$two ==> NUMERIC {-inf <= @n < 2.000000}
        @n!=3 ==> UNION { NUMERIC {-inf <= @n < 3.000000} NUMERIC {3.000000 < @n <= inf} }
        @n:[nan 1] ==> Syntax error at offset 4 near nan
        @n:[1 $km] ==> Invalid numeric value (km) for parameter `km`
        @g:[-1.5 2 $two $km] ==> GEO g:{-1.500000,2.000000 --> 2000.000000 m}
        @g:[1 91 1 m] ==> Invalid GeoFilter lat/lon
        @g:[1 2 3 yd] ==> Invalid GeoFilter unit
        @g:[WITHIN $word] ==> Expected a GEOSHAPE field at offset 0 near g
        -ismissing(@c) ==> NOT{ ISMISSING{c} }
        ismissing(@n) ==> 'ismissing' requires defining the field with 'INDEXMISSING'";
    check(&verbatim(), cases);
}

#[test]
fn attributes() {
    let cases = "
        b c=>{$weight:0.5} ==> INTERSECT { b c => { $weight: 0.5; } }
        (b c) => { $slop: $two; $INORDER: true; } ==> INTERSECT { b c } => { $slop: 2; $inorder: true; }
        b=>{$weight:-1} ==> Invalid value (-1) for `weight`
        b=>{$epsilon:1} ==> Invalid attribute epsilon";
    check(&verbatim(), cases);
}

#[test]
fn vectors() {
    let knn = |text| parse(text, &verbatim()).unwrap().knn.unwrap();
    let plain = knn("*=>[KNN $two @v $vec]");
    assert_eq!(
        (plain.count, &*plain.vector, &*plain.distance_name),
        (2, &b"ab"[..], "__v_score")
    );
    let tuned = knn("(@c:{x})=>[knn 1 @v $vec EF_RUNTIME 7 HYBRID_POLICY BATCHES BATCH_SIZE 5 as d]");
    assert_eq!((tuned.ef_runtime, &*tuned.distance_name), (Some(7), "d"));
    assert_eq!(
        knn("*=>[KNN 1 @v $vec]=>{$EF_RUNTIME: 7; $YIELD_DISTANCE_AS: d}"),
        tuned
    );

    let text = "@v:[VECTOR_RANGE 0.5 $vec]=>{$yield_distance_as: d; $epsilon: 0.1}";
    let QueryNode::VectorRange(range) = parse(text, &verbatim()).unwrap().root else {
        panic!()
    };
    assert_eq!(
        (range.radius, range.epsilon, range.distance_name),
        (0.5, Some(0.1), Some("d".into()))
    );

    let cases = "
        *=>[KNN -1 @v $vec] ==> Invalid value (-1) for `KNN`
        *=>[KNN 1 @n $vec] ==> Expected a VECTOR field at offset 10 near n
        *=>[KNN 1 @v $vec AS n] ==> Property `n` already exists in schema
        *=>[KNN 1 @v $vec SPEED 1] ==> Error parsing vector similarity parameters: Invalid option `SPEED`
        @v:[VECTOR_RANGE 1 $vec]=>{$yield_distance_as:d}=>[KNN 1 @v $vec AS d] ==> Property `d` specified more than once
        (b=>[KNN 1 @v $vec]) ==> Syntax error at offset 2 near b
        *=>[KNN 1 @v $vec] b ==> Syntax error at offset 19 near b";
    check(&verbatim(), cases);
    let wrong_size = parse("*=>[KNN 1 @f $vec]", &verbatim());
    assert_eq!(
        wrong_size,
        Err(QueryParseError::VectorSize {
            actual: 2,
            expected: 3
        })
    );
}

#[test]
fn errors() {
    let cases = r#"
        b (c ==> Syntax error at offset 4 near c
        b) ==> Syntax error at offset 1 near b
        b:c ==> Syntax error at offset 1 near b
        b | ==> Syntax error at offset 3 near b
        b "c ==> Syntax error at offset 2 near b
        b %%c% ==> Syntax error at offset 6 near c
        b @x:c ==> Unknown field at offset 2 near x
        @n:b ==> Expected a TEXT field at offset 0 near n
        @t:{b} ==> Expected a TAG field at offset 0 near t
        $x ==> No such parameter `x`"#;
    check(&verbatim(), cases);
}

#[test]
fn deep_queries_are_refused_within_a_small_stack() {
    let check_all = || {
        for dialect in [1, 2] {
            let options = QueryOptions {
                dialect,
                ..verbatim()
            };
            for opening in ["(", "-", "~(", "(b|c "] {
                assert_eq!(
                    parse(&opening.repeat(100_000), &options),
                    Err(QueryParseError::TooDeep)
                );
            }
        }
        let negations = format!("{}b", "-".repeat(MAX_QUERY_DEPTH));
        assert_eq!(parse(&negations, &verbatim()), Err(QueryParseError::TooDeep));
        let chain = format!("{}b{}", "(".repeat(250), " | c)".repeat(250));
        assert_eq!(parse(&chain, &verbatim()).unwrap().root.children().len(), 251);
    };
    std::thread::Builder::new()
        .stack_size(1 << 20)
        .spawn(check_all)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn large_queries_are_refused() {
    let many = |piece: &str| piece.repeat(MAX_QUERY_ELEMENTS + 1);
    for text in [
        many("b "),
        format!("\"{}\"", many("b ")),
        format!("@c:{{{}b}}", many("b|")),
    ] {
        assert_eq!(parse(&text, &verbatim()), Err(QueryParseError::TooLarge));
    }
    let value = vec![b'x'; 1 << 20];
    let options = QueryOptions {
        params: vec![(b"x", &value)],
        ..verbatim()
    };
    assert_eq!(parse(&"$x ".repeat(40), &options), Err(QueryParseError::TooLarge));
    assert_eq!(parse("w'$x'", &options), Err(QueryParseError::WildcardTooLong));
}
