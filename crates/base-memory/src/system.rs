//! The memory of the machine and of the cgroup.

use std::path::Path;
use std::sync::OnceLock;

/// Returns the memory that the process may use, in bytes: the machine's memory or the cgroup's limit, whichever is lower.
/// Only the first call reads the limits.
pub fn process_limit() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    *LIMIT.get_or_init(|| {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        let limits = cgroup_limit(read).into_iter().chain([system_total()]);
        limits.filter(|bytes| *bytes > 0).min().unwrap_or(u64::MAX)
    })
}

/// Returns the machine's total memory, in bytes.
pub fn system_total() -> u64 {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kilobytes: u64 = info
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|n| n.parse().ok())
        .unwrap_or(0);
    kilobytes * 1024
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, for cgroup v1 and v2. In a container,
/// only the root directory may exist, and it then holds the container's limit.
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let memberships = read(Path::new("/proc/self/cgroup"))?;
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let limit = |group| read(&Path::new(root).join(group).join(file))?.trim().parse().ok();
        Path::new(group).ancestors().filter_map(limit).min()
    };
    memberships.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let service = [
            ("/proc/self/cgroup", "0::/system.slice/holdfast.service\n"),
            ("/sys/fs/cgroup/system.slice/holdfast.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "500\n"),
        ];
        assert_eq!(limit_with(&service), Some(500));
        assert_eq!(limit_with(&service[..2]), None);
        let container_v1 = [
            ("/proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/1f\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n"),
            ("/sys/fs/cgroup/memory/other/memory.limit_in_bytes", "1\n"),
        ];
        assert_eq!(limit_with(&container_v1), Some(700));
    }
}
