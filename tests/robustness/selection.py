"""The options that select the servers under test."""

import argparse
import os
import shlex
import sys
from pathlib import Path

from clusters import Cluster, EtcdCluster, VaylixCluster

TARGET = Path(os.environ["ROBUSTNESS_TARGET"])


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    programs = os.environ.get("VAYLIX_TEST_PROGRAMS", TARGET / "release")
    add("--programs", type=Path, default=programs, metavar="FOLDER", help="default: %(default)s")
    add("--server", choices=("vaylix", "etcd"), default="vaylix", help="default: %(default)s")
    add("--server-options", type=shlex.split, default=[], metavar="TEXT", help="more options for the nodes")


def find_program(options: argparse.Namespace) -> Path:
    """Exits if the server is not built."""
    is_etcd = options.server == "etcd"
    program: Path = TARGET / "etcd/bin/etcd-3.7" if is_etcd else options.programs.resolve() / "vaylix"
    if not program.exists():
        remedy = "tests/etcd/setup etcd-3.7" if is_etcd else "cargo build --release"
        print(f"SKIPPED: the robustness suite, because {program} is missing ({remedy})")
        sys.exit(0)
    return program


def new_cluster(options: argparse.Namespace, size: int, logs: Path) -> Cluster:
    """Creates the folder `logs`, and a cluster that has not started yet."""
    program = find_program(options)
    logs.mkdir()
    kind = EtcdCluster if options.server == "etcd" else VaylixCluster
    cluster = kind(program, size, logs)
    for node in cluster.nodes:
        node.command += options.server_options
    return cluster
