//! Passes the signals of the client on to its program.

use std::io;
use std::time::Duration;

use rustix::process::Signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::time::Instant;

use super::LOG;
use crate::tasks::configuration::tell_problem;
use crate::tasks::program::{Program, Signals, has_terminal, is_ending, passed_on};

/// The signals of the client, on their way to the program.
pub(super) struct Relay {
    pub(super) signals: Signals,
    /// Tells who has sent SIGINT and SIGQUIT.
    senders: SignalsInfo<WithRawSiginfo>,
    /// How long the client waits after SIGTERM to the program before it signals the program's other processes.
    /// The program may be a wrapper whose shell does not forward the signal.
    head_start: Duration,
    /// When its other processes get that signal too, if they lack it.
    pub(super) others_due: Option<Instant>,
}

impl Relay {
    pub(super) fn catch(head_start: Duration) -> io::Result<Self> {
        let typed = passed_on().filter(|signal| matches!(*signal, Signal::INT | Signal::QUIT));
        // Handlers run in the order of their registration, so the sender is known when `signals` wakes.
        let senders = SignalsInfo::new(typed.map(Signal::as_raw))?;
        let mut further = vec![Signal::WINCH, Signal::ALARM];
        // A terminal suspends the whole job with these. Elsewhere, servers take them as commands.
        if !has_terminal() {
            further.extend([Signal::TTIN, Signal::TTOU]);
        }
        Ok(Self { signals: Signals::catch_also(&further)?, senders, head_start, others_due: None })
    }

    /// Passes a signal on. Returns whether it asks for the end: many servers reload after SIGHUP.
    pub(super) fn pass_on(&mut self, program: &mut Program, signal: Signal) -> bool {
        let asks_for_end = is_ending(signal) && signal != Signal::HUP;
        // Linux gives the signals of processes a code of 0 or less. Elsewhere the sender is unknown.
        let is_typed = matches!(signal, Signal::INT | Signal::QUIT)
            && (self.senders.pending().filter(|info| info.si_code > 0).count() > 0
                || !cfg!(target_os = "linux"));
        // A terminal sends its signals to the whole group.
        if !is_typed || program.family.leads_group() {
            let problems = match asks_for_end {
                // A server lets its workers finish their tasks, and then ends them itself.
                true if signal == Signal::TERM && program.family.has_own_head() => {
                    self.others_due.get_or_insert(Instant::now() + self.head_start);
                    let signals = [signal, Signal::CONT].into_iter();
                    signals.filter_map(|signal| program.family.send_to_program_alone(signal)).collect()
                }
                true => program.pass_on(signal),
                false => Vec::from_iter(program.family.send_to_program_alone(signal)),
            };
            problems.iter().for_each(|problem| tell_problem(LOG, problem));
        }
        asks_for_end
    }

    /// Sends SIGTERM to the processes that have waited for their program, if there are any.
    pub(super) fn end_others(&mut self, program: &mut Program) {
        if self.others_due.take().is_some() {
            let problems = [Signal::TERM, Signal::CONT].map(|signal| program.family.send_to_others(signal));
            problems[0].iter().for_each(|problem| tell_problem(LOG, problem));
        }
    }
}
