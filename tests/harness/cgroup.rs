//! Limits the memory and the CPU time of a server with a cgroup of version 1 or 2. Needs root.
//!
//! With version 1, the cgroup is a child of this process's. With version 2 it is a sibling, because a cgroup that has
//! processes cannot give controllers to children.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";
/// The start of a cgroup's name. The creator's process ID and a serial number follow.
const PREFIX: &str = "holdfast-test-";
const CPU_PERIOD_US: u32 = 100_000;

/// A cgroup without limits at first. It is removed when dropped, so its processes must have ended by then.
pub struct Cgroup {
    memory: PathBuf,
    /// Equal to `memory` with version 2.
    cpu: PathBuf,
}

impl Cgroup {
    /// Creates a cgroup.
    ///
    /// # Errors
    /// Fails without root, or if the memory or CPU controller is not available.
    pub fn new() -> Result<Cgroup> {
        static SERIAL: AtomicUsize = AtomicUsize::new(0);
        let name = format!(
            "{PREFIX}{}-{}",
            std::process::id(),
            SERIAL.fetch_add(1, Ordering::Relaxed)
        );
        let cgroup = Cgroup {
            memory: parent("memory")?.join(&name),
            cpu: parent("cpu")?.join(&name),
        };
        for folder in [&cgroup.memory, &cgroup.cpu] {
            std::fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
        }
        cgroup.oom_kills()?;
        cgroup.limit_cpu(None)?;
        Ok(cgroup)
    }

    /// Removes the empty cgroups whose creators were killed.
    pub fn remove_abandoned() {
        let parents = ["memory", "cpu"].into_iter().flat_map(parent);
        for entry in parents.flat_map(std::fs::read_dir).flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let creator = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
            if creator.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
                let _still_used = std::fs::remove_dir(entry.path());
            }
        }
    }

    /// Returns the command prefix that runs a program in this cgroup, for [`crate::server::Options::wrapper`].
    pub fn wrapper(&self) -> Vec<String> {
        let script = r#"echo $$ >"$0/cgroup.procs" && echo $$ >"$1/cgroup.procs" && shift && exec "$@""#;
        let folders = [&self.memory, &self.cpu].map(|folder| folder.display().to_string());
        ["sh", "-c", script]
            .map(str::to_owned)
            .into_iter()
            .chain(folders)
            .collect()
    }

    /// Limits the memory, and forbids swapping.
    ///
    /// # Errors
    /// Fails if the kernel refuses the limit.
    pub fn limit_memory(&self, bytes: u64) -> Result<()> {
        let (limit, swap) = match self.is_version_2() {
            true => ("memory.max", "memory.swap.max"),
            false => ("memory.limit_in_bytes", "memory.swappiness"),
        };
        let _kernel_has_no_swap = write(&self.memory, swap, "0");
        write(&self.memory, limit, &bytes.to_string())
    }

    /// Limits the CPU time to a percentage of one core, or lifts the limit.
    ///
    /// # Errors
    /// Fails if the kernel refuses the limit.
    pub fn limit_cpu(&self, percent: Option<u32>) -> Result<()> {
        let quota = percent.map(|percent| (CPU_PERIOD_US / 100 * percent).to_string());
        match self.is_version_2() {
            true => write(&self.cpu, "cpu.max", quota.as_deref().unwrap_or("max")),
            false => write(&self.cpu, "cpu.cfs_quota_us", quota.as_deref().unwrap_or("-1")),
        }
    }

    /// Sets the CPU weight, in percent of the usual weight. It matters only while the cores are busy.
    ///
    /// # Errors
    /// Fails if the kernel refuses the weight.
    pub fn weigh_cpu(&self, percent: u32) -> Result<()> {
        match self.is_version_2() {
            true => write(&self.cpu, "cpu.weight", &percent.to_string()),
            false => write(&self.cpu, "cpu.shares", &(1024 * percent / 100).to_string()),
        }
    }

    /// Returns the number of processes that the kernel has killed for lack of memory.
    ///
    /// # Errors
    /// Fails if the memory controller is not available.
    pub fn oom_kills(&self) -> Result<u64> {
        let file = if self.is_version_2() {
            "memory.events"
        } else {
            "memory.oom_control"
        };
        let text = std::fs::read_to_string(self.memory.join(file)).context("no memory controller")?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(count.context("the kernel does not count OOM kills")?.parse()?)
    }

    fn is_version_2(&self) -> bool {
        self.memory == self.cpu
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for folder in [&self.memory, &self.cpu] {
            let _removed_already = std::fs::remove_dir(folder);
        }
    }
}

/// Returns the folder in which to create a cgroup for this controller.
fn parent(controller: &str) -> Result<PathBuf> {
    let memberships = std::fs::read_to_string("/proc/self/cgroup")?;
    let own = |wanted: &str| {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers
                .split(',')
                .any(|name| name == wanted)
                .then_some(Path::new(path))
        })
    };
    if let Some(path) = own(controller) {
        return Ok(Path::new(ROOT).join(controller).join(path));
    }
    let path = own("").context("this process is in no cgroup")?;
    Ok(Path::new(ROOT).join(path.parent().unwrap_or(path)))
}

fn write(folder: &Path, file: &str, value: &str) -> Result<()> {
    let path = folder.join(file);
    std::fs::write(&path, value).with_context(|| format!("writing {value} to {}", path.display()))
}
