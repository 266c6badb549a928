"""Looks into the packages, and at what else makes a release: every program has what it needs, and the workflow runs what is in the repository.

usage: contents.py DIRECTORY
"""

import json
import os
import pathlib
import re
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from typing import Any

import yaml
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

ROOT = pathlib.Path(__file__).resolve().parents[2]
PROGRAMS = ("vaylix", "vaylix-client", "vaylixctl", "vaylix-bench")
# The oldest system that the packages are for is Debian 12.
GLIBC_MAX = (2, 36)


def require(condition: object, what: str) -> None:
    if not condition:
        raise SystemExit(what)


def output(*command: str | pathlib.Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True, stdin=subprocess.DEVNULL).stdout


def every_program_has_its_pages_and_completions(names: set[str]) -> None:
    for program in PROGRAMS:
        for wanted in (f"bin/{program}", f"share/man/man1/{program}.1", f"share/bash-completion/completions/{program}"):
            require({wanted, f"{wanted}.gz"} & names, f"{wanted} is missing in {sorted(names)}")


def the_programs_are_stripped_and_run_on_debian_12(folder: pathlib.Path) -> None:
    for program in PROGRAMS:
        file = folder / "bin" / program
        require(".symtab" not in output("readelf", "--section-headers", "--wide", file), f"{program} has symbols")
        needed = {tuple(map(int, found.split("."))) for found in re.findall(r"GLIBC_([\d.]+)", output("readelf", "--version-info", file))}
        require(needed and max(needed) <= GLIBC_MAX, f"{program} needs glibc {max(needed)}")


def bash_completes(folder: pathlib.Path) -> None:
    """As the shell calls the function: the word before the cursor, and what was typed before."""
    for line, expected in (("vaylix pi", {"pitr"}), ("vaylix pitr re", {"restore"}), ("vaylix --data-dir x storage verify --kek", {"--kek-file"}),
                           ("vaylix-client --ask", {"--ask-password"}), ("vaylix-bench --por", {"--port"})):
        words = line.split()
        script = f'. "$1"; COMP_WORDS=({line}) COMP_CWORD={len(words) - 1}; _vaylix {words[0]} "{words[-1]}" x; echo "${{COMPREPLY[@]}}"'
        completions = folder / "share/bash-completion/completions" / words[0]
        done = subprocess.run(["bash", "-c", script, "bash", completions], capture_output=True, text=True, check=True,
                              env={"PATH": f"{folder / 'bin'}:/usr/bin:/bin"}, stdin=subprocess.DEVNULL)
        require(set(done.stdout.split()) == expected, f"{line}: {done.stdout}{done.stderr}")


def the_list_of_dependencies_is_valid_and_complete(text: str) -> None:
    problem = JsonStrictValidator(SchemaVersion.V1_5).validate_str(text)
    require(problem is None, f"the list of dependencies: {problem}")
    listed: dict[str, Any] = json.loads(text)
    require("serialNumber" in listed, "actions/attest-sbom rejects a list without a serial number")
    names = {one["name"] for one in listed["components"]}
    missing = {"vaylix", "vaylix-cli", "vaylix-ctl", "vaylix-bench", "openraft", "rustls", "rustyline", "hdrhistogram"} - names
    require(not missing, f"the list of dependencies does not have {missing}")
    require(str(ROOT) not in text, "the list of dependencies names folders of this machine")
    require(not names & {"proptest", "fantoccini", "vaylix-testkit"}, "the list has dependencies of the tests")
    known = {one["bom-ref"] for one in [listed["metadata"]["component"], *listed["components"]]}
    used = {ref for one in listed["dependencies"] for ref in [one["ref"], *one["dependsOn"]]}
    require(used == known, f"the components and their graph differ in {used ^ known}")


def every_contained_crate_has_its_licence(documents: pathlib.Path) -> None:
    texts = (documents / "THIRD-PARTY-LICENSES").read_text(encoding="utf-8")
    for crate in json.loads((documents / "vaylix.cdx.json").read_text(encoding="utf-8"))["components"]:
        is_named = f"\n{crate['name']} {crate['version']} (" in texts
        require(is_named or crate["name"].startswith("vaylix"), f"{documents} has no licence of {crate['name']}")
    # Those of imbl, and of the C code in zstd-sys.
    for words in ("Mozilla Public License", "For Zstandard software"):
        require(words in texts, f"{documents} has no licence with the words {words}")


def the_crates_and_the_wheel_have_the_licence() -> None:
    wanted = (ROOT / "LICENSE").read_bytes()
    for crate in ("lib/settings", "proto", "clients/rust"):
        files = output("cargo", "package", "--list", "--allow-dirty", "--manifest-path", ROOT / crate / "Cargo.toml")
        require("LICENSE" in files.split() and (ROOT / crate / "LICENSE").read_bytes() == wanted, f"{crate} has no licence")
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([sys.executable, "-m", "hatchling", "build", "--directory", folder], cwd=ROOT / "clients/python", check=True)
        with zipfile.ZipFile(next(pathlib.Path(folder).glob("*.whl"))) as wheel:
            found = [wheel.read(name) for name in wheel.namelist() if name.endswith("/LICENSE")]
        require(found == [wanted], "the wheel has no licence")
        with tarfile.open(next(pathlib.Path(folder).glob("*.tar.gz"))) as source:
            sizes = [member.size for member in source if member.name.endswith("/LICENSE")]
        require(sizes == [len(wanted)], "the source distribution has no licence")


def release_jobs() -> dict[str, list[dict[str, Any]]]:
    """The steps of each job."""
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text(encoding="utf-8"))
    return {name: job["steps"] for name, job in workflow["jobs"].items()}


def release_steps() -> list[dict[str, Any]]:
    return [step for steps in release_jobs().values() for step in steps]


def the_release_runs_what_is_here() -> None:
    scripts = {word for step in release_steps() for word in re.findall(r"(?m)^(?:deploy|tests|\.ci)/\S+", step.get("run", ""))}
    require({".ci/run", "deploy/package", "tests/packages/run"} <= scripts, f"the release runs {scripts} only")
    for script in scripts:
        require((ROOT / script).stat().st_mode & 0o111, f"{script} cannot be run")


def a_manual_run_publishes_nothing() -> None:
    publishes = re.compile(r"docker (login|push)|imagetools create|gh release create|actions/attest")
    steps = [step for step in release_steps() if publishes.search(step.get("run", "") + step.get("uses", ""))]
    require(steps, "no step of the release publishes anything")
    for step in steps:
        conditions = step.get("if", "").split(" && ")
        require("github.event_name == 'push'" in conditions, f"a manual run would publish: {step}")


def the_release_notes_list_the_skips_of_all_jobs() -> None:
    for name, steps in release_jobs().items():
        has_checks = any(re.search(r"(?m)^(tests/\w+|\.ci)/run ", step.get("run", "")) for step in steps)
        has_upload = any(step.get("with", {}).get("name", "").startswith("skipped-") for step in steps)
        require(has_upload or not has_checks, f"the job {name} does not report its skipped checks")

    script, = (step["run"] for step in release_steps() if step.get("id") == "notes")
    variables = {"GITHUB_REF_NAME": "v0.12.0", "GITHUB_REPOSITORY": "owner/name", "ATTEST": "true"}
    with tempfile.TemporaryDirectory() as folder:
        for job, skipped in (("crates", ""), ("image-arm64", "b\na\nb\n"), ("packages-amd64", "a\n")):
            artifact = pathlib.Path(folder, f"downloaded/skipped-{job}")
            artifact.mkdir(parents=True)
            (artifact / "skipped").write_text(skipped)
        subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=folder, env=os.environ | variables, check=True)
        notes = pathlib.Path(folder, "notes.md").read_text()
    require(notes.endswith(":\n\n- image-arm64: a\n- image-arm64: b\n- packages-amd64: a\n"), f"the release notes are:\n{notes}")


def only_the_highest_final_version_is_the_latest() -> None:
    """Runs the step of the workflow with a `gh` that lists the earlier releases."""
    script, = (step["run"] for step in release_steps() if step.get("id") == "kind")
    for earlier, tag, prerelease, latest in (("", "v0.12.0", "false", "true"), ("v0.9.1 v0.11.0", "v0.12.0", "false", "true"),
                                             ("v0.11.0", "v0.12.0-rc1", "true", "false"), ("v0.12.0 v0.9.0", "v0.9.1", "false", "false")):
        with tempfile.NamedTemporaryFile("r") as result:
            variables = {"GITHUB_REF_NAME": tag, "GITHUB_REPOSITORY": "owner/name", "GITHUB_OUTPUT": result.name}
            gh = f"gh() {{ printf '%s\\n' {earlier}; }}"
            subprocess.run(["bash", "-euo", "pipefail", "-c", f"{gh}\n{script}"], env=os.environ | variables, check=True)
            found = result.read().split()
        require(found == [f"prerelease={prerelease}", f"latest={latest}"], f"{tag} after {earlier}: {found}")


def no_file_names_an_address_of_the_other_project() -> None:
    """The public 0.9 release is another party's, and so is what its addresses serve."""
    found = subprocess.run(["git", "grep", "-nIiE", r"(github\.com|ghcr\.io)[/:]vaylix|--repo vaylix[/]"], cwd=ROOT,
                           capture_output=True, text=True, check=False)
    require(found.returncode == 1, found.stdout + found.stderr)


def main() -> None:
    packages = pathlib.Path(sys.argv[1])
    package, = packages.glob("vaylix_*.deb")
    archive, = packages.glob("vaylix-linux-*.tar.gz")
    folder = packages.parent / "archive"
    folder.mkdir()
    output("tar", "--directory", folder, "-xzf", archive)
    unpacked, = folder.iterdir()
    output("dpkg-deb", "--extract", package, packages.parent / "package")
    # The copyright file of the package refers to the text that every Debian system has.
    for prefix, licence in ((unpacked, "LICENSE"), (packages.parent / "package/usr", "copyright")):
        every_program_has_its_pages_and_completions({str(file.relative_to(prefix)) for file in prefix.rglob("*")})
        require("Apache License" in (prefix / "share/doc/vaylix" / licence).read_text(encoding="utf-8"), f"{prefix} has no licence")
        every_contained_crate_has_its_licence(prefix / "share/doc/vaylix")
    the_crates_and_the_wheel_have_the_licence()
    the_programs_are_stripped_and_run_on_debian_12(unpacked)
    bash_completes(unpacked)
    dependencies, = packages.glob("*.cdx.json")
    the_list_of_dependencies_is_valid_and_complete(dependencies.read_text(encoding="utf-8"))
    the_release_runs_what_is_here()
    a_manual_run_publishes_nothing()
    the_release_notes_list_the_skips_of_all_jobs()
    only_the_highest_final_version_is_the_latest()
    no_file_names_an_address_of_the_other_project()
    print(output("dpkg-deb", "--info", package))


if __name__ == "__main__":
    main()
