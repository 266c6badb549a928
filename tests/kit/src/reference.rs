//! The pages of docs/reference that tests make from the programs.

use std::path::Path;

/// With this variable, a test writes its page.
const WRITE: &str = "VAYLIX_WRITE_DOCS";

/// Checks that a page has this text, or writes it.
///
/// # Panics
/// When the page is out of date.
#[track_caller]
pub fn check(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&path, text).expect("the page can be written");
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let difference = found.lines().zip(text.lines()).find(|(found, wanted)| found != wanted);
    assert!(
        found == text,
        "docs/reference/{name} is out of date at {difference:?}: run this test with {WRITE}=1"
    );
}
