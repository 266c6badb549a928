//! The manual leads somewhere: every link to a file or heading of this repository, and every command in its blocks of code, names something
//! that is there. The command lines in docs/vaylixctl.md are parsed by the tests of that program.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use vaylix_proto::text::{TextError, parse_words};
use vaylix_testkit::binary::{self, Program};

/// Programs that the manual may use without a word of explanation, and words of the shell.
const TOOLS: &str = "\
    apt apt-get base64 cat cd chmod chown cmp cp curl date df docker done echo esac etcd etcdctl etcdutl exit export fi for gh git grep grpcurl head helm install jq kill \
    kube-apiserver kubectl ls man mkdir mv openssl pip printf python python3 read return rm roll rustup scp sed set sha256sum sleep ssh systemctl systemd-analyze systemd-sysusers \
    tail tar tee touch tr traefik true ulimit umask wait xargs . [ }";

/// No test builds this program, so that its options are read from their definition.
const BENCH: &str = include_str!("../../../bench/src/options.rs");

/// A page of the manual.
struct Page {
    /// Below the root of the repository.
    path: PathBuf,
    text: String,
}

/// A block of code.
pub(crate) struct Block<'a> {
    pub(crate) language: &'a str,
    /// The number of its first line, from 1.
    line: usize,
    pub(crate) lines: Vec<&'a str>,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

fn pages() -> Vec<Page> {
    let entries = |folder: &'static str| {
        let entries = fs::read_dir(root().join(folder)).unwrap();
        entries.map(move |entry| Path::new(folder).join(entry.unwrap().file_name()))
    };
    let named =
        ["README", "ARCHITECTURE", "CHANGELOG", "COMPATIBILITY", "CONTRIBUTING", "RELEASING", "SECURITY"];
    let mut paths = named.map(|name| PathBuf::from(format!("{name}.md"))).to_vec();

    let in_folders = ["docs", "docs/reference", "tests"].into_iter().flat_map(entries);
    paths.extend(in_folders.filter(|path| path.extension().is_some_and(|end| end == "md")));
    let suites = entries("tests").chain(["bench".into(), "consensus".into()]);
    paths.extend(suites.map(|suite| suite.join("README.md")).filter(|path| root().join(path).exists()));
    paths.sort();
    assert!(paths.len() > 15, "{paths:?}");
    let read = |path: PathBuf| Page { text: fs::read_to_string(root().join(&path)).unwrap(), path };
    paths.into_iter().map(read).collect()
}

/// The text with empty lines in place of its blocks of code, and the blocks.
pub(crate) fn split(text: &str) -> (String, Vec<Block<'_>>) {
    let mut prose = String::new();
    let mut blocks = Vec::new();
    let mut open: Option<(&str, Block<'_>)> = None;
    for (index, line) in text.lines().enumerate() {
        let trimmed = line.trim();
        let mark = &trimmed[..trimmed.len() - trimmed.trim_start_matches('`').len()];
        match &mut open {
            Some((fence, _)) if mark.len() >= fence.len() && mark == trimmed => {
                blocks.extend(open.take().map(|(_, block)| block))
            }
            Some((_, block)) => block.lines.push(trimmed),
            None if mark.len() >= 3 => {
                open = Some((
                    mark,
                    Block { language: trimmed[mark.len()..].trim(), line: index + 2, lines: Vec::new() },
                ));
            }
            None => prose.push_str(line),
        }
        prose.push('\n');
    }
    assert!(open.is_none(), "a block of code does not end");
    (prose, blocks)
}

/// The text with nothing in place of `code`.
fn without_code(prose: &str) -> String {
    let paragraph = |text: &str| -> String {
        let mut rest = text;
        let mut kept = String::new();
        while let Some(start) = rest.find('`') {
            let marks = rest[start..].len() - rest[start..].trim_start_matches('`').len();
            let (before, code) = (&rest[..start], &rest[start + marks..]);
            let Some(end) = code.find(&rest[start..start + marks]) else { break };
            kept.push_str(before);
            // For the numbers of lines.
            kept.extend(code[..end].matches('\n'));
            rest = &code[end + marks..];
        }
        kept + rest
    };
    prose.split("\n\n").map(paragraph).collect::<Vec<_>>().join("\n\n")
}

/// The anchors that GitHub gives to the headings of a page, and those that the page sets itself.
fn anchors(text: &str) -> HashSet<String> {
    let (prose, _) = split(text);
    let mut anchors = HashSet::new();
    for line in prose.lines() {
        let set = line.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
        anchors.extend(set.map(str::to_owned));
        let Some((marks, title)) = line.split_once(' ') else { continue };
        if marks.is_empty() || marks.len() > 6 || !marks.trim_matches('#').is_empty() {
            continue;
        }
        // Of a link, its text.
        let mut shown = title.trim().to_owned();
        while let Some((before, (_, after))) =
            shown.split_once("](").and_then(|(before, rest)| Some((before, rest.split_once(')')?)))
        {
            shown = format!("{before}{after}");
        }
        let kept = |c: char| match c {
            ' ' => Some('-'),
            _ => (c.is_alphanumeric() || matches!(c, '-' | '_')).then_some(c),
        };
        let name: String = shown.to_lowercase().chars().filter_map(kept).collect();
        let again = (1..).map(|count| format!("{name}-{count}"));
        let free = std::iter::once(name.clone()).chain(again).find(|name| !anchors.contains(name));
        anchors.extend(free);
    }
    anchors
}

/// What a page links to, with the numbers of the lines.
fn links(text: &str) -> Vec<(usize, String)> {
    let prose = without_code(&split(text).0);
    let mut links = Vec::new();
    for mark in ["](", "]: "] {
        for (at, _) in prose.match_indices(mark) {
            let target = prose[at + mark.len()..].split([')', ' ', '\n']).next().unwrap_or_default();
            let is_definition = prose[..at].rsplit('\n').next().is_some_and(|line| line.starts_with('['));
            if mark == "](" || is_definition {
                links.push((prose[..at].matches('\n').count() + 1, target.to_owned()));
            }
        }
    }
    links
}

/// The links of a page that lead nowhere.
fn dead_links(page: &Page) -> Vec<String> {
    let mut dead = Vec::new();
    for (line, target) in links(&page.text) {
        if target.contains("://") || target.starts_with("mailto:") {
            continue;
        }
        let (file, anchor) =
            target.split_once('#').map_or((&*target, None), |(file, anchor)| (file, Some(anchor)));
        let there = root().join(&page.path).parent().unwrap().join(file);
        let reason = match anchor {
            _ if target.is_empty() || !there.exists() => "there is no such file",
            Some(anchor) => {
                let other = (!file.is_empty()).then(|| fs::read_to_string(&there).unwrap_or_default());
                if anchors(other.as_ref().unwrap_or(&page.text)).contains(anchor) {
                    continue;
                }
                "the page has no such heading"
            }
            None => continue,
        };
        dead.push(format!("{}:{line}: {target}: {reason}", page.path.display()));
    }
    dead
}

/// The simple commands of a script, each as its words. None if the script goes on in the next line.
fn simple_commands(script: &str) -> Option<Vec<Vec<String>>> {
    let mut commands = vec![Vec::new()];
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut rest = script;
    let mut is_file = false;
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        if quote != Some('\'') && c == '$' && rest.starts_with('(') {
            let closing = rest.find(')')?;
            commands.splice(0..0, simple_commands(&rest[1..closing])?);
            rest = &rest[closing + 1..];
            word.get_or_insert_default().push('…');
            continue;
        }
        match (quote, c) {
            (Some(mark), _) if c == mark => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => {
                let next = rest.chars().next()?;
                rest = &rest[next.len_utf8()..];
                if next != '\n' {
                    word.get_or_insert_default().push(next);
                }
            }
            (None, '#') if word.is_none() => rest = rest.find('\n').map_or("", |end| &rest[end..]),
            (None, ' ' | '\n' | ';' | '|' | '&' | '(' | ')' | '<' | '>') => {
                let ended = word.take();
                let is_descriptor = matches!(c, '<' | '>') && ended.as_ref().is_some_and(|word| word == "2");
                if ended.is_some() && !is_descriptor && !std::mem::take(&mut is_file) {
                    commands.last_mut()?.extend(ended);
                }
                if matches!(c, '<' | '>') {
                    is_file = true;
                    // The text up to a word is the input.
                    if let Some(input) = rest.strip_prefix('<') {
                        let end = input.split('\n').next()?.trim_matches(['\'', '"', ' ']);
                        let (_, after) = input.split_once(&format!("\n{end}"))?;
                        (rest, is_file) = (after, false);
                    }
                    rest = rest.trim_start_matches(['&', '>']);
                } else if c != ' ' {
                    commands.push(Vec::new());
                    is_file = false;
                }
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return None;
    }
    commands.last_mut()?.extend(word.filter(|_| !is_file));
    commands.retain(|words| !words.is_empty());
    Some(commands)
}

/// The commands of a block of code, with the numbers of the lines they begin in.
fn commands(block: &Block<'_>) -> Vec<(usize, Vec<String>)> {
    let mut commands = Vec::new();
    let mut lines = block.lines.iter().enumerate();
    while let Some((index, line)) = lines.next() {
        let begins_with_ours = || line.split(' ').next().is_some_and(|word| Ours::named(word).is_some());
        let begin = match (line.strip_prefix("$ "), block.language) {
            (Some(command), "console" | "sh" | "") => command,
            (None, "sh") => line,
            (None, "") if begins_with_ours() => line,
            _ => continue,
        };
        let mut script = begin.to_owned();
        let found = loop {
            if let Some(found) = simple_commands(&script) {
                break found;
            }
            let (_, next) = lines.next().unwrap_or_else(|| panic!("{script:?} does not end"));
            script = format!("{script}\n{next}");
        };
        commands.extend(found.into_iter().map(|words| (block.line + index, words)));
    }
    commands
}

/// A program of this repository.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Ours {
    Server,
    Client,
    Ctl,
    Bench,
}

impl Ours {
    fn named(name: &str) -> Option<Self> {
        match name {
            "vaylix" => Some(Self::Server),
            "vaylix-client" => Some(Self::Client),
            "vaylixctl" => Some(Self::Ctl),
            "vaylix-bench" => Some(Self::Bench),
            _ => None,
        }
    }

    /// What `--help` says about a subcommand, or the program itself.
    fn help(self, subcommand: &[String]) -> String {
        let ask = |program: &Program| {
            let output = program.command().unwrap().args(subcommand).arg("--help").output().unwrap();
            assert!(output.status.success(), "{subcommand:?}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        match self {
            Self::Server => ask(&binary::SERVER),
            Self::Client => ask(&binary::CLIENT),
            Self::Ctl => ask(&binary::CTL),
            Self::Bench => {
                let fields =
                    BENCH.lines().filter_map(|line| line.trim().strip_prefix("pub ")?.split_once(": "));
                let option = |(name, kind): (&str, &str)| {
                    let value = if kind == "bool," { "" } else { " <VALUE>" };
                    format!("      --{}{value}\n", name.replace('_', "-"))
                };
                fields.map(option).collect()
            }
        }
    }
}

/// What follows an option.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Value {
    None,
    Optional,
    One,
    /// All words up to the end.
    Rest,
}

/// The subcommands and options in the output of `--help`.
#[derive(Default)]
struct Help {
    subcommands: HashSet<String>,
    options: BTreeMap<String, Value>,
}

impl Help {
    fn read(text: &str) -> Self {
        let mut help = Self::default();
        let mut lists_commands = false;
        let mut value = Value::None;
        for line in text.lines() {
            let entry = line.trim_start();
            let indent = line.len() - entry.len();
            if indent == 0 && !entry.is_empty() {
                lists_commands = entry == "Commands:";
            }
            if lists_commands && indent == 2 {
                help.subcommands.extend(entry.split(' ').next().map(str::to_owned));
            }
            if matches!(indent, 2..=6) && entry.starts_with('-') {
                let usage = entry.split("  ").next().unwrap_or_default();
                value = match usage.split_once(['<', '[']) {
                    None => Value::None,
                    Some(_) if usage.ends_with("...") => Value::Rest,
                    Some(_) if usage.contains('[') => Value::Optional,
                    Some(_) => Value::One,
                };
                let names = usage.split([' ', ',', '[', '=']).filter(|word| word.starts_with('-'));
                help.options.extend(names.map(|name| (name.to_owned(), value)));
            }
            if let Some((_, aliases)) =
                entry.split_once("[alias: ").or_else(|| entry.split_once("[aliases: "))
            {
                let names = aliases.trim_end_matches(']').split(", ");
                help.options.extend(names.map(|name| (name.to_owned(), value)));
            }
        }
        help
    }
}

/// Looks at commands, and remembers what `--help` has said.
#[derive(Default)]
struct Reader {
    helps: HashMap<(Ours, Vec<String>), Help>,
}

impl Reader {
    /// Why a command cannot be typed like this.
    fn check(&mut self, words: &[String]) -> Result<(), String> {
        let is_assignment = |word: &str| {
            word.split_once('=')
                .is_some_and(|(name, _)| name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric()))
        };
        let [name, arguments @ ..] = words else { return Ok(()) };
        let after = |word: &str| words.iter().position(|other| other == word).map(|at| &words[at + 1..]);
        if is_assignment(name) {
            return self.check(arguments);
        }
        if let Some(program) = name.rsplit('/').next().and_then(Ours::named) {
            return self.check_ours(program, arguments);
        }
        match &**name {
            "do" | "then" | "else" | "if" | "while" | "until" | "!" | "{" | "time" => self.check(arguments),
            "sudo" => {
                self.check(arguments.strip_prefix(&["-u".to_owned()]).map_or(arguments, |rest| &rest[1..]))
            }
            "docker" | "kubectl" if let Some(rest) = after("exec") => {
                let container = rest.iter().position(|word| !word.starts_with('-')).unwrap_or(rest.len());
                let rest = rest.get(container + 1..).unwrap_or_default();
                self.check(rest.strip_prefix(&["--".to_owned()]).unwrap_or(rest))
            }
            "cargo" => match after("--bin") {
                Some([program, ..]) => {
                    self.check(&[std::slice::from_ref(program), after("--").unwrap_or_default()].concat())
                }
                _ => Ok(()),
            },
            // Of this repository, or the reader's own.
            path if path.contains('/') && root().join(path).exists() => Ok(()),
            path if path.rsplit_once('/').is_some_and(|(folder, _)| folder == ".") => Ok(()),
            tool if TOOLS.split_whitespace().any(|known| known == tool) => Ok(()),
            other => Err(format!("{other} is neither ours nor a known tool")),
        }
    }

    fn check_ours(&mut self, program: Ours, words: &[String]) -> Result<(), String> {
        let mut subcommand = Vec::new();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let help = self.helps.entry((program, subcommand.clone())).or_insert_with(|| {
                let mut help = Help::read(&program.help(&subcommand));
                // Only its first page has the global options.
                if program == Ours::Ctl {
                    help.options.extend(Help::read(&program.help(&[])).options);
                }
                help
            });
            let is_option = word
                .strip_prefix('-')
                .is_some_and(|name| !name.is_empty() && !name.starts_with(|c: char| c.is_ascii_digit()));
            if is_option {
                let (name, has_value) =
                    word.split_once('=').map_or((&**word, false), |(name, _)| (name, true));
                let value = match help.options.get(name) {
                    _ if word == "--" => Value::Rest,
                    Some(value) => *value,
                    None => return Err(format!("there is no option {name}")),
                };
                match value {
                    Value::Rest if program == Ours::Client && subcommand.is_empty() => {
                        return parsed(words.as_slice());
                    }
                    Value::Rest => return Ok(()),
                    Value::One if !has_value => drop(words.next()),
                    Value::Optional
                        if words
                            .as_slice()
                            .first()
                            .is_some_and(|next| ["true", "false"].contains(&&**next)) =>
                    {
                        words.next();
                    }
                    _ => {}
                }
            } else if help.subcommands.contains(word) {
                subcommand.push(word.clone());
            } else if program == Ours::Client && subcommand.is_empty() {
                return parsed(&[std::slice::from_ref(word), words.as_slice()].concat());
            } else if !help.subcommands.is_empty() {
                return Err(format!("there is no subcommand {word}"));
            }
        }
        Ok(())
    }
}

/// Whether the words are a command of the server.
fn parsed(words: &[String]) -> Result<(), String> {
    // A number fits wherever a variable of the shell may stand.
    let value = |word: &String| if word.starts_with('$') { "1".to_owned() } else { word.clone() };
    let words: Vec<_> = words.iter().map(value).collect();
    match parse_words(&words) {
        // `set` with a condition about a lock is a transaction, which the client makes of these words.
        Err(TextError::SeveralLines) if words.len() > 1 => Ok(()),
        parsed => parsed.map(drop).map_err(|error| error.to_string()),
    }
}

/// The commands of a page that cannot be typed like this.
fn wrong_commands(page: &Page, reader: &mut Reader) -> Vec<String> {
    let mut wrong = Vec::new();
    for (line, words) in split(&page.text).1.iter().flat_map(commands) {
        if page.path.ends_with("vaylixctl.md") && words[0] == "vaylixctl" {
            continue;
        }
        if let Err(reason) = reader.check(&words) {
            wrong.push(format!("{}:{line}: {}: {reason}", page.path.display(), words.join(" ")));
        }
    }
    wrong
}

#[test]
fn links_lead_to_files_and_headings() {
    let dead: Vec<_> = pages().iter().flat_map(dead_links).collect();
    assert!(dead.is_empty(), "{}", dead.join("\n"));
}

#[test]
fn each_guarantee_names_tests_that_exist() {
    let docs = root().join("docs");
    let page = fs::read_to_string(docs.join("guarantees.md")).unwrap();
    let (promises, _) = page.split_once("\n## Fault injection tests").unwrap();
    for promise in promises.split("\n## ").skip(1) {
        let links: Vec<_> = promise.lines().filter_map(|line| line.strip_prefix("- [`")).collect();
        assert!(!links.is_empty(), "this promise names no test: {promise}");
        for link in links {
            let (name, rest) = link.split_once("`](").unwrap();
            let (file, _) = rest.split_once(')').unwrap();
            let source = fs::read_to_string(docs.join(file)).unwrap();
            assert!(source.contains(&format!("#[test]\nfn {name}(")), "{file} has no test {name}");
        }
    }
}

#[test]
fn commands_have_the_subcommands_and_options_of_the_programs() {
    let mut reader = Reader::default();
    let wrong: Vec<_> = pages().iter().flat_map(|page| wrong_commands(page, &mut reader)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A page beside the others.
fn page(text: &str) -> Page {
    Page { path: "docs/planted.md".into(), text: text.to_owned() }
}

#[test]
fn planted_dead_links_are_found() {
    let text = "# A `b` & c\n\n## Why?\n## Why?\n[1](#a-b--c) [2](#why) [3](#why-1) [4](server.md) [5](../README.md#vaylix)\n\
                [6](https://example.com/none) `[7](none.md)`\n```\n[8](none.md)\n```\n<a id=\"own\"></a>[9](#own)\n";
    assert_eq!(dead_links(&page(text)), Vec::<String>::new());
    for dead in ["none.md", "#why-2", "../README.md#none", "../server.md", ""] {
        let found = dead_links(&page(&format!("{text}\n[a\nb]({dead})\n")));
        assert!(
            matches!(&*found, [only] if only.starts_with(&format!("docs/planted.md:13: {dead}: "))),
            "{found:?}"
        );
    }
}

#[test]
fn planted_wrong_commands_are_found() {
    let mut reader = Reader::default();
    let mut wrong = |command: &str| {
        wrong_commands(&page(&format!("```console\n$ {command}\nvaylix --output\n```\n")), &mut reader)
    };
    for command in [
        "vaylix --bind ::1 --ssl true \\\n  --port=1 # --none",
        "vaylix --ssl --data-dir storage storage verify --data-dir x && vaylixctl members -o json | jq .",
        "A=$(vaylixctl whoami 2>/dev/null) docker compose exec -T n1 vaylix-client --url x -- set a --none",
        "vaylix-client watch 'a b' --json > file; vaylix-client lock a --ttl 5 -- ls -l",
        "cargo run --release --bin vaylix -- --bind ::1",
        "curl -d '{\n\"vaylix\": 1}' localhost",
    ] {
        assert_eq!(wrong(command), Vec::<String>::new(), "{command}");
    }
    for command in [
        "vaylix --bindd ::1",
        "vaylix storage verify --bind x",
        "vaylix storage repair",
        "vaylixctl -x members",
        "vaylix-client gett a",
        "vaylix-client lock a --tll 5 -- ls",
        "vaylix-bench --none",
        "no-such-program",
        "docker exec -it n1 vaylix --none",
        "sudo -u vaylix vaylix --none",
        "cargo run --bin vaylix -- --none",
        "true | A=1 vaylix --none",
        "echo \"$(vaylix --none)\"",
    ] {
        assert_eq!(wrong(command).len(), 1, "{command}");
    }
}
