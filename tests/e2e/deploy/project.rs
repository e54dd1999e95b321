//! Runs one profile of docker-compose.yml on free ports.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::docker::{Container, Images, docker, run};
use holdfast_tests::page;
use holdfast_tests::ports::free_port;
use tempfile::TempDir;

use super::guide::INSTALL;

/// A Compose project. Its containers, network and volumes are removed on drop.
pub struct Project {
    name: String,
    /// Holds the project's `.env`, and serves as its folder of secrets.
    files: TempDir,
    /// The ports published on the host, by name. Compose receives each port in an environment variable: `node-1-admin`
    /// becomes `NODE_1_ADMIN_PORT`.
    pub ports: BTreeMap<String, u16>,
}

impl Project {
    pub fn start(profile: &'static str, services: &[&str]) -> Result<Self> {
        let mut ports = BTreeMap::new();
        for service in services {
            ports.insert((*service).to_owned(), free_port()?);
            ports.insert(format!("{service}-admin"), free_port()?);
            ports.insert(format!("{service}-tls"), free_port()?);
        }
        let name = format!("holdfast-test-{}-{profile}", std::process::id());
        let files = tempfile::tempdir()?;
        let [select, _, _, _] = page::block::<4>(INSTALL, "Docker Compose")?;
        let select = page::substitute(select, "cluster", profile)?;
        run(Command::new("sh").args(["-c", &select]).current_dir(files.path()))?;
        let project = Self { name, files, ports };
        project.up()?;
        project.ensure_named_volumes()?;
        Ok(project)
    }

    /// Fails if a container has an anonymous volume, which each `down` would leave behind.
    fn ensure_named_volumes(&self) -> Result<()> {
        let containers = self.compose(&["ps", "-aq"])?;
        let mut inspect = vec!["inspect", "--format", "{{range .Mounts}}{{.Name}} {{end}}"];
        inspect.extend(containers.lines());
        for volume in docker(&inspect)?.split_whitespace() {
            ensure!(volume.starts_with(&self.name), "the volume {volume} is anonymous");
        }
        Ok(())
    }

    pub fn up(&self) -> Result<()> {
        let [_, up, _, _] = page::block::<4>(INSTALL, "Docker Compose")?;
        // Compose 1 has no --wait.
        let wait = match self.compose(&["version", "--short"])?.starts_with("1.") {
            true => "",
            false => "--wait --wait-timeout=180",
        };
        self.follow_guide(&page::substitute(up, "--wait", wait)?)
    }

    pub fn down(&self) -> Result<()> {
        let [_, _, _, down] = page::block::<4>(INSTALL, "Docker Compose")?;
        self.follow_guide(down)
    }

    /// Runs a Compose command of docs/guide/install.md on this project.
    fn follow_guide(&self, command: &str) -> Result<()> {
        let arguments = page::substitute(command, "docker compose ", "")?;
        let words: Vec<_> = arguments.split_whitespace().collect();
        self.compose(&words).map(drop)
    }

    pub fn compose(&self, words: &[&str]) -> Result<String> {
        let variable = |name: &str| format!("{}_PORT", name.to_uppercase().replace('-', "_"));
        run(super::with_tools("docker-compose")?
            .env("HOLDFAST_IMAGE", &Images::get()?.server)
            .env("HOLDFAST_BUS_SECRET", "a test secret")
            .env("SECRETS_DIR", self.files.path())
            .env("CHECK_TIMEOUT_S", "180")
            .env("FAILOVER_TIME_MS", "5000")
            .env("PRIMARY_WAIT_TIME_MS", "60000")
            .envs(
                self.ports
                    .iter()
                    .map(|(name, port)| (variable(name), port.to_string())),
            )
            .args(["-p", &self.name, "--env-file"])
            .arg(self.files.path().join(".env"))
            .args(words))
    }

    pub fn container(&self, service: &str) -> Result<String> {
        self.compose(&["ps", "-aq", service])
    }

    pub fn network(&self) -> String {
        format!("{}_default", self.name)
    }

    /// Starts an idle container on the project's network.
    pub fn idle_container(&self, name: &str) -> Result<Container> {
        Container::start(
            name,
            &["--network", &self.network()],
            &Images::get()?.base,
            &["sleep", "3600"],
        )
    }

    /// Sends a command from the host. Returns the reply or the connection error as text.
    pub fn ask(&self, service: &str, command: &str) -> String {
        let reply = Client::connect(([127, 0, 0, 1], self.ports[service]).into()).and_then(|mut client| {
            client.set_timeout(Duration::from_secs(10));
            client.command(command)
        });
        match reply {
            Ok(reply) => reply.text().map_or_else(|| format!("{reply:?}"), str::to_owned),
            Err(error) => error.to_string(),
        }
    }

    /// Takes a backup on the service. Returns the result of its verification.
    pub fn back_up(&self, service: &str) -> Result<String> {
        let script = "redis-cli -e HF.BACKUP START WAIT >&2 && redis-cli HF.BACKUP VERIFY";
        docker(&["exec", &self.container(service)?, "sh", "-c", script])
    }

    pub fn metrics(&self, service: &str) -> Result<String> {
        let url = format!(
            "http://localhost:{}/metrics",
            self.ports[&format!("{service}-admin")]
        );
        run(Command::new("curl").args(["-fsS", "--noproxy", "*", &url]))
    }

    /// Returns the services that say that they are primaries. Asks inside the containers.
    pub fn primaries<'s>(&self, services: &[&'s str]) -> Vec<&'s str> {
        let is_primary = |service: &&str| {
            let role = self
                .container(service)
                .and_then(|id| docker(&["exec", &id, "redis-cli", "ROLE"]));
            role.is_ok_and(|role| role.starts_with("master"))
        };
        services.iter().copied().filter(is_primary).collect()
    }

    /// Runs `action` while the service is stopped.
    pub fn while_stopped(&self, service: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let container = self.container(service)?;
        docker(&["stop", &container])?;
        action()?;
        docker(&["start", &container]).map(drop)
    }

    /// Disconnects the service from the network, runs `action`, and reconnects the service with a new IP address.
    pub fn while_disconnected(&self, service: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let (container, network) = (self.container(service)?, self.network());
        docker(&["network", "disconnect", &network, &container])?;
        action()?;
        let _takes_the_address = self.idle_container(service)?;
        docker(&["network", "connect", "--alias", service, &network, &container]).map(drop)
    }

    pub fn logs(&self) -> String {
        self.compose(&["logs", "--tail=25"]).unwrap_or_default()
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _gone_already = self.compose(&["down", "-v", "--remove-orphans", "-t", "0"]);
    }
}
