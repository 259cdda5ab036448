//! How much memory there is for this process: what its container may take, else what the machine has.

use std::path::{Path, PathBuf};

/// Bytes of memory that this process may have. `None` where the system does not say.
pub(crate) fn memory_bytes() -> Option<u64> {
    memory_within(Path::new("/"))
}

fn memory_within(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let machine = read(&root.join("proc/meminfo")).as_deref().and_then(total);
    let groups = read(&root.join("proc/self/cgroup")).unwrap_or_default();
    // Without a limit there is a word, or a number that no machine has.
    let limits = limit_files(&root.join("sys/fs/cgroup"), &groups).into_iter();
    limits.filter_map(|file| read(&file)?.trim().parse().ok()).chain(machine).min()
}

fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The files that may limit a process of these control groups. Each group is also bound by those above it; and a container may see its own
/// group at the top, whatever the process is told of its path.
fn limit_files(mount: &Path, groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next()) else { continue };
        let (top, name) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            other if other.split(',').any(|controller| controller == "memory") => {
                (mount.join("memory"), "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let group = top.join(path.trim_start_matches('/'));
        files.extend(group.ancestors().take_while(|folder| folder.starts_with(&top)).map(|folder| folder.join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

    use super::*;

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemFree:  1 kB\nMemTotal:    4096 kB\nBuffers: 1 kB\n");

    fn memory(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        memory_within(root.path())
    }

    #[test]
    fn the_least_of_all_limits_counts() {
        let second = ("proc/self/cgroup", "0::/kube/pod\n");
        let first = ("proc/self/cgroup", "12:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n1:name=systemd:/docker/a\n");
        assert_eq!(memory(&[]), None);
        assert_eq!(memory(&[MACHINE]), Some(4 << 20));
        assert_eq!(memory(&[MACHINE, second, ("sys/fs/cgroup/kube/pod/memory.max", "max\n")]), Some(4 << 20));
        assert_eq!(memory(&[MACHINE, second, ("sys/fs/cgroup/kube/pod/memory.max", "1048576\n")]), Some(1 << 20));
        let above =
            [("sys/fs/cgroup/kube/pod/memory.max", "3000000\n"), ("sys/fs/cgroup/kube/memory.max", "2000000\n")];
        assert_eq!(memory(&[&[MACHINE, second], &above[..]].concat()), Some(2_000_000));
        let limit = |path| memory(&[MACHINE, first, (path, "1048576\n")]);
        assert_eq!(limit("sys/fs/cgroup/memory/docker/a/memory.limit_in_bytes"), Some(1 << 20));
        assert_eq!(limit("sys/fs/cgroup/memory/memory.limit_in_bytes"), Some(1 << 20), "as a container sees it");
        assert_eq!(limit("sys/fs/cgroup/cpu/docker/a/memory.limit_in_bytes"), Some(4 << 20));
        let none = ("sys/fs/cgroup/memory/docker/a/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(memory(&[MACHINE, first, none]), Some(4 << 20));
    }

    #[test]
    fn this_machine_has_some() {
        assert!(memory_bytes().is_some_and(|bytes| bytes > 4 << 20));
    }
}
