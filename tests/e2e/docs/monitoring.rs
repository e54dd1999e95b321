//! Runs every code block of docs/operations/monitoring.md.

use anyhow::Result;
use holdfast_tests::page;
use holdfast_tests::ports::free_port;
use holdfast_tests::server::{Options, Role, Server};

const MONITORING: &str = include_str!("../../../docs/operations/monitoring.md");

#[test]
#[ignore = "needs redis-cli"]
fn the_commands_of_the_guide_return_metrics() -> Result<()> {
    assert_eq!(
        page::blocks(MONITORING).len(),
        1,
        "add the new block to this test"
    );
    let [start, scrape] = page::block::<2>(MONITORING, "Monitoring")?;
    let port = free_port()?.to_string();

    // The wrapper runs the page's command in the foreground. It appends the usual options of a test server.
    let start = page::substitute(start, "9121", &port)?;
    let start = page::substitute(&start, "holdfast ", r#"exec "$0" "#)?;
    let start = page::substitute(&start, " &", r#" "$@""#)?;
    let server = Server::start(
        Role::Subject,
        &Options::new().wrapper(&["sh", "-c", start.as_str()]),
    )?;

    let scrape = page::substitute(scrape, "9121", &port)?;
    page::run(&[(scrape, "1".to_owned())], server.dir(), |command| {
        format!("no_proxy='*' {command} | grep -c '^redis_up 1'")
    })
}
