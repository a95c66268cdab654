//! Memory limits and use, as Linux reports them. Values that cannot be read are `None`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The cgroups that limit this process: its own first, then their ancestors.
#[derive(Debug, Default)]
pub struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    /// Finds the cgroups of this process.
    pub fn for_process() -> Self {
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::from_membership(Path::new("/sys/fs/cgroup"), &membership)
    }

    /// `membership` has the format of `/proc/self/cgroup`. In a container its paths may not exist, and the
    /// root is the container's cgroup.
    fn from_membership(root: &Path, membership: &str) -> Self {
        let mut dirs = Vec::new();
        for line in membership.lines() {
            // Each line is `id:controllers:path`; the controllers are empty for cgroup v2.
            let mut parts = line.splitn(3, ':').skip(1);
            let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
            let mount = match controllers {
                "" => root.to_owned(),
                v1 if v1.split(',').any(|name| name == "memory") => root.join("memory"),
                _ => continue,
            };
            let path = Path::new(path.trim_start_matches('/'));
            dirs.extend(path.ancestors().map(|path| mount.join(path)));
        }
        dirs.retain(|dir| dir.is_dir());
        Self(dirs)
    }

    /// The lowest memory limit of these cgroups. Includes `memory.high`, beyond which the kernel
    /// throttles the process.
    pub fn limit(&self) -> Option<u64> {
        const NAMES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
        let files = self.0.iter().flat_map(|dir| NAMES.map(|name| dir.join(name)));
        let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
        // With cgroup v1, this has the limits of ancestors that a container cannot see.
        let limits = limits.chain(self.read_stat("hierarchical_memory_limit"));
        limits.filter(|limit| *limit < 1 << 60).min() // cgroup v1 writes "unlimited" as a huge number
    }

    /// Bytes in socket buffers, which cgroup v2 charges to the cgroup.
    pub fn socket_memory(&self) -> Option<u64> {
        self.read_stat("sock")
    }

    fn read_stat(&self, name: &str) -> Option<u64> {
        let stat = fs::read_to_string(self.0.first()?.join("memory.stat")).ok()?;
        stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

/// Total RAM of the machine, in bytes.
pub fn read_machine_memory() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The resident memory of this process.
pub fn read_resident_memory() -> Option<u64> {
    let pages = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = pages.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Reads the resident size of a process's heap and stacks, excluding mapped files. Keeps its file
/// open, so that reading needs neither a free file descriptor nor an allocation.
#[derive(Debug)]
pub struct HeapReader(File);

impl HeapReader {
    /// Opens `/proc/<pid>/statm`.
    pub fn open(pid: u32) -> Option<Self> {
        File::open(format!("/proc/{pid}/statm")).ok().map(Self)
    }

    /// The current size in bytes.
    pub fn read(&self) -> Option<u64> {
        let mut text = [0; 128];
        let length = self.0.read_at(&mut text, 0).ok()?;
        let mut pages = str::from_utf8(text.get(..length)?).ok()?.split(' ').skip(1);
        let mut next = || pages.next()?.parse::<u64>().ok();
        let resident = next()?;
        let shared = next()?;
        Some(resident.saturating_sub(shared) * rustix::param::page_size() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroups(membership: &str, files: &[(&str, &str)]) -> (Option<u64>, Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let cgroups = Cgroups::from_membership(root.path(), membership);
        (cgroups.limit(), cgroups.socket_memory())
    }

    #[test]
    fn finds_the_lowest_cgroup_limit() {
        let service = [
            ("a/b/memory.max", "max\n"),
            ("a/b/memory.stat", "anon 5\nsock 4096\nsock_throttled 1\n"),
            ("a/memory.max", "700\n"),
            ("a/memory.high", "600\n"),
            ("other/memory.max", "1\n"),
        ];
        assert_eq!(cgroups("0::/a/b\n", &service), (Some(600), Some(4096)));
        assert_eq!(cgroups("0::/\n", &[("memory.max", "512\n")]), (Some(512), None));
        let docker = "5:cpu:/x\n4:memory:/docker/1f\n0::/\n";
        let v1 = |limit| cgroups(docker, &[("memory/memory.limit_in_bytes", limit)]).0;
        assert_eq!((v1("300\n"), v1("9223372036854771712\n")), (Some(300), None));
        assert_eq!(cgroups("", &[]), (None, None));
    }

    #[test]
    fn finds_the_limit_of_a_hidden_ancestor() {
        let unlimited = "9223372036854771712";
        for (limit, want) in [("536870912", Some(512 << 20)), (unlimited, None)] {
            let stat = format!("rss 5\nhierarchical_memory_limit {limit}\n");
            let files =
                [("memory/memory.limit_in_bytes", unlimited), ("memory/memory.stat", &stat)];
            assert_eq!(cgroups("9:memory:/ecs/task/1f\n0::/\n", &files).0, want);
        }
    }

    #[test]
    fn reads_the_heap_of_a_process() {
        let reader = HeapReader::open(std::process::id()).unwrap();
        let block = std::hint::black_box(vec![1_u8; 64 << 20]);
        let heap = reader.read().unwrap();
        assert!(heap >= block.len() as u64 && heap < read_machine_memory().unwrap(), "{heap}");
    }
}
