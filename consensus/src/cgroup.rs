//! The control groups of Linux that limit this process, as containers and systemd set them up.

use std::fs;
use std::path::{Path, PathBuf};

/// The directories in which `controller` may limit the process: those of its own group and of all groups above it, in
/// both versions of cgroups. `root` is the root of the file system.
#[must_use]
pub fn directories(root: &Path, controller: &str) -> Vec<PathBuf> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read("proc/self/cgroup");
    let mounts = read("proc/self/mountinfo");
    mounts.lines().filter_map(|mount| directories_in(root, controller, &groups, mount)).flatten().collect()
}

/// `mount` is a line of `/proc/self/mountinfo`, and `groups` is `/proc/self/cgroup`. `None` for another file system.
fn directories_in(root: &Path, controller: &str, groups: &str, mount: &str) -> Option<Vec<PathBuf>> {
    let (mount, file_system) = mount.split_once(" - ")?;
    let [_, _, _, mounted, mount_point, ..] = mount.split(' ').collect::<Vec<_>>()[..] else { return None };
    let [kind, _, options] = file_system.split(' ').collect::<Vec<_>>()[..] else { return None };
    let has_controller = |list: &str| list.split(',').any(|listed| listed == controller);
    let is_version_1 = match kind {
        "cgroup" if has_controller(options) => true,
        "cgroup2" => false,
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_meant = if is_version_1 { has_controller(controllers) } else { controllers.is_empty() };
        is_meant.then_some(path)
    })?;
    // Inside a container the file system may begin at the group of the container, or name groups outside of it.
    let group = Path::new(group).strip_prefix(mounted).unwrap_or(Path::new(""));
    let top = root.join(mount_point.trim_start_matches('/'));
    Some(
        top.join(group).ancestors().take_while(|group| group.starts_with(&top)).map(Path::to_owned).collect(),
    )
}

/// The lowest CPU limit of the process, in cores. `root` is the root of the file system.
pub(crate) fn cpu_limit(root: &Path) -> Option<f64> {
    directories(root, "cpu").iter().filter_map(|group| cpu_limit_of(group)).reduce(f64::min)
}

fn cpu_limit_of(group: &Path) -> Option<f64> {
    let read = |name: &str| fs::read_to_string(group.join(name)).ok();
    let limit = read("cpu.max").or_else(|| Some(read("cpu.cfs_quota_us")? + &read("cpu.cfs_period_us")?))?;
    // Without a limit, the quota is "max" in version 2 and -1 in version 1.
    let mut numbers = limit.split_whitespace().map(|number| number.parse::<u32>().ok());
    let quota_us = numbers.next()??;
    let period_us = numbers.next()??;
    Some(f64::from(quota_us) / f64::from(period_us)).filter(|cores| cores.is_normal())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)], expected: Option<f64>) {
        let root = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        assert_eq!(cpu_limit(root.path()), expected, "{files:?}");
    }

    #[test]
    fn the_lowest_cpu_limit_of_the_group_and_those_above_it_counts() {
        let files = |own, parent| {
            [
                ("proc/self/cgroup", "0::/pod/vaylix\n"),
                ("proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"),
                ("sys/fs/cgroup/pod/vaylix/cpu.max", own),
                ("sys/fs/cgroup/pod/cpu.max", parent),
            ]
        };
        check(&[], None);
        check(&files("max 100000\n", "max 100000\n"), None);
        check(&files("200000 100000\n", "max 100000\n"), Some(2.0));
        check(&files("200000 100000\n", "25000 50000\n"), Some(0.5));
    }

    #[test]
    fn version_1_has_quota_and_period_in_two_files() {
        let files = |quota| {
            [
                ("proc/self/cgroup", "6:cpuset:/other\n5:cpu,cpuacct:/docker/1f\n"),
                ("proc/self/mountinfo", "37 32 0:34 /docker/1f /cpu ro - cgroup cgroup rw,cpu,cpuacct\n"),
                ("cpu/cpu.cfs_quota_us", quota),
                ("cpu/cpu.cfs_period_us", "100000\n"),
            ]
        };
        check(&files("-1\n"), None);
        check(&files("25000\n"), Some(0.25));
    }
}
