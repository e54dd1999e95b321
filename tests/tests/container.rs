//! Runs the image as a user would, covering the Dockerfile, a volume, the health check and a non-root user.

use anyhow::Result;
use holdfast_tests::docker::{Container, Images, docker};

/// A volume that is removed when dropped.
struct Volume(String);

impl Drop for Volume {
    fn drop(&mut self) {
        let _gone_already = docker(&["volume", "rm", &self.0]);
    }
}

#[test]
fn image_keeps_data_in_a_volume_and_runs_unprivileged() -> Result<()> {
    let images = Images::get()?;
    let volume = Volume(format!("holdfast-test-{}", std::process::id()));
    let mount = format!("{}:/data", volume.0);
    let start = |name| Container::start(name, &["-v", &mount], &images.server, &["--save", "60 1"]);
    let first = start("first")?;
    first.wait_until_healthy()?;
    // Protected mode must not reject a client in another container.
    let host = first.address()?;
    let client = ["run", "--rm", &images.base, "redis-cli", "-h", &host];
    assert_eq!(docker(&[&client[..], &["SET", "kept", "yes"]].concat())?, "OK");
    assert_eq!(first.exec(&["id", "-u"])?, "999");
    // Checks that the server receives the SIGTERM from `docker stop` and saves its data.
    docker(&["stop", &first.name])?;
    let exit = docker(&["inspect", "-f", "{{.State.ExitCode}}", &first.name])?;
    assert_eq!(exit, "0");
    drop(first);
    let second = start("second")?;
    second.wait_until_healthy()?;
    assert_eq!(second.exec(&["redis-cli", "GET", "kept"])?, "yes");
    Ok(())
}
