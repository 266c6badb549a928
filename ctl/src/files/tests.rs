use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Parser;
use proptest::prelude::*;
use serde_json::Value;

use super::export::{Skipped, Target, Values};
use super::*;

const TWO_SETS: &str = r#"{"metadata": {"flagSetId": "shop", "team": "t"},
    "flags": [{"key": "a", "n": 1}, {"key": "a", "n": 2, "metadata": {"flagSetId": "internal"}}]}"#;
const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/files");

#[derive(Parser)]
struct Arguments {
    files: Vec<PathBuf>,
    #[arg(long, default_value = "")]
    prefix: String,
    #[command(flatten)]
    reading: Reading,
}

/// Reads the files of a command line, which lie in `folder`.
fn input(folder: &Path, words: &[&str]) -> Result<Input, String> {
    let arguments = Arguments::parse_from([&["apply"], words].concat());
    let paths: Vec<_> = arguments.files.iter().map(|file| folder.join(file)).collect();
    read(&paths, &arguments.prefix, &arguments.reading).map_err(|error| {
        assert_eq!(error.exit_status(), 2, "{error}");
        error.to_string()
    })
}

pub(super) fn values(folder: &Path, words: &[&str]) -> Result<Values, String> {
    Ok(input(folder, words)?.entries.into_iter().map(|(key, entry)| (key, entry.value)).collect())
}

/// The keys of one file as `key=value`, joined by `|`. The first word of `line` is the name of the file.
fn keys_of(line: &str, content: impl AsRef<[u8]>) -> Result<String, String> {
    let (folder, words) = (tempfile::tempdir().unwrap(), line.split(' ').collect::<Vec<_>>());
    std::fs::write(folder.path().join(words[0]), content).unwrap();
    let pair = |(key, value): (String, Vec<u8>)| format!("{key}={}", String::from_utf8_lossy(&value));
    Ok(values(folder.path(), &words)?.into_iter().map(pair).collect::<Vec<_>>().join("|"))
}

/// The arguments and the keys of each sample that is accepted. The tests of the program have the others too.
fn samples() -> Vec<(Vec<String>, Values)> {
    let cases: Vec<Value> =
        serde_json::from_slice(&std::fs::read(format!("{SAMPLES}/expected.json")).unwrap()).unwrap();
    let value = |value: &Value| match value.as_str() {
        Some(text) => text.into(),
        None => STANDARD.decode(value["base64"].as_str().unwrap()).unwrap(),
    };
    let case = |case: &Value| {
        let keys = case["keys"].as_object()?.iter().map(|(key, content)| (key.clone(), value(content)));
        Some((serde_json::from_value(case["arguments"].clone()).unwrap(), keys.collect()))
    };
    cases.iter().filter_map(case).collect()
}

#[test]
fn the_samples_give_their_keys_however_an_editor_saves_them() {
    let forms: [fn(&str) -> Vec<u8>; 5] = [
        |text| text.into(),
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.replace('\n', "\r").into(),
        |text| format!("\n\n{text}\n\n").into(),
    ];
    assert_eq!(samples().len(), 16);
    for (words, expected) in samples() {
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        assert_eq!(values(Path::new(SAMPLES), &words).unwrap(), expected, "{words:?}");
        let texts: Vec<_> = words
            .iter()
            .filter_map(|word| Some((word, vaylix_settings::read_text(&Path::new(SAMPLES).join(word)).ok()?)))
            .collect();
        for (number, form) in forms.iter().enumerate().filter(|_| !texts.is_empty()) {
            let folder = tempfile::tempdir().unwrap();
            for (name, text) in &texts {
                std::fs::write(folder.path().join(name), form(text)).unwrap();
            }
            assert_eq!(values(folder.path(), &words).as_ref(), Ok(&expected), "{words:?} in form {number}");
        }
    }
}

#[test]
fn each_format_keeps_the_text_of_its_values() {
    for (line, content, expected) in [
        (
            "a.yaml",
            "a: [NO, 010, 1.10, True, true, ~, '1', -0, 1e3, 0x1F]",
            r#"a=["NO","010",1.10,"True",true,null,"1",-0,1e3,"0x1F"]"#,
        ),
        ("a.YML", "010: a\nNO: b\n~: c\nd: 'null'\ne: NULL\nf: !!str ~", "010=a|NO=b|d=null|e=|f=~|~=c"),
        ("a.yaml", "a: !!binary |\n  aGVs\n  bG8=\n", "a=hello"),
        // The YAML specification forbids these, but earlier releases read them.
        ("a.yaml", "a: [>=1.2, <2]", r#"a=[">=1.2","<2"]"#),
        ("a.yaml", "a:\n- 'one\ntwo'", r#"a=["one two"]"#),
        ("a.yaml --document 1", "a: &x 1\n---\nb: *x", "a=1"),
        ("a.yaml", "---\na: 1\n---\n# nothing\n", "a=1"),
        ("a.yaml --document 2", "a: !other 1\n---\nb: 2", "b=2"),
        (
            "a.yaml --strip c/",
            "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc: {x: 3, <<: [*a, *b]}",
            "x=3|y=1|z=2",
        ),
        ("a.yaml --document 1,3", "a: 1\nb: 1\n---\nc: !other 1\n---\nb: 2", "a=1|b=2"),
        (
            "a.yaml",
            "a: !!map {b: !!int '1', c: !!null , d: !!seq [!!float 1, !!bool yes]}\ne: !!timestamp 2026-01-31",
            r#"a/b=1|a/c=|a/d=[1,"yes"]|e=2026-01-31"#,
        ),
        ("a.jsonc", "// é\n{\"a\": /* \" */ [\"//\", \"\\\"/*\",], // c\n}", r#"a=["//","\"/*"]"#),
        (
            "a.properties",
            "# c\\\n! c\na = open #sesame \n  b\\ c:caf\\u00e9\\uD83D\\uDE00\nd x\\\n   #y\\\\\ne\nf[0]==\\:\\t\"q\"\\",
            "a=open #sesame |b c=café\u{1f600}|d=x#y\\|e=|f[0]==:\t\"q\"",
        ),
        ("a.properties --document 2", "a=1\n#---\nb=2\n# c\n#---\nc=3", "b=2|c=3"),
        ("a.properties", "\\\n# c\n \\\n\na=1", "a=1"),
        ("env.example", "A=1", "A=1"),
        (".env-test", "A=1", "A=1"),
        ("a.yaml.dist", "a: 1", "a=1"),
        ("a.yaml", "'<<': {a: 1}", "<</a=1"),
        ("a.yaml", "a: \u{201c}Hello\u{201d}, she said", "a=\u{201c}Hello\u{201d}, she said"),
        (
            "a.json",
            r#"{"a": [1E400, "\u00e9\/\n", {"z": 1, "b": 2}], "": {"": 1}}"#,
            r#"/=1|a=[1E400,"é/\n",{"z":1,"b":2}]"#,
        ),
        ("a.json --format json", r#"{"header": {"cluster_id": 7}}"#, "header/cluster_id=7"),
        (
            "a.toml",
            "a = [+1, 0xff, 1_0.5_0, inf, 07:32:00]\nb = 1979-05-27 07:32:00Z",
            r#"a=[1,255,10.50,"inf","07:32:00"]|b=1979-05-27 07:32:00Z"#,
        ),
        ("a.toml --depth 1", "[t]\nz = 1\na.b = 2", r#"t={"z":1,"a":{"b":2}}"#),
        (
            ".env.local",
            "A= # c\nB=a#b\nC=\"x\\y\" # c\n\texport\tD = 'a\nb'\nexport=1\nE=a=b",
            "A=|B=a#b|C=x\\y|D=a\nb|E=a=b|export=1",
        ),
        (
            "a.yaml --format flagd",
            "flags:\n  a: {state: ENABLED, variants: {'on': true}}",
            r#"a={"state":"ENABLED","variants":{"on":true}}"#,
        ),
        (
            "a.json --format flagd",
            r#"{"flags": [{"key": "a", "state": "ENABLED"}]}"#,
            r#"a={"state":"ENABLED"}"#,
        ),
        (
            "a.json --format flagd --flag-set-id shop",
            TWO_SETS,
            r#"$metadata={"flagSetId":"shop","team":"t"}|a={"n":1}"#,
        ),
        (
            "a.json --format flagd --flag-set-id internal",
            TWO_SETS,
            r#"$metadata={"team":"t"}|a={"n":2,"metadata":{"flagSetId":"internal"}}"#,
        ),
        (
            "a.json --format consul",
            r#"[{"key": "a", "value": null}, {"key": "b/", "value": "MQ=="}]"#,
            "a=|b/=1",
        ),
        ("a.json --format etcd --allow-empty", r#"{"header": {"revision": 1}}"#, ""),
    ] {
        assert_eq!(keys_of(line, content).as_deref(), Ok(expected), "{content}");
    }
}

#[test]
fn a_properties_file_in_a_legacy_encoding_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    // ISO 8859-1 and Windows-1251 cannot be told apart.
    for content in [&b"a=1\nb=Zo\xeb"[..], b"a=1\nb=\xcf\xf0\xe8\xe2\xe5\xf2"] {
        std::fs::write(folder.path().join("a.properties"), content).unwrap();
        let error = values(folder.path(), &["a.properties"]).unwrap_err();
        assert!(error.contains("line 2 is not valid UTF-8") && error.contains("iconv"), "{error}");
    }
}

#[test]
fn a_refusal_names_the_line_and_no_value() {
    for (line, content, expected) in [
        ("a.yaml", "a: 1\nb: [hunter2", "line 3"),
        ("a.yaml", "a: 1\n\0b: hunter2", "line 2 is not valid UTF-8, or contains a NUL byte"),
        ("a.yaml", "a:\n\u{a0}\u{a0}b: hunter2", "line 2 has an unusual space (U+00A0)"),
        ("a.yaml", "a: \u{201c}hunter2\u{201d}", "line 1 has a curly quote"),
        ("a.yaml", "a:\n  b:\u{a0}hunter2", "line 2 has an unusual space (U+00A0)"),
        ("a.yaml", "a:\n  b:\u{a0}hunter2\n  c: 1", "line 3: "),
        ("a.env", "A=hunter2\u{a0}# why", "line 1 has an unusual space (U+00A0)"),
        ("a.toml", "```toml\na = 1\n```", "the Markdown code fence"),
        ("a.json", "{\"a\": NaN}", "strings require double quotes"),
        ("a.yaml", "a: !hunter2", "begins with ! needs quotes"),
        ("a.yaml", "a: &hunter2", "begins with & needs quotes"),
        ("a.yaml", "a:\n\u{2003}b: hunter2", "line 2 has an unusual space (U+2003)"),
        ("a.yaml", "<<: {a: 1}\n<<: {a: 2}", "<< is defined twice, in lines 1 and 2"),
        ("a.env", "A=\"hunter2\nB=\"#fff\"", "unterminated quote on line 1"),
        ("a.env", "# why\rA=hunter2\nB=2", "line 1 has a carriage return"),
        ("a.env", "A=\u{201c}hunter2 #b\u{201d}", "line 1 has a curly quote"),
        ("a.json --format etcd", r#"{"header": {}, "count": 5}"#, "incomplete"),
        ("a.yaml", "a: &a [*a]", "line 1: the alias is inside"),
        ("a.yaml", "a: {{ hunter2 }}", "line 1: a name must be text"),
        ("a.yaml", "a:\n  <<: hunter2", "line 2: << takes a map"),
        ("a.yaml", "a:\n- b: 1\n  b: 2", "b is defined twice, in lines 2 and 3"),
        ("a.yaml", "a:\n  b: 1\na:\n  c: 2", "a is defined twice, in lines 1 and 3"),
        ("a.yaml", "a: [!!binary MQ==]", "cannot hold !!binary"),
        ("a.yaml", "a: !!int hunter2", "does not match its tag !!int"),
        ("a.yaml", "a: !!map [hunter2]", "does not match its tag !!map"),
        ("a.yaml", "a: !!hunter2", "begins with ! needs quotes"),
        ("a.yaml", "a: 1\n---\nb: 2", "line 3: choose with --document N or --profile NAME"),
        ("a.yaml --profile a", "spring.profiles: (a | b) & c", "cannot evaluate"),
        ("a.yaml --profile a", "spring.config.activate.on-cloud-platform: kubernetes", "cannot evaluate"),
        ("a.properties", "a=1\nb=C:\\users\\hunter2", "line 2: \\u must be followed by"),
        ("a.properties", "a=hunter2\\ud800", "line 1: \\u must be followed by"),
        ("a.properties", "a=1\na=hunter2", "a is defined twice, in lines 1 and 2"),
        ("a.properties", "a\u{a0}= hunter2", "line 1 has an unusual space (U+00A0)"),
        ("a.yaml", "- hunter2", "must be a map"),
        ("a.yaml", "\"\\e[2J\": 1\n\"\\e[2J\": 2", "\\u{1b}[2J is defined twice"),
        ("a.yaml --document 2", "a: 1", "the last document is number 1"),
        ("a.yaml --strip b/", "a: 1", "no keys that begin with b/"),
        ("a.yaml --strip a", "a: 1", "an empty key"),
        ("a.json", "{\n\"a\": hunter2}", "line 2: expected value"),
        ("a.json", "{\n# hunter2\n}", "line 2: comments in JSON files must begin with //"),
        ("a.json", "{\n/* hunter2\n}", "unterminated comment on line 2"),
        ("a.json", "{/*\n*/\"a\": [,]}", "line 2: expected value"),
        ("a.json", "{\n\u{201c}a\u{201d}: 1}", "line 2: key must be a string"),
        ("a.json", "{\n\"a\": \"hunter2\\ud800\"}", "line 2"),
        ("a.json", "{\"a\": 1, \"a\": 2}", "a is defined twice in line 1"),
        ("a.toml", "a = 1\nb = hunter2", "line 2"),
        ("a.toml", "a = 1\na = 2", "line 2: duplicate key"),
        ("a.env", "A=1\nhunter2", "line 2 has no ="),
        ("a.env", "A=1\n\nA=2", "A is defined twice, in lines 1 and 3"),
        ("a.env", "A=\"hunter2\nB=\"2\"", "unterminated quote on line 1"),
        ("a.env", "set A=hunter2", "line 1: a name"),
        ("a.txt", "a: 1", "add --format"),
        ("a.json --format consul", r#"[{"key": "a", "value": "hunter2!"}]"#, "\"value\" is not base64"),
        ("a.json --format consul", r#"[{"Key": "a", "Value": "MQ=="}]"#, "consul kv export"),
        ("a.json --format etcd", r#"{"kvs": [{"key": "YQ=="}]}"#, "--keys-only"),
        ("a.json --format etcd", r#"{"kvs": [{"key": "/w==", "value": "MQ=="}]}"#, "\\xff is not UTF-8"),
        ("a.json --format flagd", r#"{"flags": {"a": true}}"#, "a must be a map"),
        ("a.json --format flagd", r#"{"flags": [{"state": "ENABLED"}]}"#, "a map with a \"key\""),
        (
            "a.json --format flagd",
            TWO_SETS,
            r#"flagSetId "internal", "shop", and clients that use the prefix would receive all of them"#,
        ),
        ("a.json --format flagd --flag-set-id shopp", TWO_SETS, "no flag has the flagSetId"),
        ("a.json --flag-set-id shop", "{}", "requires --format flagd"),
        ("a.json", r#"{"source_engine_version": 3, "entries": []}"#, "--format backup"),
    ] {
        let problem = keys_of(line, content).unwrap_err();
        assert!(problem.contains(expected) && !problem.contains("hunter2"), "{content}: {problem}");
    }
}

#[test]
fn input_that_multiplies_is_refused() {
    let level = |n: usize| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(10));
    let laughs = format!("a0: &a0 []\n{}", (1..40).map(level).collect::<String>());
    assert!(
        keys_of("a.yaml", laughs).unwrap_err().contains("line 8: the aliases expand to more than 8.0 MiB")
    );

    let members: Vec<_> = (0..200).map(|n| format!("\"{n}\": 1")).collect();
    let long_names = format!("{{\"{}\": {{{}}}}}", "n".repeat(1 << 20), members.join(","));
    assert!(keys_of("a.json --strip other", long_names).unwrap_err().contains("take more than 128.0 MiB"));

    let chain: String = (1..100).map(|n| format!("a{n}: &a{n} [*a{}]\n", n - 1)).collect();
    let brackets = |count| format!("{}{}", "[".repeat(count), "]".repeat(count));
    for (name, content) in [
        ("a.yaml", format!("a0: &a0 1\n{chain}")),
        ("a.yaml", format!("a:\n{}1", "- ".repeat(20_000))),
        ("a.json", format!("{{\"a\": {}}}", brackets(20_000))),
        ("a.toml", format!("a = {}", brackets(70))),
    ] {
        assert!(keys_of(name, content).unwrap_err().contains("nested more than 64 deep"), "{name}");
    }
}

#[test]
fn what_another_store_cannot_hand_over_gets_a_warning() {
    let warnings = |words: &[&str]| input(Path::new(SAMPLES), words).unwrap().warnings.join("\n");
    assert!(
        warnings(&["consul-export.json", "--format", "consul"])
            .ends_with("limit has Consul flags, which are not imported")
    );
    assert!(
        warnings(&["etcd-get.json", "--format", "etcd"])
            .ends_with("/shop/instances/a is skipped: it has a lease")
    );
    assert_eq!(warnings(&["etcd-get.json", "--format", "etcd", "--strip", "/shop/db/"]), "");
    assert!(warnings(&["values.yaml", "refused/empty.yaml"]).ends_with("empty.yaml: no keys"));
}

#[test]
fn what_is_skipped_or_may_be_meant_otherwise_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(folder.path().join("site/a/.well-known")).unwrap();
    for (name, content) in [
        ("site/index.html", ""),
        ("a.env", "A=${B}\nC='${B}'"),
        ("a.properties", "a=1"),
        ("a.yaml", "a: 1\n---\nspring.profiles: prod"),
        ("b.yaml", "spring.profiles.group.prod: db"),
        ("c.yaml", "a: {b: 1}\n---\na.b: 2"),
        ("b.properties", "a[0]=1\na[1]=2\n#---\na[0]=3"),
    ] {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    for (line, expected) in [
        ("site", "a/.well-known is skipped"),
        ("a.env", "A contains ${...}"),
        ("a.properties --format env", "a different meaning in .properties"),
        ("a.yaml --profile prdo,prod", "no document uses the profile prdo"),
        ("c.yaml --document 1,2", "a.b does not replace the earlier"),
        ("b.properties --document 1,2", "a[1]; add --replace-subtrees"),
        ("b.yaml --profile prod", "spring.profiles.group.prod is not expanded"),
    ] {
        let warnings = input(folder.path(), &line.split(' ').collect::<Vec<_>>()).unwrap().warnings;
        assert!(warnings.len() == 1 && warnings[0].contains(expected), "{line}: {warnings:?}");
    }
}

#[test]
fn profiles_choose_the_documents_that_spring_reads() {
    let content = "a: base\n\
                   ---\nspring: {config: {activate: {on-profile: prod | staging}}}\na: live\n\
                   ---\nspring.config.activate.onProfile: '!prod'\nb: mock\n\
                   ---\nspring: {profiles: [test, prod & eu]}\nc: eu\n";
    for (profiles, expected) in [
        ("default", "a=base|b=mock"),
        ("prod", "a=live"),
        ("staging", "a=live|b=mock"),
        ("eu,prod", "a=live|c=eu"),
    ] {
        assert_eq!(keys_of(&format!("a.yml --profile {profiles}"), content).as_deref(), Ok(expected));
    }
    let lists = "a[0].x=1\na[1].x=2\nb[0]=1\n#---\nspring.profiles=prod\na[0].y=3\n";
    assert_eq!(keys_of("a.properties --profile prod", lists).as_deref(), Ok("a[0].y=3|b[0]=1"));
}

#[test]
fn a_later_file_replaces_a_subtree_on_request_and_otherwise_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    for (base, later, replaced, kept, is_warned) in [
        ("a: {b: 1}", "a: {c: 2}", "a/b a/c", "a/b a/c", false),
        ("a: {b: 1, c: {d: 1}}\nab: 1", "a: false", "a ab", "a a/b a/c/d ab", true),
        ("a: 1", "a: null\nz: null", "z", "a z", false),
        ("a: {}", "a: {b: {c: 1}, d: 1}", "a/b/c a/d", "a a/b/c a/d", true),
        ("a: {b: 1}", "a: {}", "a/b", "a a/b", true),
    ] {
        std::fs::write(folder.path().join("a.yaml"), base).unwrap();
        std::fs::write(folder.path().join("b.yaml"), later).unwrap();
        let outcome = |options: &[&str]| {
            let Input { entries, warnings, .. } =
                input(folder.path(), &[&["a.yaml", "b.yaml"], options].concat()).unwrap();
            (entries.into_keys().collect::<Vec<_>>().join(" "), warnings.len())
        };
        assert_eq!(outcome(&["--replace-subtrees"]), (replaced.to_owned(), 0), "{base} and {later}");
        assert_eq!(outcome(&[]), (kept.to_owned(), usize::from(is_warned)), "{base} and {later}");
    }
}

#[test]
fn a_later_null_removes_a_subtree_on_request_and_is_otherwise_refused() {
    let content = "db: {host: old}\nport: 1\n---\ndb: null\n";
    assert_eq!(keys_of("a.yaml --document 1,2 --replace-subtrees", content).as_deref(), Ok("port=1"));

    let refusal = keys_of("a.yaml --document 1,2", content).unwrap_err();
    assert!(refusal.contains("db is null, which does not remove the earlier db/host"), "{refusal}");
}

#[test]
fn a_backslash_is_exported_so_that_shells_and_python_dotenv_read_it_alike() {
    for (value, expected) in [(r"a\b", r"'a\b'"), (r"C:\a\", r#""C:\\a\\""#), (r"\\a", r#""\\\\a""#)] {
        assert_eq!(env::written(value).as_deref(), Some(expected));
    }
}

#[test]
fn a_backup_keeps_deadlines_and_drops_expired_keys() {
    let entry =
        |key, ends: u64| format!(r#"{{"key":"{key}","value_base64":"","expires_at_ms":{ends},"version":9}}"#);
    let (entries, ends) = ([entry("gone", 1), entry("stays", 1 << 50)].join(","), Some(1 << 50));
    let head = r#""version":2,"created_at_ms":1,"source_engine_version":3,"source_sequence":1"#;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("b"), format!(r#"{{{head},"entries":[{entries}]}}"#)).unwrap();
    let entries = input(folder.path(), &["b", "--format", "backup"]).unwrap().entries;
    assert_eq!(entries, [("stays".to_owned(), Entry { value: Vec::new(), expires_at_ms: ends })].into());
}

#[test]
fn symbolic_links_are_followed_only_inside_the_directory() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    // Kubernetes mounts a ConfigMap in this way.
    std::fs::create_dir_all(root.join("..data")).unwrap();
    std::fs::write(root.join("..data/host"), "db1").unwrap();
    std::fs::write(folder.path().join("outside"), "x").unwrap();
    symlink("..data/host", root.join("host")).unwrap();
    assert_eq!(values(folder.path(), &["root"]), Ok([("host".to_owned(), b"db1".to_vec())].into()));
    for (target, expected) in
        [("../outside", "points outside"), (".", "forms a loop"), ("gone", "No such file")]
    {
        symlink(target, root.join("link")).unwrap();
        let problem = values(folder.path(), &["root"]).unwrap_err();
        assert!(problem.contains("link: ") && problem.contains(expected), "{problem}");
        std::fs::remove_file(root.join("link")).unwrap();
    }
}

fn export(path: &Path, format: Option<Format>, separator: &str, values: &Values) -> Result<(), String> {
    let target = Target::new(path, format, separator, false);
    target
        .and_then(|target| target.write(values, &Skipped::default(), false))
        .map(drop)
        .map_err(|error| error.to_string())
}

fn values_of(pairs: &[(&str, &[u8])]) -> Values {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec())).collect()
}

#[test]
fn an_export_is_nested_and_quotes_what_looks_like_another_type() {
    let folder = tempfile::tempdir().unwrap();
    let values = values_of(&[
        ("db", b"main"),
        ("db/replica", b"NO"),
        ("web/conf", b"a {\n\n  b;\n}\n"),
        ("web/logo", b"\xff"),
        ("web/on", b"1.10"),
    ]);
    export(&folder.path().join("a.yaml"), None, "/", &values).unwrap();
    assert_eq!(
        std::fs::read_to_string(folder.path().join("a.yaml")).unwrap(),
        "db: main\n\"db/replica\": \"NO\"\nweb:\n  conf: |\n    a {\n\n      b;\n    }\n  logo: !!binary /w==\n  \"on\": \"1.10\"\n"
    );
}

#[test]
fn an_export_refuses_what_its_format_cannot_carry_and_writes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    for (file, pairs) in [
        ("a.json", &[("a", &b"\xff"[..])][..]),
        ("a.toml", &[("a", b"\xff")]),
        ("a.env", &[("a b", b"1")]),
        ("a.env", &[("A", b"it's $(date)")]),
        ("tree", &[("a", b"1"), ("b/../../c", b"1")]),
        ("tree", &[("/etc/c", b"1")]),
        ("tree", &[("db", b"1"), ("db/replica", b"1")]),
    ] {
        let problem = export(&folder.path().join(file), None, "/", &values_of(pairs)).unwrap_err();
        assert!(
            problem.contains(pairs.last().unwrap().0) && problem.ends_with("export as yaml"),
            "{problem}"
        );
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}

#[test]
fn an_export_replaces_only_on_request_and_hides_secrets_from_other_users() {
    let folder = tempfile::tempdir().unwrap();
    let (file, values) = (folder.path().join("a.env"), values_of(&[("A", b"1")]));
    std::fs::write(&file, "old").unwrap();
    assert!(export(&file, None, "/", &values).unwrap_err().contains("--replace"));
    assert!(export(folder.path(), None, "/", &values).unwrap_err().contains("new or empty directory"));
    for path in [&file, &folder.path().join("tree")] {
        Target::new(path, None, "/", true).unwrap().write(&values, &Skipped::default(), true).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0);
    }
    assert_eq!(std::fs::read_to_string(file).unwrap(), "A=1\n");
}

#[test]
fn an_export_keeps_the_directory_and_the_mode_that_it_finds() {
    let (folder, stored) = (tempfile::tempdir().unwrap(), values_of(&[("a/b", b"1")]));
    let (file, tree) = (folder.path().join("a.yaml"), folder.path().join("tree"));
    std::fs::write(&file, "old").unwrap();
    std::fs::create_dir(&tree).unwrap();
    let inode = tree.metadata().unwrap().ino();
    for (path, mode) in [(&file, 0o662), (&tree, 0o700)] {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
        Target::new(path, None, "/", true).unwrap().write(&stored, &Skipped::default(), false).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, mode);
    }
    assert_eq!((tree.metadata().unwrap().ino(), std::fs::read_dir(&tree).unwrap().count()), (inode, 1));
}

#[test]
fn an_export_is_not_taken_for_definitions_of_flags() {
    let stored = values_of(&[("flags/x/state", b"ENABLED"), ("flags/x/variants/a", b"b")]);
    let folder = tempfile::tempdir().unwrap();
    export(&folder.path().join("a.json"), None, "/", &stored).unwrap();
    assert_eq!(values(folder.path(), &["a.json"]), Ok(stored));
}

#[test]
fn exported_flags_give_the_same_keys() {
    let flags = values(Path::new(SAMPLES), &["flags.flagd.json", "--format", "flagd"]).unwrap();
    let folder = tempfile::tempdir().unwrap();
    export(&folder.path().join("a.json"), Some(Format::Flagd), "/", &flags).unwrap();
    assert_eq!(values(folder.path(), &["a.json", "--format", "flagd"]), Ok(flags));
}

/// Text of pieces that mean something in one of the formats.
pub(super) fn awkward_text() -> impl Strategy<Value = String> {
    const PIECES: &[&str] = &[
        "a",
        "db",
        "/",
        "/",
        ".",
        "::",
        ":",
        " ",
        "\n",
        "\n",
        "\r",
        "\t",
        "'",
        "\"",
        "\\",
        "#",
        "=",
        "-",
        "---",
        "<<",
        "~",
        "NO",
        "null",
        "010",
        "1.10",
        "{}",
        "[",
        "*",
        "&",
        "!",
        "|",
        "$",
        "export",
        "\0",
        "\u{85}",
        "\u{a0}",
        "\u{2028}",
        "\u{feff}",
        "\u{201c}",
        "é",
        "\u{1f600}",
        "'''",
        "\"\"\"",
    ];
    prop_oneof![
        12 => prop::collection::vec(prop::sample::select(PIECES), 0..7).prop_map(|pieces| pieces.concat()),
        2 => prop::collection::vec(any::<char>(), 0..5).prop_map(String::from_iter),
        1 => (prop::sample::select(&["a", "a/", "\u{85}"][..]), 1..1100_usize).prop_map(|(piece, n)| piece.repeat(n)),
    ]
}

fn any_values() -> impl Strategy<Value = Values> {
    let usual_name = || {
        let parts = prop::collection::vec(prop::sample::select(&["a", "db", "NO", "1", "export"][..]), 1..4);
        parts.prop_map(|parts| parts.join("/"))
    };
    let text = || awkward_text().prop_map(String::into_bytes);
    let bytes = prop_oneof![text(), prop::collection::vec(any::<u8>(), 0..9)];
    prop_oneof![
        prop::collection::btree_map(usual_name(), text(), 1..5),
        prop::collection::btree_map(awkward_text(), text(), 1..8),
        prop::collection::btree_map(prop_oneof![usual_name(), awkward_text()], bytes, 1..5),
    ]
}

/// `PROPTEST_RNG_SEED` gives another seed.
pub(crate) fn fixed_seed() -> ProptestConfig {
    let rng_seed = match ProptestConfig::default().rng_seed {
        prop::test_runner::RngSeed::Random => prop::test_runner::RngSeed::Fixed(1),
        chosen => chosen,
    };
    ProptestConfig { rng_seed, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(fixed_seed())]

    /// The plan of an apply is the difference between these two sets of keys.
    #[test]
    fn applying_an_export_gives_an_empty_plan(
        stored in any_values(),
        separator in prop::sample::select(&["/", "/", ".", "::"][..]),
    ) {
        let folder = tempfile::tempdir().unwrap();
        let is_text = stored.values().all(|value| std::str::from_utf8(value).is_ok());
        let expected: Values = stored.iter().map(|(name, value)| (format!("p/{name}"), value.clone())).collect();
        for (file, must_carry) in [("a.yaml", true), ("a.json", is_text), ("a.toml", is_text), ("a.properties", is_text), ("a.env", false), ("tree", false)] {
            // macOS refuses names with unassigned characters, and paths of more than 1024 bytes.
            if cfg!(target_os = "macos") && file == "tree" {
                continue;
            }
            match export(&folder.path().join(file), None, separator, &stored) {
                Ok(()) => {
                    let read = values(folder.path(), &[file, "--prefix", "p/", "--separator", separator]);
                    prop_assert_eq!(read.as_ref(), Ok(&expected), "{}", file);
                }
                Err(problem) => prop_assert!(!must_carry && problem.contains("cannot represent"), "{file}: {problem}"),
            }
        }
    }
}
