//! Checks replies that refer to large values instead of copying them.

use anyhow::Result;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Server;

/// The total is more than a socket accepts at once, so a part of the replies has to be buffered.
const REPEATS: usize = 60;

#[test]
fn a_pipeline_gets_each_value_as_it_was_when_it_was_read() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    let value: Vec<u8> = (0..100_000_u32).map(|n| (n % 251) as u8).collect();
    client.call(&[b"SET", &b"original"[..], &value])?;
    let (before, after) = (
        Reply::Bulk(value.clone()),
        Reply::Bulk([&value[..], b"!"].concat()),
    );
    let (queued, none) = (Reply::Simple(b"QUEUED".to_vec()), Reply::NullBulk);
    let script = "return redis.call('GET', 'k')";
    let steps = [
        (vec!["COPY", "original", "k"], Some(Reply::Integer(1))),
        (vec!["GET", "k"], Some(before.clone())),
        (vec!["CLIENT", "REPLY", "SKIP"], None),
        (vec!["GET", "k"], None),
        (vec!["MULTI"], Some(Reply::ok())),
        (vec!["MGET", "k", "missing"], Some(queued.clone())),
        (vec!["EVAL", script, "1", "k"], Some(queued)),
        (
            vec!["EXEC"],
            Some(Reply::Array(vec![
                Reply::Array(vec![before.clone(), none]),
                before.clone(),
            ])),
        ),
        (vec!["GET", "k"], Some(before)),
        (vec!["APPEND", "k", "!"], Some(Reply::Integer(100_001))),
        (vec!["GETDEL", "k"], Some(after)),
    ];
    let all = || steps.iter().cycle().take(REPEATS * steps.len());
    let mut request = Vec::new();
    all().for_each(|(command, _)| holdfast_tests::reply::encode_command(command, &mut request));
    client.send_raw(&request)?;
    for (command, expected) in all() {
        if let Some(expected) = expected {
            assert!(client.receive()? == *expected, "{command:?}");
        }
    }
    Ok(())
}
