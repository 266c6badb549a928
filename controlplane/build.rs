//! Embeds the files of `web/` in the program, without their indentation, both plain and compressed with gzip.
//!
//! Lines keep their numbers. No text in these files may rely on the spaces at the beginning of a line.

use std::error::Error;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;

const FOLDER: &str = "../web";

const MEDIA_TYPES: [(&str, &str); 4] = [
    (".css", "text/css; charset=utf-8"),
    (".html", "text/html; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={FOLDER}");
    let mut names = names_below("")?;
    names.sort();
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    let mut table = String::from("static FILES: &[(&str, &str, &[u8], &[u8])] = &[\n");
    for name in names {
        let Some((_, media_type)) = MEDIA_TYPES.iter().find(|(ending, _)| name.ends_with(ending)) else {
            println!("cargo::warning=web/{name} is not served: add its ending to MEDIA_TYPES in build.rs");
            continue;
        };
        println!("cargo::rerun-if-changed={FOLDER}/{name}");
        let source = std::fs::read_to_string(format!("{FOLDER}/{name}"))?;
        let content: String = source.split_inclusive('\n').map(|line| line.trim_start_matches(' ')).collect();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(content.as_bytes())?;
        let compressed = format!("{}.gz", name.replace('/', "+"));
        std::fs::write(out.join(&compressed), encoder.finish()?)?;
        writeln!(
            table,
            "    ({name:?}, {media_type:?}, {content:?}.as_bytes(), include_bytes!({compressed:?})),"
        )?;
    }
    table.push_str("];\n");
    std::fs::write(out.join("console.rs"), table)?;
    Ok(())
}

/// The paths of the files below `web/{prefix}`, relative to `web/`. Hidden files are left out.
fn names_below(prefix: &str) -> std::io::Result<Vec<String>> {
    let mut names = Vec::new();
    for item in std::fs::read_dir(format!("{FOLDER}/{prefix}"))? {
        let item = item?;
        match item.file_name().to_string_lossy() {
            name if name.starts_with('.') => {}
            name if item.path().is_dir() => names.extend(names_below(&format!("{prefix}{name}/"))?),
            name => names.push(format!("{prefix}{name}")),
        }
    }
    Ok(names)
}
