"""The charts and images of earlier releases."""

import os
import sys
from pathlib import Path

from commands import shell, try_shell
from node import images
from places import ROOT

COMMITS = {
    "0.13": "521b7e6d",
    "0.14": "5b9d2c2e",
    "0.15": "d68d1313",
    "0.16": "10a9bd93",
    "0.17": "1590cb29",
    "0.18": "a0b665a4",
}
# The images of these releases have the oldest programs that are kept. Their tags still decide whether
# the chart runs its setup Job.
SUBSTITUTES = {"0.13": "0.15", "0.14": "0.15"}


def chart(version: str) -> str:
    """Extracts the chart, and returns its folder. Skips the scenario if the checkout lacks that release."""
    commit = COMMITS[version]
    if try_shell(f"git -C '{ROOT}' cat-file -e {commit}").status:
        print(f"SKIPPED: the chart of {version}, because this checkout lacks the commit {commit}")
        sys.exit()
    shell(f"git -C '{ROOT}' archive --prefix={version}/ {commit}:deploy/helm/vaylix | tar --extract")
    return f"./{version}"


def image(version: str) -> str:
    """Loads the image, and returns its name. Skips the scenario without the programs of that release."""
    if not (folder := os.environ["RELEASED_PROGRAMS"]):
        print(f"SKIPPED: the image of {version}, because VAYLIX_RELEASED_PROGRAMS is missing")
        sys.exit()
    name = f"localhost/{os.environ['NAMESPACE']}:{version}.0"
    addresses = ["VAYLIX_BIND=0.0.0.0", "VAYLIX_ADMIN_BIND=0.0.0.0"]
    settings = images.product_settings()
    settings["Env"] = [one for one in settings["Env"] if "_BIND=" not in one] + addresses
    programs = Path(folder, SUBSTITUTES.get(version, version))
    images.load(name, images.product_files(programs), settings)
    return name
