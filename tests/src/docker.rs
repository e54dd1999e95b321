//! Manages the Docker images and containers that tests use on the local engine. Each has a unique name. Containers are
//! removed when dropped.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

use crate::server::{Binary, Role, tool};
use crate::wait::wait_until;

const INSTALL_HINT: &str = "apt-get install docker.io docker-compose busybox-static, and start the engine";

/// Returns the repository root.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs a program and returns its output.
///
/// # Errors
/// Fails if the program fails. The error includes its output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs `docker` with the given arguments.
///
/// # Errors
/// Fails if the command fails or Docker is missing, in which case the error says how to install it.
pub fn docker(words: &[&str]) -> Result<String> {
    run(Command::new(tool("docker", INSTALL_HINT)?).args(words))
}

/// Two Docker images: the server under test, and its base image. The base image contains a shell and redis-cli.
#[derive(Debug)]
pub struct Images {
    /// The base image, with a shell and redis-cli.
    pub base: String,
    /// The server image, built from the repository's Dockerfile.
    pub server: String,
}

impl Images {
    /// Builds the images, at most once per process. Later test runs reuse the same image names.
    ///
    /// # Errors
    /// Fails if Docker is unavailable or the build fails.
    pub fn get() -> Result<&'static Self> {
        static IMAGES: OnceLock<Result<Images, String>> = OnceLock::new();
        let made = IMAGES.get_or_init(|| Self::make().map_err(|e| format!("{e:#}")));
        made.as_ref().map_err(|text| anyhow::anyhow!("{text}"))
    }

    fn make() -> Result<Self> {
        let _building = crate::machine_lock::acquire("images")?;
        let root = repository();
        docker(&["version", "--format", "{{.Server.Version}}"]).context(INSTALL_HINT)?;
        // Derive the tag from the repository path, so that each checkout on this machine has its own images.
        let mut hasher = DefaultHasher::new();
        root.canonicalize()?.hash(&mut hasher);
        let tag = format!("{:08x}", hasher.finish() as u32);
        let images = Self {
            base: format!("holdfast-test-base:{tag}"),
            server: format!("holdfast-test:{tag}"),
        };
        run(Command::new(root.join("tests/docker/base-image")).arg(&images.base))?;
        let binary = Binary::find(Role::Subject)?;
        let context = tempfile::tempdir()?;
        // Put only the files that the Dockerfile needs in the context, rather than the whole tree with its build
        // directories.
        for name in ["Dockerfile", ".dockerignore"] {
            std::fs::copy(root.join(name), context.path().join(name))?;
        }
        std::fs::create_dir_all(context.path().join("target/image"))?;
        std::fs::copy(binary.path(), context.path().join("target/image/holdfast"))?;
        let base = &images.base;
        run(Command::new(tool("docker", INSTALL_HINT)?)
            .env("DOCKER_BUILDKIT", "0")
            .args(["build", "-q", "-t", &images.server])
            .args(["--build-arg", &format!("BUILD_IMAGE={base}")])
            .args(["--build-arg", &format!("RUNTIME_IMAGE={base}")])
            .args([
                "--build-arg",
                "BUILD_COMMAND=mkdir -p target/dist && cp target/image/holdfast target/dist",
            ])
            .arg(context.path()))?;
        Ok(images)
    }
}

/// A container. Removed with its volumes when dropped.
#[derive(Debug)]
pub struct Container {
    /// The container name.
    pub name: String,
}

impl Container {
    /// Runs `docker run -d OPTIONS IMAGE ARGUMENTS`. `name` becomes part of the container name.
    ///
    /// # Errors
    /// Fails if [`docker`] fails.
    pub fn start(name: &str, options: &[&str], image: &str, arguments: &[&str]) -> Result<Self> {
        let this = Self {
            name: format!("holdfast-test-{}-{name}", std::process::id()),
        };
        let mut words = vec!["run", "-d", "--name", &this.name];
        words.extend(options);
        words.push(image);
        words.extend(arguments);
        docker(&words)?;
        Ok(this)
    }

    /// Returns the container's address on the Docker network.
    ///
    /// # Errors
    /// Fails if [`docker`] fails.
    pub fn address(&self) -> Result<String> {
        let address = docker(&["inspect", "-f", "{{.NetworkSettings.IPAddress}}", &self.name])?;
        ensure!(!address.is_empty(), "{} has no address", self.name);
        Ok(address)
    }

    /// Runs a command in the container with `docker exec`.
    ///
    /// # Errors
    /// Fails if [`docker`] fails.
    pub fn exec(&self, words: &[&str]) -> Result<String> {
        docker(&[&["exec", &self.name], words].concat())
    }

    /// Waits until the container's health check passes.
    ///
    /// # Errors
    /// Fails if it does not pass within a minute. The error includes the container's log.
    pub fn wait_until_healthy(&self) -> Result<()> {
        let mut status = String::new();
        wait_until("the container is healthy", || {
            status = docker(&["inspect", "-f", "{{.State.Health.Status}}", &self.name])?;
            Ok(status == "healthy")
        })
        .with_context(|| {
            let log = docker(&["logs", &self.name]);
            format!("{} is {status:?}: {log:?}", self.name)
        })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _gone_already = docker(&["rm", "-f", "-v", &self.name]);
    }
}
