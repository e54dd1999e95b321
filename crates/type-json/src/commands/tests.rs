//! Checks the write commands against a model, and checks the limits. The transcript tests cover the reply formats.

use holdfast_commands::args::Args;
use holdfast_commands::ctx::{Ctx, Propagation};
use holdfast_commands::limits::Limits;
use holdfast_resp::{OwnedFrame, Proto, Reply};
use holdfast_storage::data::Data;
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::{Keyspace, StripeSet};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::COMMANDS;
use crate::document::JsonDocument;
use crate::value::JsonNode;

struct JsonFixture(Keyspace);

impl JsonFixture {
    fn with_document(text: &str) -> Self {
        let fixture = Self(Keyspace::new(1, 1));
        fixture.run(&format!("json.set k $ {text}")).unwrap();
        fixture
    }

    fn with_data<R>(&self, effects: &mut Effects, use_data: impl FnOnce(Data<'_, '_>) -> R) -> R {
        let mut rng = SmallRng::seed_from_u64(1);
        use_data(Data::new(
            &mut self.0.lock(&StripeSet::All),
            0,
            0,
            effects,
            &mut rng,
        ))
    }

    /// Runs a command whose arguments are separated by spaces. Returns the error message if it fails.
    fn run(&self, line: &str) -> Result<(), String> {
        self.run_with(line, &mut Effects::default())
    }

    fn run_with(&self, line: &str, effects: &mut Effects) -> Result<(), String> {
        let frame = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
        let frame = frame.frame().unwrap();
        let args = Args::new(&frame);
        let command = COMMANDS
            .iter()
            .find(|command| args.is(0, command.spec.name))
            .unwrap();
        self.with_data(effects, |data| {
            let mut ctx = Ctx {
                port: Default::default(),
                data,
                reply: &mut Reply::new(Vec::new(), Proto::Resp2),
                log: &mut Propagation::default(),
                limits: &Limits::default(),
                definitions: &(),
                may_block: false,
                in_script: false,
                memory: Default::default(),
            };
            (command.run)(&mut ctx, args)
                .map(drop)
                .map_err(|error| error.to_string())
        })
    }

    /// Returns a copy of the document, after checking that its cached weight is correct.
    fn document(&self) -> JsonDocument {
        let document = self.with_data(&mut Effects::default(), |mut data| {
            data.read::<JsonDocument>(b"k").unwrap().unwrap().clone()
        });
        assert_eq!(document.weight(), document.root().weight());
        document
    }
}

fn to_model(document: &JsonDocument) -> Value {
    serde_json::from_slice(&document.root().to_json()).unwrap()
}

fn random_value(rng: &mut SmallRng, depth: u32) -> Value {
    let len = *[0, 1, 2, 3, 3, 40].choose(rng).unwrap();
    let child_depth = if len > 3 { 0 } else { depth.saturating_sub(1) };
    match rng.random_range(0..if depth == 0 { 6 } else { 12 }) {
        0 => Value::Null,
        1 => json!(rng.random::<bool>()),
        2 => json!(rng.random_range(-3..3)),
        3 | 4 => json!([0.5, 0.1].choose(rng)),
        5 => json!("é\n".repeat(len * len / 2)),
        6 => (0..len).map(|_| json!(0.25)).collect(),
        7 | 8 => (0..len).map(|_| random_value(rng, child_depth)).collect(),
        _ => (0..len)
            .map(|_| {
                (
                    format!("m{}", rng.random_range(0..len * 4)),
                    random_value(rng, child_depth),
                )
            })
            .collect(),
    }
}

/// Picks a node, and appends its path to `path`.
fn random_node<'a>(rng: &mut SmallRng, node: &'a mut Value, path: &mut String) -> &'a mut Value {
    let len = node
        .as_array()
        .map(Vec::len)
        .or(node.as_object().map(|object| object.len()))
        .unwrap_or(0);
    if len == 0 || rng.random_ratio(1, 3) {
        return node;
    }
    let position = rng.random_range(0..len);
    let (step, child) = match node {
        Value::Object(object) => object
            .iter_mut()
            .map(|(name, child)| (format!(".{name}"), child))
            .nth(position)
            .unwrap(),
        array => (format!("[{position}]"), &mut array[position]),
    };
    path.push_str(&step);
    random_node(rng, child, path)
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        return target.clone_from(patch);
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, value) in patch {
        match value {
            Value::Null => drop(target.as_object_mut().unwrap().remove(name)),
            _ => merge(&mut target[name], value),
        }
    }
}

/// Changes a random node of `model`, and returns the command that makes the equivalent change to the document.
fn random_change(rng: &mut SmallRng, model: &mut Value) -> String {
    let mut path = "$".to_owned();
    let (node, value) = (random_node(rng, model, &mut path), random_value(rng, 2));
    let (text, name) = (value.to_string(), format!("m{}", rng.random_range(0..99)));
    let index = rng.random_range(0..node.as_array().map_or(1, |array| array.len().max(1)));
    let (command, rest) = match (rng.random_range(0..12), node) {
        (0..3, Value::Array(array)) => {
            array.insert(index, value);
            ("arrinsert", format!(" {index} {text}"))
        }
        (3..5, Value::Array(array)) if !array.is_empty() => {
            array.remove(index);
            ("arrpop", format!(" {index}"))
        }
        (5, Value::Array(array)) => {
            *array = array.iter().skip(index).take(3).cloned().collect();
            ("arrtrim", format!(" {index} {}", index + 2))
        }
        (6, Value::Array(array)) => {
            *array = array.iter().step_by(2).cloned().collect();
            ("del", "[1::2,1]".to_owned())
        }
        (0..6, Value::Object(object)) => {
            object.insert(name.clone(), value);
            ("set", format!(".{name} {text}"))
        }
        (6, Value::Object(object)) => {
            object.retain(|_, member| !member.is_null());
            ("del", "[?@==null]".to_owned())
        }
        (0..9, Value::String(string)) => {
            string.push_str("a\"b");
            ("strappend", r#" "a\"b""#.to_owned())
        }
        (11, node) => {
            *node = value;
            ("set", format!(" {text}"))
        }
        (_, node) => {
            merge(node, &value);
            ("merge", format!(" {text}"))
        }
    };
    format!("json.{command} k {path}{rest}")
}

#[test]
fn changes_match_a_model_and_leave_copies_alone() {
    let rng = &mut SmallRng::seed_from_u64(1);
    for _ in 0..100 {
        let mut model = random_value(rng, 3);
        let fixture = JsonFixture::with_document(&model.to_string());
        for _ in 0..30 {
            let (copy, old_model) = (fixture.document(), model.clone());
            let line = random_change(rng, &mut model);
            fixture.run(&line).unwrap();
            assert_eq!(to_model(&fixture.document()), model, "{line}");
            assert_eq!(to_model(&copy), old_model, "{line}");
        }
    }
}

#[test]
fn series_of_changes_are_undone() {
    let rng = &mut SmallRng::seed_from_u64(2);
    for _ in 0..300 {
        let mut model = random_value(rng, 3);
        let fixture = JsonFixture::with_document(&model.to_string());
        let (before, effects) = (fixture.document().root().to_string(), &mut Effects::default());
        effects.journal.begin();
        let lines = Vec::from_iter((0..8).map(|_| random_change(rng, &mut model)));
        lines
            .iter()
            .for_each(|line| fixture.run_with(line, effects).unwrap());
        fixture.with_data(effects, |mut data| data.undo());
        assert_eq!(fixture.document().root().to_string(), before, "{lines:#?}");
    }
}

#[test]
fn a_change_that_can_be_undone_does_not_copy_its_array() {
    let (fixture, effects) = (JsonFixture::with_document("[1,2,3]"), &mut Effects::default());
    let address = || match fixture.document().root() {
        JsonNode::Array(array) => std::ptr::from_ref(array).addr(),
        other => panic!("{other:?}"),
    };
    let before = address();
    effects.journal.begin();
    for line in ["json.arrappend k $ 4", "json.set k $[0] 5", "json.arrpop k $"] {
        fixture.run_with(line, effects).unwrap();
        assert_eq!(address(), before, "{line}");
    }
}

#[test]
fn nested_and_repeated_matches_are_changed_once() {
    for (line, expected) in [
        ("json.arrinsert k $..[0,0] 0 9", "[[9,[9,1,2],[3]],4]"),
        ("json.arrpop k $..* 0", "[[[]],4]"),
        ("json.arrtrim k $..* 1 1", "[[[]],4]"),
        ("json.del k $..[0,0]", "[4]"),
        ("json.del k $..[1]", "[[[1]]]"),
        ("json.set k $..[0] 0", "[0,4]"),
        ("json.clear k $..*", "[[],0]"),
        ("json.numincrby k $[1,1] 1", "[[[1,2],[3]],5]"),
    ] {
        let fixture = JsonFixture::with_document("[[[1,2],[3]],4]");
        fixture.run(line).unwrap();
        assert_eq!(fixture.document().root().to_string(), expected, "{line}");
    }
}

#[test]
fn a_command_that_fails_changes_nothing() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let long = format!("\"{}\"", "x".repeat(10_000));
    let text = format!(
        r#"{{"n":[1,1e308],"a":[[1],[]],"o":{{}},"s":[{}{long}]}}"#,
        r#""","#.repeat(100)
    );
    let fixture = JsonFixture::with_document(&text);
    let repeated = "[-1".to_owned() + &",-1".repeat(100) + "]";
    for (line, problem) in [
        ("json.numincrby k $.n[*] 1e308".to_owned(), "not a number"),
        ("json.arrinsert k $.a[*] 1 0".to_owned(), "out of bounds"),
        ("json.mset k $.x 1 k $.y.z 2".to_owned(), "does not exist"),
        ("json.mset k $.x 1 other $.y 2".to_owned(), "at the root"),
        (format!("json.set k $.n {}", nested(128)), "recursion"),
        (format!("json.set k $.o.new {}", nested(127)), "recursion"),
        (format!("json.merge k $.o {}", nested(128)), "recursion"),
        (format!("json.arrappend k $.a[*] {}", nested(126)), "recursion"),
        (
            format!("json.mset k $.n {} k $.n[0] {}", nested(2), nested(127)),
            "recursion",
        ),
        (format!("json.set k $.s[*] {long}"), "too much data"),
        (format!("json.strappend k $.s[*] {long}"), "too much data"),
        (format!("json.get k $.s{repeated}"), "too large"),
        (format!("json.resp k $.s{repeated}"), "too large"),
        (
            format!("json.arrpop k ${}", repeated.replace("-1", "'s'")),
            "too large",
        ),
        (format!("json.get k INDENT {long}"), "too large"),
    ] {
        assert!(
            fixture.run(&line).is_err_and(|error| error.contains(problem)),
            "{line:.50}"
        );
        assert_eq!(fixture.document().root().to_string(), text, "{line:.50}");
    }
    fixture
        .run(&format!("json.arrappend k $.a[*] {}", nested(125)))
        .unwrap();
    assert!(JsonDocument::parse(&fixture.document().root().to_json()).is_ok());
}

#[test]
fn a_merge_that_creates_a_node_omits_the_null_members_of_the_patch() {
    let fixture = JsonFixture(Keyspace::new(1, 1));
    for path in ["$", "$.new"] {
        let line = format!(r#"json.merge k {path} {{"a":null,"b":{{"c":null,"d":[null]}}}}"#);
        fixture.run(&line).unwrap();
    }
    assert_eq!(
        fixture.document().root().to_string(),
        r#"{"b":{"d":[null]},"new":{"b":{"d":[null]}}}"#
    );
}

#[test]
fn a_value_that_is_stored_in_several_nodes_takes_memory_in_each() {
    let strings = crate::path::JsonPath::parse(b"$..s").unwrap();
    for command in ["set", "merge", "arrappend"] {
        let fixture = JsonFixture::with_document("[[],[],[]]");
        let line = format!(r#"json.{command} k $[*] [{{"s":"a_string_on_the_heap"}}]"#);
        fixture.run(&line).unwrap();
        let document = fixture.document();
        let nodes = strings.select(&document).unwrap().into_iter();
        let addresses: std::collections::HashSet<_> =
            nodes.map(|node| node.as_str().unwrap().as_ptr()).collect();
        assert_eq!(addresses.len(), 3, "{command}");
    }
}

#[test]
fn a_filter_does_not_destroy_the_object_to_which_it_is_applied() {
    let text = r#"{"active":false,"o":{"on":false,"n":1},"n":2}"#;
    let fixture = JsonFixture::with_document(text);
    for line in [
        "json.del k $[?(@.active==false)]",
        "json.del k $[?(@.active==false)].o",
        "json.del k $.o[?(@.on==false)]",
        "json.clear k $[?(@.active==false)]",
        "json.set k $[?(@.active==false)] null XX",
        "json.set k $[?(@.active==false)][?(@.active==false)] null XX",
    ] {
        fixture.run(line).unwrap();
        assert_eq!(fixture.document().root().to_string(), text, "{line}");
    }
    fixture
        .run("json.set k $[?(@.active==false)].active true")
        .unwrap();
    fixture.run("json.del k $[?(@.on==false)]").unwrap();
    fixture.run("json.del k $.n[?(@>1)]").unwrap();
    assert_eq!(to_model(&fixture.document()), json!({"active": true}));

    let scalar = JsonFixture::with_document("2");
    scalar.run("json.del k $[?(@>1)]").unwrap();
    assert_eq!(to_model(&scalar.document()), json!(2));
}
