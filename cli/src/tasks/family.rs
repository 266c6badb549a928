//! A program and all processes that descend from it.
//!
//! On Linux, a process whose parent ends becomes a child of the client, so none gets lost. Other systems give
//! it to `init`. There the family consists of the program's process group and the descendants that `ps` has
//! shown.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};

/// Whether the system lets the client adopt orphans.
pub(crate) const ADOPTS: bool = cfg!(target_os = "linux");

/// How often [`Family::stop`] looks whether the processes have ended.
const POLL: Duration = Duration::from_millis(10);

/// The names of the usual shells.
const SHELLS: [&str; 7] = ["sh", "bash", "dash", "ash", "busybox", "zsh", "ksh"];

/// A line of the process table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    id: i32,
    parent: i32,
    group: i32,
}

/// The descendants of the client, which has one program at a time.
#[derive(Default)]
pub(crate) struct Family {
    /// The program, until it is reaped.
    program: Option<Pid>,
    status: Option<ExitStatus>,
    /// The process group that the program leads.
    group: Option<Pid>,
    /// Children that the client has inherited from a shell which it has replaced.
    strangers: BTreeSet<i32>,
    /// The members at the last look, where orphans are not adopted.
    known: BTreeSet<i32>,
}

impl Family {
    /// A family that keeps its orphans.
    pub(crate) fn adopt() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid()))?;
        Self::without_present_children()
    }

    /// A family to which the processes that the client has by now do not belong.
    pub(crate) fn without_present_children() -> io::Result<Self> {
        let mut family = Self::default();
        family.strangers =
            family.select(&table()?, getpid().as_raw_pid()).iter().map(|child| child.id).collect();
        Ok(family)
    }

    /// Names the program, and returns its id.
    pub(crate) fn found(&mut self, program: &Child, leads_group: bool) -> Pid {
        let id = Pid::from_child(program);
        (self.program, self.group) = (Some(id), leads_group.then_some(id));
        id
    }

    /// The id of the program, until it has ended.
    pub(crate) fn program(&self) -> Option<Pid> {
        self.program
    }

    pub(crate) fn leads_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether the program runs and is known to be no shell. A shell passes no signal on to its command.
    pub(crate) fn has_own_head(&self) -> bool {
        // The first word is the interpreter also for a script, and any user may read it.
        let words = self.program.and_then(|id| fs::read(format!("/proc/{}/cmdline", id.as_raw_pid())).ok());
        let first = words.iter().flat_map(|words| words.split(|byte| *byte == 0)).next();
        let name = first.and_then(|path| path.rsplit(|byte| *byte == b'/').next());
        name.is_some_and(|name| !name.is_empty() && !SHELLS.iter().any(|shell| shell.as_bytes() == name))
    }

    /// The exit status of the program, once it has ended.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.reap();
        self.status
    }

    /// Whether all members have ended.
    pub(crate) fn is_gone(&mut self) -> bool {
        let has_children = self.reap();
        if ADOPTS && self.strangers.is_empty() { !has_children } else { self.ids().is_empty() }
    }

    /// The process ids of the members; only that of the program if the system does not list them.
    pub(crate) fn ids(&mut self) -> Vec<i32> {
        let listed = self.members().unwrap_or_default().into_iter().map(|member| member.id);
        listed.chain(self.program.map(Pid::as_raw_pid)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Sends a signal to the program, or to the group that it leads. Returns what has failed.
    pub(crate) fn send_to_program(&self, signal: Signal) -> Option<String> {
        let id = self.program?;
        failure(
            id,
            if self.leads_group() { kill_process_group(id, signal) } else { kill_process(id, signal) },
        )
    }

    /// Sends a signal to the program, and not to its children. Returns what has failed.
    pub(crate) fn send_to_program_alone(&self, signal: Signal) -> Option<String> {
        self.program.and_then(|id| failure(id, kill_process(id, signal)))
    }

    /// Sends a signal to each member but the program. Returns what has failed.
    pub(crate) fn send_to_others(&mut self, signal: Signal) -> Vec<String> {
        let others = self.ids().into_iter().filter_map(Pid::from_raw).filter(|id| Some(*id) != self.program);
        others.filter_map(|id| failure(id, kill_process(id, signal))).collect()
    }

    /// Sends a signal to each member once. Returns what has failed.
    pub(crate) fn send(&mut self, signal: Signal) -> Vec<String> {
        let members = match self.members() {
            Ok(members) => members,
            Err(error) => {
                let problem = format!("cannot list the program's processes: {error}");
                return self.send_to_program(signal).into_iter().chain([problem]).collect();
            }
        };
        // A signal for the group also reaches a child that was started after the list was read. It fails only
        // if it reaches no process, so SIGKILL goes to each member too.
        let group =
            self.group.filter(|group| members.iter().any(|member| member.group == group.as_raw_pid()));
        let mut problems =
            Vec::from_iter(group.and_then(|group| failure(group, kill_process_group(group, signal))));
        for member in members {
            let is_reached =
                signal != Signal::KILL && group.is_some_and(|group| group.as_raw_pid() == member.group);
            let id = Pid::from_raw(member.id).filter(|_| !is_reached);
            problems.extend(id.and_then(|id| failure(id, kill_process(id, signal))));
        }
        problems.dedup();
        problems
    }

    /// Ends all members, which have `grace` to do so by themselves. Blocks until they have ended, or returns
    /// why some cannot be ended.
    pub(crate) fn stop(&mut self, grace: Duration) -> Vec<String> {
        let began = Instant::now();
        // What fails here fails again below.
        self.send(Signal::TERM);
        self.send(Signal::CONT);
        while !self.is_gone() {
            let problems = if began.elapsed() < grace { Vec::new() } else { self.send(Signal::KILL) };
            std::thread::sleep(POLL);
            if !problems.is_empty() && !self.is_gone() {
                return problems;
            }
        }
        Vec::new()
    }

    /// Reaps the children that have ended. Returns whether others remain.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if self.program == Some(id) => {
                    (self.program, self.status) = (None, Some(ExitStatus::from_raw(status.as_raw())));
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    fn members(&mut self) -> io::Result<Vec<Process>> {
        let members = self.select(&table()?, getpid().as_raw_pid());
        if !ADOPTS {
            self.known = members.iter().map(|member| member.id).collect();
        }
        Ok(members)
    }

    /// The members in a process table.
    fn select(&self, table: &[Process], client: i32) -> Vec<Process> {
        // The id of a group is free for other processes once the group is empty, so it counts only without
        // adoption.
        let group = self.group.filter(|_| !ADOPTS).map(Pid::as_raw_pid);
        let mut ids = BTreeSet::from([client]);
        let mut members = Vec::new();
        loop {
            let count = members.len();
            for process in table.iter().filter(|process| !self.strangers.contains(&process.id)) {
                let is_member = ids.contains(&process.parent)
                    || self.known.contains(&process.id)
                    || group == Some(process.group);
                if is_member && ids.insert(process.id) {
                    members.push(*process);
                }
            }
            if members.len() == count {
                return members;
            }
        }
    }
}

/// Kills a program that is no child of this process, its process group, and what descends from them. Returns
/// what has failed.
pub(crate) fn kill_tree(program: Pid) -> Vec<String> {
    let root = program.as_raw_pid();
    let mut problems = Vec::new();
    let table = table().unwrap_or_else(|error| {
        problems.push(format!("cannot list the program's processes: {error}"));
        Vec::new()
    });
    let known = table.iter().filter(|process| process.group == root).map(|process| process.id).collect();
    let members = Family { known, ..Family::default() }.select(&table, root);
    problems.extend(failure(program, kill_process_group(program, Signal::KILL)));
    for id in members.iter().filter_map(|member| Pid::from_raw(member.id)).chain([program]) {
        problems.extend(failure(id, kill_process(id, Signal::KILL)));
    }
    problems
}

fn failure(id: Pid, sent: Result<(), Errno>) -> Option<String> {
    let error = sent.err().filter(|error| *error != Errno::SRCH)?;
    Some(format!("cannot send a signal to process {}: {error}", id.as_raw_pid()))
}

/// All processes of the machine.
fn table() -> io::Result<Vec<Process>> {
    if !ADOPTS {
        let mut ps = Command::new("ps");
        ps.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="]);
        let ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let own = Pid::from_child(&ps).as_raw_pid();
        let output = ps.wait_with_output()?.stdout;
        let lines = String::from_utf8_lossy(&output);
        return Ok(lines
            .lines()
            .filter_map(|line| process(line.split_whitespace()))
            .filter(|row| row.id != own)
            .collect());
    }
    let folders = fs::read_dir("/proc")?.collect::<io::Result<Vec<_>>>()?;
    // A process may end while the table is read.
    let stats = folders.iter().filter_map(|folder| fs::read(folder.path().join("stat")).ok());
    Ok(stats.filter_map(|stat| from_stat(&String::from_utf8_lossy(&stat))).collect())
}

/// Reads `ID (NAME) STATE PARENT GROUP …`, where the name may contain any character.
fn from_stat(stat: &str) -> Option<Process> {
    let (id, rest) = stat.split_once(" (")?;
    process(std::iter::once(id).chain(rest.rsplit_once(") ")?.1.split(' ').skip(1)))
}

fn process<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<Process> {
    let mut number = || fields.next()?.parse().ok();
    Some(Process { id: number()?, parent: number()?, group: number()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_hide_the_parent() {
        assert_eq!(from_stat("7 (a) S 1 (b) R 5 6 0"), Some(Process { id: 7, parent: 5, group: 6 }));
    }

    #[test]
    fn members_descend_from_the_client_or_from_a_known_orphan() {
        let rows =
            ["3 30 3", "10 1 10", "20 10 10", "21 20 10", "30 10 10", "40 1 40", "41 40 41", "50 1 10"];
        let table = rows.map(|row| process(row.split(' ')).unwrap());
        let family = Family { strangers: [20].into(), known: [40].into(), ..Family::default() };
        let ids: Vec<_> = family.select(&table, 10).iter().map(|member| member.id).collect();
        assert_eq!(ids, [30, 40, 41, 3]);
    }
}
