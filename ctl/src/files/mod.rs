//! Keys from files, and files from keys. `docs/configuration.md` has the rules.
//!
//! No message quotes a value: files of configuration hold secrets, and messages end up in the logs of pipelines.

mod directory;
mod dump;
mod env;
pub(crate) mod export;
mod flagd;
mod json;
#[cfg(test)]
mod tests;
mod toml;
mod tree;
mod yaml;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};

pub(crate) use self::directory::trimmed;
use crate::error::Error;
use crate::render::{bytes, escaped};

/// The most that is read of one file, and the most that the keys and values of one file may take.
const INPUT_BYTES_MAX: usize = 128 << 20;
/// What a key counts as beside its name and value, so that the limit also bounds the number of keys.
const KEY_OVERHEAD_BYTES: usize = 128;

/// The formats of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    /// Lines of NAME=value
    Env,
    /// One file for each key
    #[value(alias = "dir")]
    Directory,
    /// The output of `consul kv export`
    Consul,
    /// The output of `etcdctl get --prefix P -w json`
    Etcd,
    /// A backup of Vaylix
    Backup,
    /// Feature flags as flagd defines them
    Flagd,
}

impl Format {
    /// The format that the name of a file stands for.
    pub(crate) fn of_name(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
        match name.rsplit_once('.')?.1 {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            "env" => Some(Self::Env),
            "vdbk" => Some(Self::Backup),
            _ => name.starts_with(".env.").then_some(Self::Env),
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no format is skipped").get_name())
    }
}

/// How files become keys.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Reading of files")]
pub(crate) struct Reading {
    /// Format of the files [default: by extension, for json, yaml, toml, env and vdbk]
    #[arg(long, value_enum)]
    pub(crate) format: Option<Format>,
    /// Joins the names of nested maps and of directories
    #[arg(long, value_name = "TEXT", default_value = "/", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) separator: String,
    /// Remove this from the front of each name, and skip names without it
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) strip: String,
    /// Store each map at this depth as one key with JSON
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) depth: Option<u16>,
    /// Which of several YAML documents to read, counted from 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) document: Option<u16>,
    /// Remove one final line end from the text files of a directory
    #[arg(long)]
    pub(crate) trim: bool,
    /// Accept input without keys
    #[arg(long)]
    pub(crate) allow_empty: bool,
}

/// The value of a key, as a file gives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) value: Vec<u8>,
    /// The deadline in milliseconds since 1970. Only backups have any.
    pub(crate) expires_at_ms: Option<u64>,
}

/// What files contain.
#[derive(Debug, Default)]
pub(crate) struct Input {
    /// By key, with the prefix.
    pub(crate) entries: BTreeMap<String, Entry>,
    pub(crate) warnings: Vec<String>,
    /// Whether a file has no keys, even before `--strip`.
    pub(crate) has_empty_file: bool,
    /// What the options or the names say of the files.
    pub(crate) formats: Vec<Format>,
}

/// Reads files and directories; `-` is standard input. Of several, the later one wins, key by key.
pub(crate) fn read(paths: &[PathBuf], prefix: &str, reading: &Reading) -> Result<Input, Error> {
    let mut input = Input::default();
    for path in paths {
        let shown = if is_standard_stream(path) { "standard input".into() } else { path.to_string_lossy() };
        let in_file = |text: String| escaped(&format!("{shown}: {text}"));
        let mut found = Found::new(prefix, reading);
        read_one(path, &mut found).map_err(|problem| Error::Usage(in_file(problem)))?;
        input.has_empty_file |= found.size_bytes == 0;
        if found.entries.is_empty() && paths.len() > 1 {
            found.warnings.push("no keys".to_owned());
        }
        input.formats.extend(reading.format.or(Format::of_name(path)));
        input.warnings.extend(found.warnings.into_iter().map(in_file));
        input.entries.extend(found.entries.into_iter().map(|(key, (_, entry))| (key, entry)));
    }
    if input.entries.is_empty() && !reading.allow_empty {
        let which = match reading.strip.as_str() {
            "" => String::new(),
            strip => format!(" that begin with {}", escaped(strip)),
        };
        return Err(Error::Usage(format!(
            "the input has no keys{which}: if that is right, add --allow-empty"
        )));
    }
    Ok(input)
}

/// Whether a path stands for standard input or standard output.
pub(crate) fn is_standard_stream(path: &Path) -> bool {
    path == Path::new("-")
}

fn read_one(path: &Path, found: &mut Found<'_>) -> Result<(), String> {
    let chosen = found.reading.format;
    if !is_standard_stream(path) && path.metadata().map_err(|error| error.to_string())?.is_dir() {
        return match chosen {
            None | Some(Format::Directory) => directory::read(path, found),
            Some(format) => {
                Err(format!("each file of a directory is one key: to read files as {format}, name them"))
            }
        };
    }
    let named = Format::of_name(path);
    let format = chosen.or(named).ok_or(
        "the name does not tell the format: add --format with json, yaml, toml, env, consul, etcd, backup or flagd",
    )?;
    let text = || text_of(&read_bytes(path)?);
    let document = found.reading.document;
    let tree = match format {
        Format::Directory => return Err("it is not a directory".to_owned()),
        Format::Backup => return dump::backup(path, found),
        Format::Env => return env::read(&text()?, found),
        Format::Toml => toml::parse(&text()?)?,
        Format::Yaml => yaml::parse(&text()?, document)?,
        Format::Flagd if named == Some(Format::Yaml) => yaml::parse(&text()?, document)?,
        Format::Json | Format::Consul | Format::Etcd | Format::Flagd => json::parse(&text()?)?,
    };
    match (format, shape(&tree).filter(|_| chosen.is_none())) {
        (Format::Consul, _) => dump::consul(&tree, found),
        (Format::Etcd, _) => dump::etcd(&tree, found),
        (Format::Flagd, _) => flagd::read(&tree, found),
        (_, Some(shape)) => {
            Err(format!("it looks like another format: add --format {shape}, or else --format {format}"))
        }
        (_, None) => tree::flatten(&tree, found),
    }
}

/// The format of a document that another program has written.
fn shape(tree: &tree::Node) -> Option<Format> {
    dump::shape(tree).or_else(|| flagd::has_shape(tree).then_some(Format::Flagd))
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    let source: Box<dyn Read> = match is_standard_stream(path) {
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(path).map_err(|error| error.to_string())?),
    };
    let mut content = Vec::new();
    source.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut content).map_err(|error| error.to_string())?;
    if content.len() > INPUT_BYTES_MAX {
        return Err(format!("it is larger than {}", bytes(INPUT_BYTES_MAX as u64)));
    }
    Ok(content)
}

fn text_of(content: &[u8]) -> Result<String, String> {
    let text = vaylix_settings::decode(content).map_err(|error| error.to_string())?;
    if text.trim_start().starts_with("```") {
        return Err("it begins with ```: remove the fence of Markdown around the text".to_owned());
    }
    // The parser of YAML takes a zero byte for the end, and `--prune` would delete the keys behind it.
    match text.find('\0') {
        Some(at) => Err(format!("line {} has a zero byte", vaylix_settings::line_of(text.as_bytes(), at))),
        None => Ok(text),
    }
}

/// The keys of one file.
struct Found<'a> {
    prefix: &'a str,
    reading: &'a Reading,
    /// By key, each with its line, or with 0 where the input has no lines.
    entries: BTreeMap<String, (usize, Entry)>,
    warnings: Vec<String>,
    size_bytes: usize,
}

impl<'a> Found<'a> {
    fn new(prefix: &'a str, reading: &'a Reading) -> Self {
        Self { prefix, reading, entries: BTreeMap::new(), warnings: Vec::new(), size_bytes: 0 }
    }

    /// The key of a name, unless `--strip` skips it.
    fn key(&self, name: &str) -> Option<String> {
        Some(format!("{}{}", self.prefix, name.strip_prefix(&self.reading.strip)?))
    }

    /// Adds a value without a deadline. A name that `--strip` skips counts against the limit too: aliases and
    /// symbolic links can multiply such names.
    fn add(&mut self, name: &str, line: usize, value: impl Into<Vec<u8>>) -> Result<(), String> {
        let entry = Entry { value: value.into(), expires_at_ms: None };
        self.count(name.len() + entry.value.len())?;
        match self.insert(name, line, entry)? {
            Some(earlier) => Err(twice(name, earlier, line)),
            None => Ok(()),
        }
    }

    /// Returns the line of the entry that it replaces.
    fn insert(&mut self, name: &str, line: usize, entry: Entry) -> Result<Option<usize>, String> {
        match self.key(name) {
            Some(key) if key.is_empty() => Err("a name gives the empty key: add --prefix".to_owned()),
            Some(key) => Ok(self.entries.insert(key, (line, entry)).map(|(line, _)| line)),
            None => Ok(None),
        }
    }

    fn count(&mut self, size_bytes: usize) -> Result<(), String> {
        self.size_bytes += size_bytes + KEY_OVERHEAD_BYTES;
        if self.size_bytes > INPUT_BYTES_MAX {
            return Err(format!("its keys and values take more than {}", bytes(INPUT_BYTES_MAX as u64)));
        }
        Ok(())
    }

    /// Warns about a name, unless `--strip` skips it.
    fn warn(&mut self, name: &str, text: &str) {
        if self.key(name).is_some() {
            self.warnings.push(format!("{name} {text}"));
        }
    }
}

/// The problem of a name that two places define.
fn twice(name: &str, one_line: usize, other_line: usize) -> String {
    match (one_line.min(other_line), one_line.max(other_line)) {
        (0, _) => format!("{name} is defined twice"),
        (first, second) if first == second => format!("{name} is defined twice in line {first}"),
        (first, second) => format!("{name} is defined twice, in lines {first} and {second}"),
    }
}

/// Refuses text without quotes that a word processor or a web page has altered. It would be valid, and give
/// another key or value than the user sees.
fn check_unquoted(text: &str, line: usize) -> Result<(), String> {
    const OPENING: [char; 2] = ['\u{201c}', '\u{2018}'];
    const CLOSING: [char; 2] = ['\u{201d}', '\u{2019}'];
    let is_unseen =
        |c: char| !c.is_ascii() && c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}');
    // A comment may have cut the closing quote off.
    let is_quoted = text.starts_with(OPENING) && (text.ends_with(CLOSING) || !text.contains(CLOSING));
    // A plain space would be dropped there, or would begin a value or a comment.
    let misplaced = text.match_indices(is_unseen).find(|(at, found)| {
        let (before, after) = (&text[..*at], &text[at + found.len()..]);
        before.is_empty() || after.is_empty() || before.ends_with(':') || after.starts_with('#')
    });
    let Some(found) =
        (if is_quoted { text } else { misplaced.map_or("", |(_, found)| found) }).chars().next()
    else {
        return Ok(());
    };
    let found = match vaylix_settings::Lookalike::of(found) {
        Some(known) => known.to_string(),
        None => format!("an unusual space (U+{:04X}): type a plain one", u32::from(found)),
    };
    Err(format!("line {line} has {found}; if it is meant, put the text in straight quotes"))
}
