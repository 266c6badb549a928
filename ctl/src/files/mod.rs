//! Keys from files, and files from keys. `docs/configuration.md` has the rules.
//!
//! No message quotes a value: files of configuration hold secrets, and messages end up in the logs of pipelines.

mod directory;
pub(crate) mod documents;
mod dump;
mod env;
pub(crate) mod export;
mod flagd;
mod json;
mod kind;
mod like;
mod overlay;
mod properties;
mod statement;
#[cfg(test)]
pub(crate) mod tests;
mod toml;
pub(crate) mod tree;
mod yaml;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};

pub(crate) use self::directory::trimmed;
use self::documents::{Choice, Chosen, Document};
use self::overlay::{Definition, Layer};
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
    /// NAME=value lines, as in a .env file
    Env,
    /// A Java .properties file
    Properties,
    /// A directory with one file per key
    #[value(alias = "dir")]
    Directory,
    /// The output of `consul kv export`
    Consul,
    /// The output of `etcdctl get --prefix P -w json`
    Etcd,
    /// A Vaylix backup
    Backup,
    /// A flagd feature flag file
    Flagd,
}

impl Format {
    /// The format that the name of a file stands for.
    pub(crate) fn of_name(path: &Path) -> Option<Self> {
        Self::of_lowered_name(&path.file_name()?.to_string_lossy().to_ascii_lowercase())
    }

    fn of_lowered_name(name: &str) -> Option<Self> {
        let (stem, extension) = name.rsplit_once('.')?;
        match extension {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            "env" => Some(Self::Env),
            "vdbk" => Some(Self::Backup),
            _ if [".env.", ".env-", ".env_"].iter().any(|start| name.starts_with(start)) => Some(Self::Env),
            "jsonc" => Some(Self::Json),
            "properties" => Some(Self::Properties),
            "example" | "sample" | "dist" => Self::of_lowered_name(&format!(".{stem}")),
            _ => None,
        }
    }

    /// The documents of a text in this format.
    fn parse(self, text: &str) -> Result<Vec<Document>, String> {
        let root = match self {
            Self::Yaml => return yaml::parse(text),
            Self::Properties => {
                return Ok(properties::parse(text)?.iter().map(statement::Section::document).collect());
            }
            Self::Env => return Ok(vec![env::parse(text)?.document()]),
            Self::Toml => toml::parse(text)?,
            Self::Json | Self::Consul | Self::Etcd | Self::Flagd => json::parse(text)?,
            Self::Directory | Self::Backup => return Err(format!("the format {self} has no documents")),
        };
        Ok(vec![Document { line: 1, root: Ok(root) }])
    }

    /// The documents that the options choose. They do not concern a format that has only one.
    fn choose(self, documents: &[Document], choice: Choice<'_>) -> Result<Chosen, String> {
        let has_several = matches!(self, Self::Yaml | Self::Properties);
        documents::choose(documents, if has_several { choice } else { Choice::default() })
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no format is skipped").get_name())
    }
}

/// How files become keys.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Input options")]
pub(crate) struct Reading {
    /// Input format [default: inferred from the extension for json, yaml, toml, env, properties and vdbk
    /// files]
    #[arg(long, value_enum)]
    pub(crate) format: Option<Format>,
    /// Separator used to join nested map or directory names into key names
    #[arg(long, value_name = "TEXT", default_value = "/", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) separator: String,
    /// Strip this prefix from each input name, and skip names that do not start with it
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true,
        visible_alias = "strip-prefix"
    )]
    pub(crate) strip: String,
    /// Store each map at this nesting depth as JSON in a single key
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) depth: Option<u16>,
    /// Documents to read from a multi-document file, numbered from 1. Later documents override earlier ones
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) document: Vec<u16>,
    /// Read the documents that are active for these Spring profiles
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "document")]
    pub(crate) profile: Vec<String>,
    /// Read only the flags with this flagSetId from a flagd file. An empty ID selects flags that have no
    /// flagSetId
    #[arg(long, value_name = "ID")]
    pub(crate) flag_set_id: Option<String>,
    /// Merge files as Helm does: a later file can replace a map with a value or a value with a map, and null
    /// removes a key
    #[arg(long)]
    pub(crate) replace_subtrees: bool,
    /// When reading a directory, strip one trailing newline from each text file
    #[arg(long)]
    pub(crate) trim: bool,
    /// Accept input that contains no keys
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
    /// Those whose keys are not UTF-8, and those that have expired. Only backups have any.
    pub(crate) other_entries: BTreeMap<Vec<u8>, Entry>,
    pub(crate) warnings: Vec<String>,
    /// Whether a file has documents for profiles, and none for those that are chosen.
    pub(crate) lacks_profiles: bool,
    /// Whether a file has no keys, even before `--strip`.
    pub(crate) has_empty_file: bool,
    /// What the options or the names say of the files.
    pub(crate) formats: Vec<Option<Format>>,
}

/// Reads files and directories; `-` is standard input. Of several, the later one wins, key by key.
pub(crate) fn read(paths: &[PathBuf], prefix: &str, reading: &Reading) -> Result<Input, Error> {
    let mut input = Input::default();
    for path in paths {
        let shown = shown_path(path);
        let in_file = |text: String| escaped(&format!("{shown}: {text}"));
        let mut found = Found::new(prefix, reading);
        read_one(path, &mut found).map_err(|problem| Error::Usage(in_file(problem)))?;
        input.has_empty_file |= found.size_bytes == 0;
        input.lacks_profiles |= found.lacks_profiles;
        input.other_entries.append(&mut found.other_entries);
        found.end_layer();
        if found.layers.is_empty() && paths.len() > 1 {
            found.warnings.push("no keys".to_owned());
        }
        for mut layer in found.layers {
            let rules = format!("{prefix}$evaluators");
            if reading.format == Some(Format::Flagd)
                && let (Some(earlier), Some(later)) = (input.entries.get(&rules), layer.get_mut(&rules))
            {
                found.warnings.extend(flagd::merge_rules(&earlier.value, &mut later.entry.value));
            }
            let warnings = overlay::lay_over(&mut input.entries, layer, prefix, reading);
            found.warnings.extend(warnings.map_err(|problem| Error::Usage(in_file(problem)))?);
        }
        input.formats.push(reading.format.or(Format::of_name(path)));
        input.warnings.extend(found.warnings.into_iter().map(in_file));
    }
    if input.entries.is_empty()
        && input.other_entries.keys().all(|key| str::from_utf8(key).is_ok())
        && !reading.allow_empty
    {
        let which = match reading.strip.as_str() {
            "" => String::new(),
            strip => format!(" that begin with {}", escaped(strip)),
        };
        return Err(Error::Usage(format!(
            "the input has no keys{which}; if that is intended, add --allow-empty"
        )));
    }
    Ok(input)
}

/// The documents of a YAML or JSON file that are not empty; `-` is standard input.
pub(crate) fn read_trees(path: &Path) -> Result<Vec<tree::Node>, String> {
    if path.is_dir() {
        return Err("this is a directory; list its files instead".to_owned());
    }
    let format = if Format::of_name(path) == Some(Format::Json) { Format::Json } else { Format::Yaml };
    parse_trees(format, &text_of(&read_bytes(path)?)?)
}

/// The documents of a text that are not empty.
pub(crate) fn parse_trees(format: Format, text: &str) -> Result<Vec<tree::Node>, String> {
    let roots = format.parse(text)?.into_iter().map(|document| document.root);
    roots.filter(|root| !matches!(root, Ok(tree::Node::Null(_)))).collect()
}

/// How messages name a file that is read.
pub(crate) fn shown_path(path: &Path) -> String {
    if is_standard_stream(path) { "standard input".to_owned() } else { path.display().to_string() }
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
            Some(format) => Err(format!(
                "each file in a directory is stored as one key; to parse the files as \
                             {format}, list them individually"
            )),
        };
    }
    let named = Format::of_name(path);
    let format = chosen.or(named).ok_or(
        "cannot infer the format from the file name: add --format with json, yaml, toml, env, \
         properties, consul, etcd, backup or flagd",
    )?;
    let syntax = match format {
        Format::Directory => return Err("not a directory".to_owned()),
        Format::Backup => return dump::backup(path, found),
        Format::Flagd if named == Some(Format::Yaml) => Format::Yaml,
        _ => format,
    };
    let text = text_of(&read_bytes(path)?)?;
    if format == Format::Env {
        if named == Some(Format::Properties) {
            found.warnings.push(
                "quotes, # and \\ have a different meaning in .properties files: leave out --format"
                    .to_owned(),
            );
        }
        return env::read(&text, found);
    }
    let choice = Choice { numbers: &found.reading.document, profiles: &found.reading.profile };
    let Chosen { parts, warnings, unknown_profiles } = syntax.choose(&syntax.parse(&text)?, choice)?;
    found.warnings.extend(warnings);
    found.lacks_profiles = !unknown_profiles.is_empty() && unknown_profiles.len() == choice.profiles.len();
    found.warnings.extend(unknown_profiles);
    for part in parts {
        let root = if part.condition.is_some() { part.settings() } else { part.root };
        read_document(&root, format, found)?;
        found.end_layer();
    }
    Ok(())
}

fn read_document(root: &tree::Node, format: Format, found: &mut Found<'_>) -> Result<(), String> {
    let other_format = if found.reading.format.is_none() { shape(root) } else { None };
    match (format, other_format) {
        (Format::Consul, _) => dump::consul(root, found),
        (Format::Etcd, _) => dump::etcd(root, found),
        (Format::Flagd, _) => flagd::read(root, found),
        _ if found.reading.flag_set_id.is_some() => Err("--flag-set-id requires --format flagd".to_owned()),
        (_, Some(shape)) => Err(format!(
            "the content looks like another format: add --format {shape}, or confirm the \
                         current format with --format {format}"
        )),
        (_, None) => tree::flatten(root, found),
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
        return Err(format!("the input is larger than {}", bytes(INPUT_BYTES_MAX as u64)));
    }
    Ok(content)
}

fn text_of(content: &[u8]) -> Result<String, String> {
    let text = vaylix_settings::decode(content).map_err(|error| error.to_string())?;
    if text.trim_start().starts_with("```") {
        return Err("the file begins with ```; remove the Markdown code fence".to_owned());
    }
    let start = text.trim_start().chars().take(14).collect::<String>().to_ascii_lowercase();
    if start.starts_with("<html") || start == "<!doctype html" {
        return Err("the file contains a web page, probably from a failed download".to_owned());
    }
    Ok(text)
}

/// The keys of one file.
struct Found<'a> {
    prefix: &'a str,
    reading: &'a Reading,
    /// Those of the document that is being read.
    entries: Layer,
    /// Those of the documents before it.
    layers: Vec<Layer>,
    /// See [`Input::other_entries`].
    other_entries: BTreeMap<Vec<u8>, Entry>,
    warnings: Vec<String>,
    lacks_profiles: bool,
    size_bytes: usize,
}

impl<'a> Found<'a> {
    fn new(prefix: &'a str, reading: &'a Reading) -> Self {
        Self {
            prefix,
            reading,
            entries: Layer::new(),
            layers: Vec::new(),
            other_entries: BTreeMap::new(),
            warnings: Vec::new(),
            lacks_profiles: false,
            size_bytes: 0,
        }
    }

    /// Ends a document. The next one may have the same names.
    fn end_layer(&mut self) {
        if !self.entries.is_empty() {
            self.layers.push(std::mem::take(&mut self.entries));
        }
    }

    /// The key of a name, unless `--strip` skips it.
    fn key(&self, name: &str) -> Option<String> {
        Some(format!("{}{}", self.prefix, name.strip_prefix(&self.reading.strip)?))
    }

    /// Adds a value without a deadline. A name that `--strip` skips counts against the limit too: aliases and
    /// symbolic links can multiply such names.
    fn add(&mut self, name: &str, line: usize, value: impl Into<Vec<u8>>) -> Result<(), String> {
        let entry = Entry { value: value.into(), expires_at_ms: None };
        if name.starts_with("sops") && name.ends_with("mac") && entry.value.starts_with(b"ENC[") {
            let advice =
                "apply the output of `sops --decrypt` with --keys-only, or to a prefix with --secret '*'";
            return Err(format!("the file is encrypted with sops: {advice}"));
        }
        self.count(name.len() + entry.value.len())?;
        match self.insert(name, line, entry)? {
            Some(earlier) => Err(twice(name, earlier, line)),
            None => Ok(()),
        }
    }

    /// Adds a null, which is the empty value unless it removes an earlier key.
    fn add_null(&mut self, name: &str, line: usize) -> Result<(), String> {
        self.add(name, line, "")?;
        if let Some(definition) = self.key(name).and_then(|key| self.entries.get_mut(&key)) {
            definition.is_null = true;
        }
        Ok(())
    }

    /// Returns the line of the entry that it replaces.
    fn insert(&mut self, name: &str, line: usize, entry: Entry) -> Result<Option<usize>, String> {
        match self.key(name) {
            Some(key) if key.is_empty() => Err("an entry would have an empty key: add --prefix".to_owned()),
            Some(key) => {
                let earlier = self.entries.insert(key, Definition { entry, line, is_null: false });
                Ok(earlier.map(|earlier| earlier.line))
            }
            None => Ok(None),
        }
    }

    fn count(&mut self, size_bytes: usize) -> Result<(), String> {
        self.size_bytes += size_bytes + KEY_OVERHEAD_BYTES;
        if self.size_bytes > INPUT_BYTES_MAX {
            return Err(format!("the keys and values take more than {}", bytes(INPUT_BYTES_MAX as u64)));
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
    let name = if is_quoted { "a curly quote" } else { "an unusual space" };
    let code = u32::from(found);
    Err(format!("line {line} has {name} (U+{code:04X}): replace it, or put the text in straight quotes"))
}
