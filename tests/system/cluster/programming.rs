//! A newcomer follows docs/programming.md from an empty folder, with this repository as the source of the client. The programs of the page run
//! against three nodes whose leader is killed meanwhile.

use std::fs;
use std::path::Path;
use std::process::Command;

use vaylix_testkit::Cluster;
use vaylix_testkit::process::{Process, isolated};

use crate::support::FAST_ELECTIONS;

const PAGE: &str = include_str!("../../../docs/programming.md");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// The URL in the page that stands for the repository.
const URL: &str = "file:///path/to/vaylix";
/// The URL in the first program of the page, in whose place the test has its own.
const SERVER: &str = r#""vaylix://vaylix:vaylix@127.0.0.1""#;

/// What the program of this test does with each recipe, found by its function. `db` is the client; all of it runs while the leader is
/// killed.
const EXERCISES: [(&str, &str); 8] = [
    (
        "count_visit",
        r#"for visit in 1..=3000 {
            assert_eq!(count_visit(db).await?, visit);
            println!("visit {visit}");
        }"#,
    ),
    (
        "add_region",
        r#"let add = |region: usize| {
            let db = db.clone();
            tokio::spawn(async move { add_region(&db, &region.to_string()).await })
        };
        for task in (0..20).map(add).collect::<Vec<_>>() {
            task.await.unwrap()?;
        }
        let mut regions: Vec<String> = db.get_json("app/regions").await?.unwrap();
        regions.sort_by_key(|region| region.parse::<usize>().unwrap());
        assert_eq!(regions, (0..20).map(|region: usize| region.to_string()).collect::<Vec<_>>());"#,
    ),
    (
        "read_config",
        r#"assert_eq!(read_config(db).await?.workers, 0);
        db.set("app/config", "{\"greeting\":\"hi\"}").await?;
        assert_eq!(read_config(db).await?.greeting, "hi");"#,
    ),
    (
        "close",
        r#"db.set("open/17", "").await?;
        assert!(close(db, "17").await? && !close(db, "17").await?);
        assert_eq!(db.get("closed").await?.unwrap(), "1");"#,
    ),
    (
        "print_changes",
        r#"let watching = db.clone();
        let task = tokio::spawn(async move { print_changes(&watching).await });
        db.set("app/city", "Oslo").await?;
        task.abort();"#,
    ),
    (
        "follow_workers",
        r#"let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
        let changing = async {
            assert_eq!(seen.recv().await, Some(4));
            db.set("config/workers", 8).await?;
            while seen.recv().await != Some(8) {}
            Ok(())
        };
        tokio::select! {
            end = follow_workers(db, |workers| sender.send(workers).unwrap()) => end?,
            changed = changing => changed?,
        }"#,
    ),
    (
        "write_report",
        r#"assert!(write_report(db, "done").await?);
        assert_eq!(db.get("report/latest").await?.unwrap(), "done");"#,
    ),
    (
        "lead",
        r#"let (sender, mut terms) = tokio::sync::mpsc::unbounded_channel();
        let work = || async {
            sender.send(()).unwrap();
            std::future::pending::<()>().await
        };
        let deposing = async {
            for _ in 0..2 {
                terms.recv().await.unwrap();
                assert_eq!(db.take("service/leader").await?.unwrap(), "10.0.0.7");
            }
            Ok(())
        };
        tokio::select! {
            () = lead(db, "10.0.0.7", work) => panic!("the recipe has returned"),
            deposed = deposing => deposed?,
        }"#,
    ),
];

/// The blocks of code in this language.
fn blocks(language: &str) -> Vec<&'static str> {
    let begin = format!("```{language}\n");
    PAGE.split(&*begin).skip(1).map(|rest| rest.split("\n```").next().unwrap()).collect()
}

/// A command of the newcomer, without the variables of this test.
fn shell(folder: &Path, line: &str) {
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(folder);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["VAYLIX", "RUSTC", "CLIPPY", "CARGO_PKG", "CARGO_MANIFEST"]
            .iter()
            .any(|own| text.starts_with(own))
        {
            command.env_remove(name);
        }
    }
    // What was built for the last newcomer need not be built again.
    command.env("CARGO_TARGET_DIR", env!("CARGO_TARGET_TMPDIR"));
    let status = command.status().unwrap();
    assert!(status.success(), "{line}: {status}");
}

/// Starts one of the programs that the newcomer has built.
fn start(name: &str, url: &str) -> Process {
    let mut program = isolated(Path::new(env!("CARGO_TARGET_TMPDIR")).join("debug").join(name));
    program.env("VAYLIX_URL", url);
    Process::spawn(program).unwrap()
}

/// A program that exercises all recipes.
fn recipes() -> String {
    let [first, recipes @ ..] = &blocks("rust,no_run")[..] else { panic!("the page has no code") };
    assert!(first.contains("fn main"));
    assert_eq!(recipes.len(), EXERCISES.len(), "each recipe has an exercise");
    let mut source = String::from(
        "#[tokio::main]\nasync fn main() -> Result<(), vaylix_client::Error> {\n\
         let db = &vaylix_client::connect(&std::env::var(\"VAYLIX_URL\").unwrap()).await?;\n",
    );
    for (name, _) in EXERCISES {
        source += &format!("{name}::exercise(db).await?;\n");
    }
    source += "println!(\"done\");\nOk(())\n}\n";
    for (name, exercise) in EXERCISES {
        let recipe = recipes.iter().find(|recipe| recipe.contains(&format!("fn {name}"))).unwrap();
        source += &format!(
            "mod {name} {{\n{recipe}\npub async fn exercise(db: &vaylix_client::Client) -> Result<(), vaylix_client::Error> {{\n{exercise}\n\
             Ok(())\n}}\n}}\n"
        );
    }
    source
}

#[test]
#[ignore = "builds the client anew: tests/slow runs it"]
fn a_newcomer_follows_the_page() {
    let folder = tempfile::tempdir().unwrap();
    let repository = format!("file://{}", Path::new(REPOSITORY).canonicalize().unwrap().display());
    let first_steps = blocks("console")[0];
    assert!(first_steps.contains(URL));
    for line in first_steps.lines() {
        shell(folder.path(), &line.strip_prefix("$ ").unwrap().replace(URL, &repository));
    }
    let program = blocks("rust,no_run")[0];
    assert!(program.contains(SERVER));
    let program = program.replace(SERVER, "&std::env::var(\"VAYLIX_URL\").unwrap()");
    fs::write(folder.path().join("src/main.rs"), program).unwrap();
    fs::create_dir(folder.path().join("src/bin")).unwrap();
    fs::write(folder.path().join("src/bin/recipes.rs"), recipes()).unwrap();
    shell(folder.path(), "cargo build");

    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    let addresses: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
    let url = format!("vaylix://vaylix:vaylix@{}", addresses.join(","));
    assert_eq!(start("hello", &url).next_line().unwrap().as_deref(), Some("Rome"));

    let mut program = start("recipes", &url);
    let mut is_done = false;
    while let Some(line) = program.next_line().unwrap() {
        match &*line {
            "visit 1000" => {
                let leader = cluster.find_leader().unwrap();
                cluster.kill(leader);
            }
            "done" => is_done = true,
            line => assert!(line.starts_with("visit ") || line.starts_with("app/"), "{line}"),
        }
    }
    assert!(is_done && program.wait().unwrap().success());
}
