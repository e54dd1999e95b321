//! Runs the image in the ways that people run the official Redis image.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Result;
use holdfast_tests::docker::{Container, Images, docker, repository, run};
use holdfast_tests::page;
use holdfast_tests::ports::free_port;

use super::guide::INSTALL;

fn start(name: &str, options: &[&str], arguments: &str) -> Result<Container> {
    let options = [options, &["--health-interval=2s"]].concat();
    let arguments: Vec<_> = arguments.split_whitespace().collect();
    let container = Container::start(name, &options, &Images::get()?.server, &arguments)?;
    container.wait_until_healthy()?;
    Ok(container)
}

fn shell(container: &Container, script: &str) -> Result<String> {
    container.exec(&["sh", "-ec", script])
}

#[test]
#[ignore = "needs Docker"]
fn runs_as_the_guide_describes() -> Result<()> {
    let [_build, launch, ping] = page::block::<3>(INSTALL, "Docker")?;
    let image = &Images::get()?.server;
    let container = Container {
        name: format!("holdfast-test-{}-guide", std::process::id()),
    };
    let launch = page::substitute(launch, "--name holdfast ", &format!("--name {} ", container.name))?;
    let launch = page::substitute(&launch, ":6379:", &format!(":{}:", free_port()?))?;
    // Use an anonymous volume, because it is removed with the container.
    let launch = page::substitute(
        &launch,
        "holdfast-data:/data holdfast ",
        &format!("/data {image} "),
    )?;
    run(Command::new("sh").args(["-c", &launch]))?;
    let ping = page::substitute(ping, "holdfast", &container.name)?;
    page::run(&[(ping, "PONG".to_owned())], &repository(), str::to_owned)
}

#[test]
#[ignore = "needs Docker"]
fn fixes_the_owner_of_a_bind_mount_and_drops_root() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mount = format!("--volume={}:/data", data.path().display());
    let first = start("first", &[&mount], "redis-server --port 7000")?;
    assert_eq!(shell(&first, "stat -c %u /proc/1 /data")?, "999\n999");
    // Connect through the container's own IP address instead of loopback. This would fail if protected mode were on.
    assert_eq!(
        shell(&first, "redis-cli -h $(hostname -i) -p 7000 set kept yes")?,
        "OK"
    );
    docker(&["stop", "-t", "120", &first.name])?;
    assert_eq!(docker(&["wait", &first.name])?, "0");

    let second = start("second", &[&mount, "--user=999", "--read-only"], "")?;
    assert_eq!(shell(&second, "valkey-cli get kept")?, "yes");
    let version = shell(&second, "docker-entrypoint.sh --version")?;
    assert!(version.starts_with("Holdfast server v="), "{version}");
    shell(
        &second,
        "REDIS_ARGS='--port 1' docker-entrypoint.sh check-rdb dump.rdb",
    )?;
    // Check that the health check finds the server after its port has changed. The health check must also succeed when
    // the server cannot save to disk.
    let script = "redis-cli config set port 7001; chmod 500 /data; redis-cli -p 7001 bgsave
        timeout 120 sh -c 'until redis-cli -p 7001 ping | grep -q MISCONF; do sleep 0.1; done'
        holdfast healthcheck --timeout-ms 60000; chmod 777 /data";
    assert!(shell(&second, script)?.contains("-MISCONF"));
    Ok(())
}

#[test]
#[ignore = "needs Docker"]
fn takes_a_configuration_file_a_password_file_and_extra_flags() -> Result<()> {
    let files = tempfile::tempdir()?;
    fs::set_permissions(files.path(), fs::Permissions::from_mode(0o755))?;
    fs::write(
        files.path().join("redis.conf"),
        "port 0\nunixsocket s\nprotected-mode yes\n",
    )?;
    fs::write(files.path().join("password"), "two \"words\"\n")?;
    fs::set_permissions(files.path().join("password"), fs::Permissions::from_mode(0o600))?;
    let mount = format!("--volume={}:/conf:ro", files.path().display());
    let options = [
        &mount,
        "--env=REDIS_PASSWORD_FILE=/conf/password",
        "--env=VALKEY_EXTRA_FLAGS=--hz 17",
    ];
    let server = start("files", &options, "/conf/redis.conf")?;

    assert!(shell(&server, "redis-cli -s s ping")?.starts_with("NOAUTH"));
    let settings = shell(
        &server,
        "redis-cli -s s -a 'two \"words\"' config get protected-mode hz",
    )?;
    assert_eq!(settings, "protected-mode\nyes\nhz\n17");
    assert!(!shell(&server, "cat /proc/1/cmdline")?.contains("words"));
    for program in ["holdfast", "docker-entrypoint.sh"] {
        for variable in [
            "HOLDFAST_PASSWORD_FILE=/dev/null",
            "HOLDFAST_PASSWORD_FILE=",
            "HOLDFAST_PASSWORD=",
        ] {
            let error = shell(
                &server,
                &format!(
                    "unset HOLDFAST_PASSWORD_FILE VALKEY_PASSWORD_FILE REDIS_PASSWORD_FILE; ! {variable} timeout 60 {program} 2>&1"
                ),
            )?;
            assert!(error.contains("is empty"), "{error}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs Docker"]
fn the_health_check_follows_the_port_option_of_sentinel() -> Result<()> {
    let script =
        "echo port 26000 >s.conf; exec docker-entrypoint.sh redis-sentinel /data/s.conf --port 26001";
    let image = &Images::get()?.server;
    Container::start(
        "sentinel-port",
        &["--health-interval=2s"],
        image,
        &["sh", "-c", script],
    )?
    .wait_until_healthy()
}

#[test]
#[ignore = "needs Docker"]
fn the_health_check_of_sentinel_uses_its_tls_port() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let request =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s -keyout key -out crt";
    run(Command::new("openssl")
        .current_dir(directory.path())
        .args(request.split(' ')))?;
    let mount = format!("--volume={}:/tls:ro", directory.path().display());
    let script = "cp /tls/* .; echo port 0 >s.conf; exec docker-entrypoint.sh redis-sentinel /data/s.conf \
        --tls-port 26001 --tls-cert-file /data/crt --tls-key-file /data/key --tls-ca-cert-file /data/crt";
    let (options, image) = ([&mount, "--health-interval=2s"], &Images::get()?.server);
    Container::start("sentinel-tls", &options, image, &["sh", "-c", script])?.wait_until_healthy()
}

/// Replaces the compiler with a command that records each of its runs.
#[test]
#[ignore = "needs Docker"]
fn only_a_changed_manifest_compiles_the_dependencies_again() -> Result<()> {
    let (context, base) = (tempfile::tempdir()?, &Images::get()?.base);
    run(Command::new("cp")
        .current_dir(repository())
        .args([
            "-r",
            "--parents",
            "Dockerfile",
            "deploy/copy-skeleton",
            "crates/resp",
        ])
        .arg(context.path()))?;
    let content = format!("changed by process {}", std::process::id());
    let mut ids = Vec::new();
    let mut build_after_writing = |file: &str| {
        fs::write(context.path().join("crates/resp").join(file), &content)?;
        ids.push(run(Command::new("docker")
            .env("DOCKER_BUILDKIT", "0")
            .args(["build", "--quiet", "--target=build"])
            .arg(format!("--build-arg=BUILD_IMAGE={base}"))
            .arg(format!("--build-arg=RUNTIME_IMAGE={base}"))
            .arg("--build-arg=BUILD_COMMAND=date +%s%N >>/runs")
            .arg(context.path()))?);
        let runs = docker(&[
            "run",
            "--rm",
            "--network=none",
            &ids[ids.len() - 1],
            "cat",
            "/runs",
        ])?;
        anyhow::Ok(runs.lines().map(str::to_owned).collect::<Vec<_>>())
    };
    let runs = ["src/lib.rs", "src/new.rs", "Cargo.toml"].map(&mut build_after_writing);
    for id in ids {
        let _may_be_shared = docker(&["rmi", &id]);
    }
    let [first, new_source, new_manifest] = runs;
    let (first, new_source) = (first?, new_source?);
    assert_eq!(first[0], new_source[0], "the dependencies come from the cache");
    assert_ne!(first[1], new_source[1]);
    assert_ne!(first[0], new_manifest?[0]);
    Ok(())
}
