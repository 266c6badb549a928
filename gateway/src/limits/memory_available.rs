//! The memory that the process may take: that of the machine, or less if a control group limits it, as containers do.

use std::fs;
use std::path::Path;

use vaylix_consensus::cgroup;

/// The files with the limits of a control group, in version 2 and version 1. Above `memory.high` the kernel throttles
/// a process so much that it serves no client.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// The memory of the machine or of the container; none where the system does not tell.
pub(crate) fn available_bytes() -> Option<u64> {
    available_below(Path::new("/")).into_iter().chain(machine_bytes()).min()
}

/// The memory that another process in the same container could take now; none where the system does not tell.
#[must_use]
pub fn free_memory_bytes() -> Option<u64> {
    let unused = available_bytes()?.saturating_sub(super::memory::resident_bytes()?);
    let of_machine =
        fs::read_to_string("/proc/meminfo").ok().and_then(|list| kibibytes(&list, "MemAvailable:"));
    Some(unused.min(of_machine.unwrap_or(u64::MAX)))
}

/// The memory of the machine by a system call: `ProcSubset=pid` in a unit of systemd hides `/proc/meminfo`.
#[cfg(target_os = "linux")]
fn machine_bytes() -> Option<u64> {
    let info = rustix::system::sysinfo();
    u64::try_from(u128::from(info.totalram) * u128::from(info.mem_unit)).ok().filter(|bytes| *bytes > 0)
}

#[cfg(not(target_os = "linux"))]
fn machine_bytes() -> Option<u64> {
    None
}

/// What the files of a system below `root` say of its memory.
fn available_below(root: &Path) -> Option<u64> {
    let total =
        fs::read_to_string(root.join("proc/meminfo")).ok().and_then(|list| kibibytes(&list, "MemTotal:"));
    let groups = cgroup::directories(root, "memory");
    let files = groups.iter().flat_map(|group| LIMIT_FILES.map(|file| group.join(file)));
    // "max" is no number, and no limit.
    let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    // Without a limit, cgroup v1 reports more than any machine has.
    limits.chain(total).min()
}

/// The number behind `name` in a list such as `/proc/meminfo`, in bytes.
pub(crate) fn kibibytes(list: &str, name: &str) -> Option<u64> {
    let value = list.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: &str = "MemTotal:       16000000 kB\nMemFree:         1000 kB\n";

    fn check(files: &[(&str, &str)], expected: Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        assert_eq!(available_below(root.path()), expected, "{files:?}");
    }

    #[test]
    fn a_machine_without_groups_has_what_it_has() {
        check(&[], None);
        check(&[("proc/meminfo", MACHINE)], Some(16_000_000 * 1024));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_memory_of_the_machine_is_known_without_its_file() {
        let listed = kibibytes(&fs::read_to_string("/proc/meminfo").unwrap(), "MemTotal:").unwrap();
        assert!(machine_bytes().unwrap() >= listed, "a container may list less");
        assert!(available_bytes().is_some_and(|bytes| (1 << 20..=listed).contains(&bytes)));
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_those_above_it_counts() {
        let mount = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        let files = |own, parent| {
            [
                ("proc/meminfo", MACHINE),
                ("proc/self/cgroup", "0::/system.slice/vaylix.service\n"),
                ("proc/self/mountinfo", mount),
                ("sys/fs/cgroup/system.slice/vaylix.service/memory.max", own),
                ("sys/fs/cgroup/system.slice/memory.max", parent),
            ]
        };
        check(&files("max\n", "max\n"), Some(16_000_000 * 1024));
        check(&files("2000000\n", "max\n"), Some(2_000_000));
        check(&files("2000000\n", "1000000\n"), Some(1_000_000));
        check(&files("99999999999999\n", "max\n"), Some(16_000_000 * 1024));
        let high = [("sys/fs/cgroup/system.slice/vaylix.service/memory.high", "1500000\n")];
        check(&[&files("2000000\n", "max\n")[..], &high].concat(), Some(1_500_000));
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_top() {
        let own = [
            ("proc/self/cgroup", "0::/\n"),
            ("proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup ro - cgroup2 cgroup rw\n"),
            ("sys/fs/cgroup/memory.max", "3000000\n"),
        ];
        check(&own, Some(3_000_000));
        // Version 1, whose paths are those of the host.
        let mounts = "36 32 0:33 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                      37 32 0:34 /docker/1f /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n";
        let old = [
            ("proc/self/cgroup", "5:cpu:/docker/1f\n4:memory:/docker/1f\n0::/\n"),
            ("proc/self/mountinfo", mounts),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000000\n"),
        ];
        check(&old, Some(4_000_000));
    }
}
