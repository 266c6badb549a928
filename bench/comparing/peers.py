"""Finds or installs the releases of etcd and Redis that the published figures use, and names the setup."""

import functools
import os
import platform
import re
import sys
from pathlib import Path

from harness.processes import HarnessError, require, run

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
REDIS_VERSION = "8.8.0"


def installed_etcd() -> str:
    program = TARGET / "etcd/bin/etcd-3.7"
    # It is the last of the three programs to be compiled.
    if not program.with_name("etcdutl-3.7").exists():
        _install(str(ROOT / "tests/etcd/setup"), "etcd-3.7")
    return str(program)


def installed_redis() -> str:
    folder = TARGET / f"redis-{REDIS_VERSION}"
    program = folder / "bin/redis-server"
    if not program.exists():
        flags = ["--quiet", "--yes", "--prefix", str(folder), "--override-channels", "--channel=conda-forge"]
        _install("micromamba", "create", *flags, f"redis-server={REDIS_VERSION}")
    return str(program)


@functools.cache
def built_go_load() -> str:
    """The generator with etcd's Go client. Go leaves it alone if it is up to date."""
    program = str(TARGET / "robustness/load")
    _install(
        "go", "-C", str(ROOT / "tests/robustness/checker/load"), "build", "-buildvcs=false", "-o", program
    )
    return program


def _install(*command: str) -> None:
    require(command[0])
    # A download needs the caller's proxy settings.
    run(command, stdout=sys.stderr, env=os.environ)


def version(program: str) -> str:
    """The product and its release, such as `etcd 3.7.4`. Vaylix also names its commit."""
    output = run([program, "--version"])
    found = re.match(r"(\w+)\D*(\d\S*(?: \(.*\))?)", output)
    if not found:
        raise HarnessError(f"{program} names no version: {output}")
    return f"{found[1]} {found[2]}"


def setup_line(*programs: str) -> str:
    """The versions of these servers, and the processor."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    processor = f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}"
    return "; ".join([*map(version, programs), processor])
