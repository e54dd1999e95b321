//! Manages Docker images and containers for tests, using the local Docker daemon. Each image and container has a unique
//! name. Containers are removed when dropped.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::server::{Binary, Role, tool};
use crate::wait::wait_until;

const INSTALL_HINT: &str = "apt-get install docker.io docker-compose mmdebstrap, and start the engine";
/// The files that determine the image, in addition to the binary.
const CONTEXT_FILES: [&str; 6] = [
    "Dockerfile",
    "deploy/build-image",
    "deploy/copy-skeleton",
    "LICENSE",
    "deploy/docker",
    "deploy/licenses",
];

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

/// Polls like [`wait_until`], but only twice a second, because each check starts a process.
///
/// # Errors
/// Fails if `condition` fails or the wait times out.
pub fn poll_slowly(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_until(what, || {
        let holds = condition()?;
        if !holds {
            std::thread::sleep(Duration::from_millis(500));
        }
        Ok(holds)
    })
}

/// Two Docker images: the server under test, and its base image.
#[derive(Debug)]
pub struct Images {
    /// A minimal Debian system with systemd and Redis.
    pub base: String,
    /// The server image, built from the repository's Dockerfile.
    pub server: String,
}

impl Images {
    /// Returns the images. They are built only if their inputs have changed since the last build by any process.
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
        let images = Self {
            base: run(&mut Command::new(root.join("tests/docker/base-image")))?,
            server: format!("holdfast-test:{:08x}", hasher.finish() as u32),
        };
        let binary = Binary::find(Role::Subject)?;
        let inputs = images.hash_inputs(binary.path())?;
        let inspect = |format| docker(&["image", "inspect", "-f", format, &images.server]).ok();
        if inspect("{{.Config.Labels.inputs}}").as_ref() != Some(&inputs) {
            let outdated = inspect("{{.Id}}");
            images.build(binary.path(), &inputs)?;
            if let Some(id) = outdated {
                let _still_in_use = docker(&["rmi", &id]);
            }
        }
        Ok(images)
    }

    /// Hashes the base image's name, and the sizes and modification times of all files in the build context.
    fn hash_inputs(&self, binary: &Path) -> Result<String> {
        let files = run(Command::new("find")
            .args(CONTEXT_FILES.map(|name| repository().join(name)))
            .arg(binary.canonicalize()?)
            .args(["-printf", "%p %s %T@\n"]))?;
        let mut hasher = DefaultHasher::new();
        (&self.base, files).hash(&mut hasher);
        Ok(format!("{:x}", hasher.finish()))
    }

    fn build(&self, binary: &Path, inputs: &str) -> Result<()> {
        let directory = tempfile::tempdir()?;
        let stripped = directory.path().join("holdfast");
        run(Command::new("strip").arg("-o").arg(&stripped).arg(binary))?;
        run(Command::new(repository().join("deploy/build-image"))
            .envs([("DOCKER_BUILDKIT", "0"), ("EXTRA_PACKAGES", "")])
            .env("RUNTIME_IMAGE", &self.base)
            .arg(stripped)
            .args([&self.server, "--label", &format!("inputs={inputs}")]))?;
        Ok(())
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
    /// Fails if it does not pass in time. The error includes the container's log.
    pub fn wait_until_healthy(&self) -> Result<()> {
        let mut status = String::new();
        poll_slowly("the container is healthy", || {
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
