"""The folders that `run` has chosen."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = Path(os.environ["PROGRAMS"])
TOOLS = Path(os.environ["TOOLS"])
DEPLOY = Path(os.environ["DEPLOY"])
CHART = DEPLOY / "helm/vaylix"


def on_node(path: str) -> Path:
    return Path(os.environ["NODE"], path)
