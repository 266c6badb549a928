"""An archive in a directory."""

import secrets
import shutil
from pathlib import Path

from .servers import Group


def new_archive(folder: Path) -> dict[str, object]:
    """Creates the folder with a key in it. Returns the settings of nodes that archive to it."""
    folder.mkdir()
    key = folder / "key"
    key.touch(0o600)
    key.write_text(secrets.token_hex(32))
    return {"archive": f"file://{folder.absolute()}", "archive_key_file": key}


def lose_all_nodes(cluster: Group, archive: Path) -> None:
    """Kills the nodes at once and deletes their data. Their next start rebuilds them from the archive."""
    for node in cluster.nodes:
        node.process.kill()
    for node in cluster.nodes:
        node.end()
        shutil.rmtree(node.data_dir)
        node.options["restore_from"] = f"file://{archive.absolute()}"
