//! Tests that passwords are redacted in command logs.

use holdfast_engine::observe::redact::Secrets;
use holdfast_resp::OwnedFrame;

fn shown(line: &str) -> String {
    let owned = OwnedFrame::from_args(line.split(' ').map(str::as_bytes));
    let frame = owned.frame().unwrap();
    let entry = crate::registry().resolve(&frame).unwrap();
    let secrets = Secrets::of(entry, &frame);
    let words = (0..frame.len()).map(|i| String::from_utf8_lossy(secrets.show(&frame, i)).into_owned());
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn passwords_are_hidden() {
    for (line, expected) in [
        ("AUTH p", "AUTH (redacted)"),
        ("auth u p", "auth (redacted) (redacted)"),
        (
            "HELLO 3 auth u p SETNAME n",
            "HELLO 3 auth (redacted) (redacted) SETNAME n",
        ),
        (
            "HELLO 3 SETNAME auth AUTH u p",
            "HELLO 3 SETNAME auth AUTH (redacted) (redacted)",
        ),
        ("HELLO 3 SETNAME n", "HELLO 3 SETNAME n"),
        (
            "CONFIG SET requirepass p maxmemory 1 masterauth q",
            "CONFIG SET requirepass (redacted) maxmemory 1 masterauth (redacted)",
        ),
        ("CONFIG GET requirepass", "CONFIG GET requirepass"),
        ("ACL GETUSER u", "ACL GETUSER (redacted)"),
        ("ACL DELUSER u v", "ACL DELUSER (redacted) (redacted)"),
        (
            "MIGRATE h 1 k 0 1 AUTH p AUTH q COPY",
            "MIGRATE h 1 k 0 1 AUTH (redacted) (redacted) (redacted) COPY",
        ),
        ("SET auth p", "SET auth p"),
    ] {
        assert_eq!(shown(line), expected);
    }
}
