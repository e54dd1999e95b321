//! Tests how the server handles certificates, crashes and unusable disks.

mod certificates;
mod failures;

use anyhow::{Context, Result};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

fn wait_for_log(server: &Server, text: &str) -> Result<()> {
    wait_until(text, || Ok(server.log().contains(text))).with_context(|| server.log())
}

/// Checks that the server refuses to start, with `text` in its message.
fn assert_refused(options: &Options, text: &str) {
    let error = Server::start(Role::Subject, options)
        .err()
        .expect("the start must fail");
    assert!(format!("{error:#}").contains(text), "{error:#}");
}
