//! Tests everything in docs/guide/install.md with Docker: the image, the Compose profiles, the packages and the Helm
//! chart.

mod compose;
mod guide;
mod image;
mod project;
mod writer;

use std::process::Command;

use anyhow::Result;
use holdfast_tests::docker::{Container, Images, repository, run};
use holdfast_tests::server::{Binary, Role};
use holdfast_tests::{machine_lock, page};

use self::guide::INSTALL;

/// Builds a command that runs `program` in the repository root. Its PATH includes the tools that
/// `tests/docker/install-tools` installs.
fn with_tools(program: &str) -> Result<Command> {
    let _installing = machine_lock::acquire("deploy-tools")?;
    let path = run(&mut Command::new(repository().join("tests/docker/install-tools")))?;
    let mut command = Command::new(program);
    command.env("PATH", path).current_dir(repository());
    Ok(command)
}

#[test]
#[ignore = "needs Docker"]
fn packages_run_under_systemd_and_never_delete_data() -> Result<()> {
    let [build, install, status] = page::block::<3>(INSTALL, "Debian package")?;
    let install = [install, status].join("\n");
    let replace = page::block::<3>(INSTALL, "Replacing redis-server")?.join("\n");
    let packages = tempfile::tempdir()?;
    for revision in ["1", "2"] {
        run(Command::new(repository().join(build))
            .envs([("DEB_REVISION", revision), ("DEB_COMPRESSION", "none")])
            .arg(Binary::find(Role::Subject)?.path())
            .arg(packages.path().join(revision)))?;
    }
    let mount = format!("--volume={}:/packages:ro", packages.path().display());
    // systemd needs these capabilities to mount its control groups and to sandbox services.
    let options = [
        &mount,
        "--cap-add=SYS_ADMIN",
        "--cap-add=SYS_PTRACE",
        "--security-opt=apparmor=unconfined",
        "--cgroupns=private",
        "--network=none",
        "--tmpfs=/run",
        "--env=container=docker",
    ];
    let boot = "umount -R /sys/fs/cgroup && exec /lib/systemd/systemd";
    let machine = Container::start("systemd", &options, &Images::get()?.base, &["sh", "-c", boot])?;
    machine
        .exec(&[
            "bash",
            "-c",
            include_str!("deploy/package.sh"),
            "package.sh",
            &install,
            &replace,
        ])
        .map(drop)
}

#[test]
#[ignore = "slow"]
fn a_release_has_checksums_and_names_its_origin_needs_helm() -> Result<()> {
    let (directory, binary) = (tempfile::tempdir()?, Binary::find(Role::Subject)?);
    let release = || {
        run(
            with_tools(&repository().join("deploy/release").to_string_lossy())?
                .envs([("DEB_COMPRESSION", "none"), ("WHEEL_COMPRESSION", "none")])
                .args(["--no-image", "--binary"])
                .args([binary.path(), directory.path()]),
        )
    };
    assert!(release()?.contains("PREBUILT"));
    let checked = run(Command::new("sha256sum")
        .current_dir(directory.path())
        .args(["--check", "SHA256SUMS"]))?;
    let archive = format!("-linux-{}.tar.gz: OK", std::env::consts::ARCH);
    for file in [
        &archive,
        "holdfast_",
        "holdfast-redis_",
        ".tgz: OK",
        ".whl: OK",
        "BUILD.txt",
    ] {
        assert!(checked.contains(file), "{file}: {checked}");
    }
    // The server's messages and holdfast.conf refer to these pages by their paths.
    let pages = run(Command::new("git")
        .current_dir(repository())
        .args(["ls-files", "docs"]))?;
    for list in ["tar -tf *-linux-*.tar.gz", "dpkg-deb --contents holdfast_*.deb"] {
        let contents = run(Command::new("sh")
            .current_dir(directory.path())
            .args(["-c", list]))?;
        let missing = pages.lines().find(|page| !contents.contains(page));
        assert_eq!(missing, None, "{list}");
    }
    assert!(release().is_err_and(|error| error.to_string().contains("is not empty")));
    Ok(())
}

#[test]
#[ignore = "needs Python"]
fn the_wheel_gives_a_test_its_own_server_or_cluster() -> Result<()> {
    let mut suite = Command::new(repository().join("tests/suites/wheel/run"));
    run(suite.arg("--server").arg(Binary::find(Role::Subject)?.path())).map(drop)
}

fn check_chart(mode: &str) -> Result<()> {
    let image = &Images::get()?.server;
    let [install] = page::block::<1>(INSTALL, "Kubernetes")?;
    let template = page::substitute(install, "helm install ", "helm template ")?;
    run(with_tools("python3")?.args(["tests/e2e/deploy/chart.py", image, mode, &template])).map(drop)
}

#[test]
#[ignore = "needs Docker"]
fn chart_runs_a_standalone_server_needs_helm() -> Result<()> {
    check_chart("standalone")
}

#[test]
#[ignore = "needs Docker"]
fn chart_runs_a_cluster_with_tls_needs_helm() -> Result<()> {
    check_chart("cluster")
}

#[test]
#[ignore = "needs Docker"]
fn chart_fails_over_with_a_witness_needs_helm() -> Result<()> {
    check_chart("failover")
}
