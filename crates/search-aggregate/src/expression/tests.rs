//! Tests of the syntax, the operators and the functions.

use super::*;

/// Evaluates `text` with `@n` = 7, `@s` = "Hello", `@a b` = 1 and no other property. Returns the value or the error.
fn outcome(text: &str) -> String {
    let expression = match RowExpression::parse(text.as_bytes()) {
        Ok(expression) => expression,
        Err(error) => return error.to_string(),
    };
    let values = expression.properties().iter().map(|name| match name.as_slice() {
        b"n" => RowValue::Number(7.0),
        b"s" => RowValue::Bytes(b"Hello".to_vec()),
        b"a b" => RowValue::Number(1.0),
        _ => RowValue::Missing,
    });
    expression
        .evaluate(&values.collect::<Vec<_>>())
        .map_or_else(|error| error.to_string(), |value| show(&value))
}

fn show(value: &RowValue) -> String {
    if let RowValue::Array(elements) = value {
        return format!("[{}]", elements.iter().map(show).collect::<Vec<_>>().join("|"));
    }
    value
        .text()
        .map_or("null".into(), |text| String::from_utf8_lossy(&text).into_owned())
}

/// Checks lines of the form `expression => outcome`.
#[track_caller]
fn check(cases: &str) {
    for line in cases.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (text, expected) = line.split_once(" =>").unwrap();
        assert_eq!(outcome(text), expected.trim_start(), "{text}");
    }
}

#[test]
fn operators_follow_their_precedence() {
    check(
        "1+2*3 => 7
         (1+2)*3 => 9
         1-2-3 => -4
         8/2*2 => 8
         2*3^2 => 18
         2^3^2 => 64
         -2^2 => 4
         2^-1 => 0.5
         3 - -@n => 10
         7%4*2 => 6
         -7.5 % 2 => -1.5
         1||0&&0 => 1
         1<2==1 => 1
         !@n==2 => 1
         !0 && 0 => 0",
    );
}

#[test]
fn literals_and_names() {
    check(
        r#"1e3 + .5 + 25E-2 => 1000.75
           -INF => -inf
           NULL => null
           'it\'s' => it's
           "a\"b\n\\" => a"b\n\
           @a\ b + 1 => 2
           ABS (-1) => 1"#,
    );
}

#[test]
fn operands_are_converted_like_in_redis() {
    check(
        "1/0 => nan
         '2' + '' => 2
         @s + 1 => Could not convert value to a number
         '10' < '9' => 1
         '10' < 9 => 0
         @s == 1 => 0
         @s != 1 => 1
         @s < 1 => Could not convert value to a number
         1/0 == 1/0 => 0
         null == null => 1
         null < -inf => 1
         '0' && !'' => 1",
    );
}

#[test]
fn a_missing_property_is_an_error_unless_it_is_guarded() {
    check(
        "@x => Could not find the value for a parameter name, consider using EXISTS if applicable for x
         exists(@x) + exists(null) => 0
         exists(@s) => 1
         exists(@x) && @x > 1 => 0
         !exists(@x) || @x > 1 => 1
         case(exists(@x), @x, 'none') => none
         case(@n, @s, @x) => Hello",
    );
    assert!(
        !RowExpression::parse(b"@x != 1")
            .unwrap()
            .matches(&[RowValue::Missing])
            .unwrap()
    );
}

#[test]
fn number_functions() {
    check(
        "ceil(-0.5) => 0
         floor(-0.5) => -1
         log(exp(2)) => 2
         log2(8) + sqrt('9') => 6
         abs(@s) => nan
         to_number('1e2') => 100
         to_number(@s) => Could not convert value to a number
         geodistance('13.361389,38.115556', '15.087269 37.502669') => 166274.26
         geodistance('13.361389, 38.115556', 15.087269, 37.502669) => 166274.26
         geodistance(13.361389, 38.115556, '15.087269,37.502669') => 166274.26
         geodistance(13.361389, '38.115556', 15.087269, 37.502669) => 166274.26
         geodistance(1, 2) => nan
         geodistance('1,2', '3,4', 5) => nan
         geodistance('1,2', '3,91') => nan",
    );
}

#[test]
fn string_functions() {
    check(
        "upper(@s) => HELLO
         lower(@s) => hello
         lower(1) => null
         strlen('é') => 2
         strlen(1) => Invalid type for an argument of function 'strlen': expected a string
         startswith(@s, 'He') => 1
         contains(@s, 'l') => 2
         contains(@s, '') => 6
         substr(@s, 1, 2) => el
         substr(@s, -2, 100) => lo
         substr(@s, 1, -1) => ell
         substr(@s, -6, 2) =>
         substr(@s, inf, -inf) =>
         to_str(1/3) => 0.333333333333
         format('%s: %s%% %s', @s, @n, null) => Hello: 7% (null)
         format('%s') => Bad format string: not enough arguments
         format('%d', 1) => Bad format string: only %s and %% are supported
         split('a, b,,c ') => [a|b|c]
         split('a b;c-d', ';-', 'a') => [ b|c|d]",
    );
}

#[test]
fn time_functions() {
    // 1709210096 is Thursday, 29 February 2024, 12:34:56 UTC.
    check(
        "timefmt(1709210096) => 2024-02-29T12:34:56Z
         timefmt(-1, '%c|%x|%j|%s') => Wed Dec 31 23:59:59 1969|12/31/69|365|-1
         timefmt(0, '') => null
         timefmt(inf) => null
         parsetime('2024-02-29T12:34:56Z', '%FT%TZ') => 1709210096
         parsetime('29 Feb 2024 01:34 PM +0100', '%d %b %Y %I:%M %p %z') => 1709210040
         parsetime('1709210096', '%s') => 1709210096
         parsetime('a', '') => -2209075200
         parsetime('a', '%Y') => null
         minute(1709210096.5) => 1709210040
         hour(1709210096) => 1709208000
         day(1709210096) => 1709164800
         month(1709210096) => 1706745600
         dayofweek(1709210096) => 4
         dayofmonth(1709210096) => 29
         dayofyear(1709210096) => 59
         monthofyear(1709210096) => 1
         year(1709210096) => 2024
         year(-1) => null
         day(@s) => null",
    );
}

#[test]
fn invalid_expressions_are_refused() {
    check(
        "1 + => Syntax error at offset 3 near ''
         (1 2) => Syntax error at offset 3 near '2)'
         1 = 2 => Syntax error at offset 2 near '= 2'
         1 + 'a => Syntax error at offset 4 near ''a'
         1.2.3 => Syntax error at offset 0 near '1.2.3'
         abs(1,) => Syntax error at offset 6 near ')'
         @ => Syntax error at offset 1 near ''
         price => Unknown symbol 'price'
         nope(1) => Unknown function name 'nope'
         abs(1, 2) => Invalid number of arguments for function 'abs'
         case(1, 2) => Invalid number of arguments for function 'case'
         $p => No such parameter `p`
         matched_terms() => matched_terms() can only be used in a query",
    );
}

#[test]
fn depth_and_length_are_limited() {
    for opening in ["(", "!", "-", "abs(", "1+(", "1||1&&1==1<1+1*1^("] {
        assert_eq!(
            outcome(&opening.repeat(100_000)),
            "Too many nesting levels in an expression: the limit is 64"
        );
    }
    assert_eq!(outcome(&format!("{}1{}", "abs(".repeat(63), ")".repeat(63))), "1");
    assert_eq!(outcome(&["1"; 4096].join("+")), "4096");
    assert_eq!(
        outcome(&["1"; 4097].join("+")),
        "Too many operands in an expression: the limit is 4096"
    );
}

#[test]
fn created_strings_are_limited() {
    let values = [RowValue::Bytes(b"a,".repeat(6_000_000))];
    for text in [
        "format('%s%s%s', @s, @s, @s)",
        "upper(lower(upper(@s)))",
        "split(@s)",
        "timefmt(0, @s)",
    ] {
        let result = RowExpression::parse(text.as_bytes()).unwrap().evaluate(&values);
        assert!(matches!(result, Err(AggregateError::StringLimit(_))), "{text}");
    }
}
