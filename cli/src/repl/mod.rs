//! The prompt on a terminal: line editing, history, questions.

mod completion;
mod helper;
mod history;

use std::collections::VecDeque;
use std::path::PathBuf;

use rustyline::config::Configurer;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{ColorMode, CompletionType, Config, EditMode, Editor};
use vaylix_proto::Command;
use vaylix_proto::text::Joiner;

use crate::error::Error;
use crate::input::Event;
use crate::output::{print_error, warn};
use helper::Helper;

/// A line editor with history.
pub(crate) struct Prompt {
    editor: Editor<Helper, FileHistory>,
    history: Option<PathBuf>,
    /// The remaining commands of a multi-line paste.
    pasted: VecDeque<String>,
    joiner: Joiner,
}

impl Prompt {
    /// Opens the prompt. It reports an unusable history, and works without it.
    pub(crate) fn open() -> Result<Self, Error> {
        let mut prompt = Self {
            editor: editor(Helper::Answer)?,
            history: None,
            pasted: VecDeque::new(),
            joiner: Joiner::default(),
        };
        if let Err(error) = prompt.load_history() {
            print_error(&error.line())?;
        }
        Ok(prompt)
    }

    /// Waits for the next command.
    pub(crate) fn next(&mut self) -> Result<Event, Error> {
        Ok(match self.next_command() {
            Ok(line) => {
                if let Err(error) = self.record(&line) {
                    // The error is reported only once: from here on nothing is recorded.
                    self.history = None;
                    print_error(&error.line())?;
                }
                Event::Line(line)
            }
            Err(ReadlineError::Eof) => Event::End,
            Err(ReadlineError::Interrupted) => Event::Interrupted,
            Err(error) => Event::Unreadable(error.into()),
        })
    }

    /// Pasted lines are commands of their own, but for those of a JSON document.
    fn next_command(&mut self) -> Result<String, ReadlineError> {
        loop {
            if let Some(command) = self.pasted.pop_front() {
                return Ok(command);
            }
            let (helper, prompt) = if self.joiner.is_open() {
                (Helper::Answer, "   ...> ")
            } else {
                (Helper::Command { has_text: false.into() }, "vaylix> ")
            };
            self.editor.set_helper(Some(helper));
            match self.editor.readline(prompt) {
                Ok(text) => {
                    // Text that was pasted by accident can contain lines that are commands.
                    if !self.joiner.is_open()
                        && completion::unknown_word(&text).is_some()
                        && let Some((first, _)) = text.trim().split_once('\n')
                    {
                        warn("client.session", "the pasted lines were not run: the first is not a command")?;
                        return Ok(first.to_owned());
                    }
                    self.pasted.extend(text.split('\n').flat_map(|line| self.joiner.push(line)));
                }
                // Ctrl-C discards a typed line, and ends the session only on an empty one.
                Err(ReadlineError::Interrupted) if matches!(self.editor.helper(), Some(Helper::Command { has_text }) if has_text.get()) =>
                    {}
                // Ctrl-C or Ctrl-D within a document ends only that, and the parser refuses it.
                Err(error) => return self.joiner.finish().ok_or(error),
            }
        }
    }

    /// Asks a yes-or-no question. Enter means `default`.
    pub(crate) fn confirm(&mut self, question: &str, default: bool) -> bool {
        self.editor.set_helper(Some(Helper::Answer));
        ask(&mut self.editor, question, default)
    }

    fn load_history(&mut self) -> Result<(), Error> {
        let file = history::file(|name| std::env::var_os(name).map(PathBuf::from))?;
        match self.editor.load_history(&file) {
            Err(ReadlineError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => {}
            loaded => loaded?,
        }
        self.forget_passwords(&file)?;
        self.history = Some(file);
        Ok(())
    }

    /// Removes lines with passwords that older clients have recorded.
    fn forget_passwords(&mut self, file: &std::path::Path) -> Result<(), Error> {
        let lines: Vec<String> = self.editor.history().iter().cloned().collect();
        if lines.iter().all(|line| history::may_record(line)) {
            return Ok(());
        }
        self.editor.clear_history()?;
        for line in lines.iter().filter(|line| history::may_record(line)) {
            self.editor.add_history_entry(line)?;
        }
        Ok(self.editor.save_history(file)?)
    }

    /// Writes the line immediately, so that a lost connection or a crash loses no history.
    fn record(&mut self, line: &str) -> Result<(), Error> {
        // An unknown command may be a password, or a mistyped `auth`.
        if line.trim().is_empty() || completion::unknown_word(line).is_some() || !history::may_record(line) {
            return Ok(());
        }
        self.editor.add_history_entry(line)?;
        match &self.history {
            Some(file) => Ok(self.editor.append_history(file)?),
            None => Ok(()),
        }
    }
}

/// The question to ask at a terminal before a command that replaces or deletes all keys; none for any other.
pub(crate) fn question_before(command: &Command, address: &str) -> Option<String> {
    match command {
        Command::Clear => Some(format!("delete all keys on {address}?")),
        Command::Restore(_) => Some(format!("replace all keys on {address}?")),
        _ => None,
    }
}

/// Asks a question to which Enter means no.
pub(crate) fn confirm(question: &str) -> bool {
    editor(Helper::Answer).is_ok_and(|mut editor| ask(&mut editor, question, false))
}

fn ask(editor: &mut Editor<Helper, FileHistory>, question: &str, default: bool) -> bool {
    let choice = if default { "[Y/n]" } else { "[y/N]" };
    let answer = editor.readline(&format!("{question} {choice} "));
    answer.is_ok_and(|answer| match answer.trim().to_ascii_lowercase().as_str() {
        "" => default,
        answer => matches!(answer, "y" | "yes"),
    })
}

/// Asks for a password, which is not displayed.
pub(crate) fn ask_password(question: &str) -> Result<String, Error> {
    let mut editor = editor(Helper::Password)?;
    // rustyline masks the input by highlighting it, so that must not depend on the terminal's colours.
    editor.set_color_mode(ColorMode::Forced);
    let cursor = editor.set_cursor_visibility(false)?;
    let password = editor.readline(question);
    drop(cursor);
    Ok(password?)
}

fn editor(helper: Helper) -> Result<Editor<Helper, FileHistory>, Error> {
    let config = Config::builder()
        .max_history_size(history::LINES_MAX)?
        .auto_add_history(false)
        .completion_type(CompletionType::List)
        .edit_mode(EditMode::Emacs)
        .build();
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(helper));
    Ok(editor)
}
