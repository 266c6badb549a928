"""prune.py OUTPUT: compiles the tests of the Go package in this folder, without those that do not compile.

Those reach into etcd's server, which is not here. Their names go to OUTPUT.left-out.
"""

import re
import subprocess
import sys
from pathlib import Path

SERVER_IMPORT = re.compile(
    r'^\t.*"go\.etcd\.io/(gofail|etcd/pkg/v3/grpc_testing|etcd/server/(?!.*(lockpb|electionpb|embed))).*"$',
    re.MULTILINE,
)
COMPILER_ERROR = re.compile(r"^\./(\w+_test\.go):(\d+):", re.MULTILINE)


def blank_declaration(file: Path, number: int) -> str:
    """Blanks the declaration or the import at a line, and returns its first line. No line moves."""
    lines = file.read_text().split("\n")
    at = number - 1
    if not lines[at]:
        return ""
    first = next(i for i in range(at, -1, -1) if re.match(r"(func|type|var|import)\b", lines[i]))
    last = at
    if lines[first].startswith("import"):
        first = at
    elif lines[first].endswith(("{", "(")):
        last = next(i for i in range(first, len(lines)) if lines[i] in ("}", ")"))
    head = lines[first]
    lines[first : last + 1] = [""] * (last + 1 - first)
    file.write_text("\n".join(lines))
    return head


def main(output: str) -> None:
    for file in Path().glob("*_test.go"):
        file.write_text(SERVER_IMPORT.sub("", file.read_text()))
    command = ["go", "test", "-c", "-vet=off", "-gcflags=-e -dwarf=false", "-ldflags=-s -w", "-o", output]
    removed: list[str] = []
    while (done := subprocess.run(command, capture_output=True, text=True, check=False)).returncode:
        errors = COMPILER_ERROR.findall(done.stderr)
        heads = [blank_declaration(Path(name), int(number)) for name, number in errors]
        if not any(heads):
            sys.exit(done.stderr)
        removed += heads
    tests = re.findall(r"^func (Test\w+)", "\n".join(removed), re.MULTILINE)
    Path(f"{output}.left-out").write_text("".join(f"{name}\n" for name in sorted(tests)))


main(sys.argv[1])
