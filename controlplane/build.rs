//! Embeds the files of `web/` in the program, without their indentation, both plain and compressed with gzip.
//!
//! Lines keep their numbers. No text in these files may rely on the spaces at the beginning of a line.

use std::error::Error;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

const FOLDER: &str = "../web";

/// The media types of the files. Files with other extensions are left out, and so are tests.
const MEDIA_TYPES: [(&str, &str); 4] = [
    ("css", "text/css; charset=utf-8"),
    ("html", "text/html; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("svg", "image/svg+xml"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={FOLDER}");
    let folder = Path::new(FOLDER).canonicalize()?;
    let mut files = Vec::new();
    for item in std::fs::read_dir(&folder)? {
        let path = item?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()).map(str::to_owned) else { continue };
        let kind = path.extension().and_then(|kind| kind.to_str()).unwrap_or_default();
        let known = MEDIA_TYPES.iter().find(|(extension, _)| *extension == kind);
        if let Some((_, media_type)) = known.filter(|_| path.is_file() && !name.contains(".test.")) {
            println!("cargo::rerun-if-changed={FOLDER}/{name}");
            files.push((name, *media_type, path));
        }
    }
    files.sort();
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    let mut table = String::from("static FILES: &[(&str, &str, &[u8], &[u8])] = &[\n");
    for (name, media_type, path) in files {
        let source = std::fs::read_to_string(path)?;
        let content: String = source.split_inclusive('\n').map(|line| line.trim_start_matches(' ')).collect();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(content.as_bytes())?;
        let compressed = format!("{name}.gz");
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
