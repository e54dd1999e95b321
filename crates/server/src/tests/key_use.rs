//! Checks that the analysis of Lua scripts knows which arguments of each command are keys. It gets this information
//! from the command declarations.

use holdfast_engine::scripting::key_use::keys_of;
use holdfast_scripting::KeyArgs;

#[test]
fn commands_whose_name_tells_their_keys() {
    crate::registry();
    let range = |first, last, step| Some(vec![KeyArgs { first, last, step }]);
    assert_eq!(keys_of(b"GET"), range(1, Some(1), 1));
    assert_eq!(keys_of(b"del"), range(1, None, 1));
    assert_eq!(keys_of(b"mset"), range(1, None, 2));
    assert_eq!(keys_of(b"publish"), Some(Vec::new()));
    for other in [
        "sort",
        "keys",
        "scan",
        "randomkey",
        "xread",
        "zunionstore",
        "eval",
        "object",
        "nosuch",
        "flushall",
    ] {
        assert_eq!(keys_of(other.as_bytes()), None, "{other}");
    }
}
