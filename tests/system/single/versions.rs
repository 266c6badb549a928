//! Files that Cargo does not read name the same versions of Vaylix and of Rust as the workspace.

use std::fs;
use std::path::Path;

use vaylix_testkit::workspace::ROOT;

/// The text after each `marker` in a file, up to the next quote or blank.
fn values(file: &str, marker: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
    let value = |rest: &str| rest.split(['"', ' ', '\n']).next().unwrap().to_owned();
    let values: Vec<_> = text.split(marker).skip(1).map(value).collect();
    assert!(!values.is_empty(), "{file} lacks {marker:?}");
    values
}

#[test]
fn all_that_is_shipped_has_the_version_of_the_workspace() {
    for (file, marker) in [
        ("Dockerfile", "ARG VERSION="),
        ("clients/python/src/vaylix/_version.py", "__version__ = \""),
        ("deploy/helm/vaylix/Chart.yaml", "\nversion: "),
        ("deploy/helm/vaylix/Chart.yaml", "\nappVersion: "),
        ("deploy/kubernetes/base/kustomization.yaml", "newTag: "),
        ("deploy/kubernetes/cluster/kustomization.yaml", "newTag: "),
    ] {
        assert_eq!(values(file, marker), [env!("CARGO_PKG_VERSION")], "{file}");
    }
}

#[test]
fn ci_and_the_images_use_the_oldest_supported_rust() {
    let pinned = values(".ci/rust-toolchain.toml", "channel = \"").remove(0);
    assert!(pinned.starts_with(concat!(env!("CARGO_PKG_RUST_VERSION"), ".")), "{pinned}");
    for (file, marker) in [("Dockerfile", "/rust:"), (".github/workflows/release.yml", "image: rust:")] {
        for tag in values(file, marker) {
            assert!(tag.starts_with(&format!("{pinned}-")), "{file} has rust:{tag}");
        }
    }
}
