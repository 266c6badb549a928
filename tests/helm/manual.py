"""The commands of docs/kubernetes.md, of its reference, and of the chart's section in the upgrade notes."""

import contextlib
import re
from collections.abc import Callable, Iterator

from node.images import IMAGE
from places import ROOT

# A line behind a prompt, a block of `sh`, or a command of three words or more within a sentence.
COMMAND = re.compile(
    r"^ *\$ ((?:.*\\\n)*.*)|^```sh\n([^`]*)|`(kubectl (?!set image)[^ `]+ [^`]+)`", re.MULTILINE
)


def commands_by_heading() -> dict[str, list[str]]:
    page = (ROOT / "docs/kubernetes.md").read_text().replace("REGISTRY/vaylix:TAG", IMAGE)
    page += (ROOT / "docs/reference/kubernetes.md").read_text()
    page += "".join((ROOT / "docs/reference/upgrading.md").read_text().partition("## Helm chart")[1:])
    parts = (part.partition("\n") for part in re.split(r"^#+ ", page, flags=re.MULTILINE))
    return {heading: ["".join(groups) for groups in COMMAND.findall(text)] for heading, _, text in parts}


def command(heading: str, words: str) -> str:
    """The only command of a section that has these words."""
    found = [one for one in commands_by_heading()[heading] if words in one]
    assert len(found) == 1, f"the commands with {words!r} in {heading!r} are {found}"
    return found[0]


@contextlib.contextmanager
def section(heading: str) -> Iterator[Callable[[str], str]]:
    """Gives a function that returns the next command, which must have these words. None may be left over."""
    left = commands_by_heading()[heading]

    def take(words: str) -> str:
        assert left and words in left[0], f"{heading!r} does not go on with {words!r}, but with {left}"
        return left.pop(0)

    yield take
    assert not left, f"these commands of {heading!r} did not run: {left}"
