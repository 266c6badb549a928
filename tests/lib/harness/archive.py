"""An archive in a directory."""

import secrets
from pathlib import Path


def new_archive(folder: Path) -> dict[str, object]:
    """Creates the folder with a key in it. Returns the settings of nodes that archive to it."""
    folder.mkdir()
    key = folder / "key"
    key.touch(0o600)
    key.write_text(secrets.token_hex(32))
    return {"archive": f"file://{folder.absolute()}", "archive_key_file": key}
