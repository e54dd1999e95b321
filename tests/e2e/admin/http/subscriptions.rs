//! Tests the permissions and the limits of the console's subscriptions.

use anyhow::Result;
use holdfast_tests::server::Options;
use holdfast_tests::wait::wait_until;
use serde_json::json;

use super::{AdminFixture, assert_contains, basic};

#[test]
fn a_subscription_follows_the_rules_of_its_user() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    admin.run("ACL SETUSER reader on >secret &news +@all")?;
    let login = basic("reader:secret");
    let subscribe =
        |command: [&str; 2]| admin.post("/api/subscribe", &[&login], &json!({"command": command}));
    assert_contains(&subscribe(["SUBSCRIBE", "private"])?.body, "NOPERM");
    assert_contains(&subscribe(["PSUBSCRIBE", "*"])?.body, "NOPERM");
    assert_eq!(subscribe(["FLUSHALL", "SYNC"])?.status, 400);
    let id = subscribe(["SUBSCRIBE", "news"])?.json()?;
    let fetch = |headers: &[&str]| admin.post("/api/messages", headers, &id)?.json();
    admin.run("PUBLISH news a")?;
    assert_contains(&fetch(&[])?["ended"], "no longer has it");
    wait_until("the message arrives", || {
        Ok(fetch(&[&login])?["messages"][0]["payload"]["hex"] == "61")
    })?;
    admin.run("PUBLISH news b")?;
    admin.run("ACL SETUSER reader -subscribe")?;
    let last = fetch(&[&login])?;
    assert_contains(&last["ended"], "rules");
    assert_eq!(last["messages"], json!([]));
    wait_until("the client is closed", || {
        Ok(admin.replies(&[], json!([["PUBLISH", "news", "c"]]))?[0] == 0)
    })
}

#[test]
fn subscriptions_and_their_messages_are_limited() -> Result<()> {
    let admin = AdminFixture::start(Options::new())?;
    let subscribe = || admin.post("/api/subscribe", &[], &json!({"command": ["SUBSCRIBE", "news"]}));
    let id = subscribe()?.json()?;
    let flood =
        "for n = 1, 301 do redis.call('PUBLISH', 'news', string.rep('x', n < 301 and 2000 + n or 9e6)) end";
    admin.replies(&[], json!([["EVAL", flood, "0"]]))?;
    wait_until("the oversized message ends the subscription", || {
        Ok(admin.replies(&[], json!([["PUBSUB", "CHANNELS"]]))? == json!([[]]))
    })?;
    let inbox = admin.post("/api/messages", &[], &id)?.json()?;
    assert_eq!(inbox["skipped"], 100);
    assert_eq!(
        inbox["messages"][199]["payload"],
        json!({"hex": "78".repeat(1024), "bytes": 2300})
    );
    assert_contains(&inbox["ended"], "larger than 8 MiB");

    let ids = (0..8).map(|_| subscribe()?.json()).collect::<Result<Vec<_>>>()?;
    assert_eq!(subscribe()?.status, 503);
    admin.post("/api/messages", &[], &json!({"id": ids[0]["id"], "stop": true}))?;
    assert_eq!(subscribe()?.status, 200);
    Ok(())
}
