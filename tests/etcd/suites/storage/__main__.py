"""Runs the storage tests of Kubernetes and the client tests of etcd, as their authors wrote them.

Each test has a process and nodes of its own. With `--nodes 3`, the tests of Kubernetes ask a follower.
A test that fails runs once more, alone. The file `known` has the expected failures, with their reasons.
"""

import contextlib
import os
import queue
import re
import shutil
import signal
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from harness.scenario import MissingError, Options, check, expect, main, output
from options import ETCD_3_5, parser

TESTS = Path(os.environ["VAYLIX_TEST_OUTSIDE"], "storage")
# A running test has this many ports for itself.
PORTS = 3000
first_ports: queue.Queue[int] = queue.Queue()


def run_test(options: Options, program: Path, test: str) -> str:
    """Returns `passed`, `failed` or `skipped`. A test that fails leaves a log."""
    port = first_ports.get()
    folder = Path(f"data/{port}").absolute()
    folder.mkdir()
    variables = os.environ | {
        "STORE_SERVER": options.server,
        "STORE_NODES": str(options.nodes),
        "STORE_OPTIONS": options.server_options,
        "STORE_PORT": str(port),
        "TMPDIR": str(folder),
    }
    command = [program, "-test.v", f"-test.run=^{test}$", "-test.timeout=400s"]
    with subprocess.Popen(
        command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True
    ) as process:
        said = process.communicate()[0].decode(errors="replace")
    # A test that has panicked leaves its nodes running.
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    shutil.rmtree(folder, ignore_errors=True)
    first_ports.put(port)
    if process.returncode:
        Path(f"{program.name}-{test}.log").write_text(said)
        return "failed"
    return "skipped" if f"--- SKIP: {test} " in said else "passed"


def known_failures(server: str) -> dict[tuple[str, str], str]:
    """The reasons, by program and test."""
    lines = Path(__file__).with_name("known").read_text().splitlines()
    rows = (line.split(maxsplit=3) for line in lines if line and not line.startswith("#"))
    return {(program, test): reason for servers, program, test, reason in rows if servers in ("both", server)}


def run_program(options: Options, program: Path) -> Counter[str]:
    """Counts the results. An expected failure is `known`."""
    listed = output(str(program), "-test.list=^(Test|Example)").split()
    tests = [test for test in listed if test.startswith(("Test", "Example")) and re.search(options.run, test)]
    run = partial(run_test, options, program)
    with ThreadPoolExecutor(options.jobs) as pool:
        results = dict(zip(tests, pool.map(run, tests), strict=True))
    known = known_failures(options.server)
    for test in [test for test in tests if results[test] == "failed"]:
        reason = known.get((program.name, test))
        results[test] = "known" if reason else run(test)
        print(f"  {results[test]}: {test}: {reason or 'at the second attempt'}")
    return Counter(results.values())


def scenario(options: Options) -> None:
    if not (TESTS / "versions").exists():
        raise MissingError("the tests are not compiled (tests/etcd/setup storage)")
    print("The tests of", *(TESTS / "versions").read_text().split())
    Path("data").mkdir()
    output("mount", "-t", "tmpfs", "data", "data")
    for job in range(options.jobs):
        first_ports.put(PORTS * (job + 1))
    total: Counter[str] = Counter()
    for program in sorted(TESTS.glob("*-*")):
        if os.access(program, os.X_OK) and re.search(options.only, program.name):
            counts = run_program(options, program)
            print(f"{program.name}: {dict(counts)}")
            total += counts
    expect(total, "a test has such a name")
    check(not total["failed"], f"each test passes, or fails for a known reason: {dict(total)}")


options = parser(__doc__, releases=[ETCD_3_5])
options.add_argument(
    "--only", default="", metavar="REGEX", help="these programs, such as kubernetes or etcd-lease"
)
options.add_argument("--run", default="", metavar="REGEX", help="these tests")
options.add_argument("--jobs", type=int, default=3, help="tests at a time; default: 3")
main(scenario, options)
