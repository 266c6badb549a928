"""The file whose first line is a client's password or API token."""

from __future__ import annotations

import codecs
import logging
from pathlib import Path

from vaylix._url import refused

log = logging.getLogger("vaylix")

READ_INTERVAL_SECONDS = 30.0
"""How often the file is read without a refused login."""


class PasswordFile:
    """See the module's documentation."""

    def __init__(self, path: str) -> None:
        # The program may change its working directory.
        self._path = Path(path).absolute()
        # The messages leave out the path, because a password may have been given in its place.
        try:
            #: The last password that the client has taken from the file.
            self.taken = self._read()
        except OSError as error:
            raise refused(f"cannot read the password file: {error.strerror}") from None
        except UnicodeError:
            raise refused("the password file is not UTF-8") from None
        if not self.taken:
            raise refused("the first line of the password file is empty")

    def replacement(self) -> str | None:
        """The password in the file, unless the client has taken it already. A failed read finds none."""
        try:
            # A pipe can be read only once.
            password = self._read() if self._path.is_file() else ""
        except (OSError, UnicodeError) as error:
            log.warning("cannot read %s, so the client keeps its password: %s", self._path, type(error).__name__)
            return None
        return password if password not in {"", self.taken} else None

    def _read(self) -> str:
        content = self._path.read_bytes()
        is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        return content.decode("utf-16" if is_utf16 else "utf-8-sig").partition("\n")[0].removesuffix("\r")
