"""The disk of one node: ext4 on a loop device. It can be full or slow, hang, and lose power."""

import contextlib
import errno
import fcntl
import os
import signal
import struct
from collections.abc import Iterator
from pathlib import Path

from harness.processes import HarnessError, end, run, running, wait_for

# etcd allocates two log files of 64 MB ahead.
SIZE_BYTES = 384 << 20
BLOCK_BYTES = 4096
# Longer than any test.
HANG_MS = 3_600_000
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class Disk:
    def __init__(self, folder: Path) -> None:
        self.folder, self._image = folder, folder.with_suffix(".image")
        folder.mkdir()
        self._image.touch()
        os.truncate(self._image, SIZE_BYTES)
        run(["mkfs.ext4", "-q", "-m0", f"-b{BLOCK_BYTES}", "-Elazy_journal_init", str(self._image)])
        self._mount()

    def _mount(self) -> None:
        # The journal is not committed by a timer, so a missing sync of a directory shows too.
        run(["mount", "-o", "loop,noinit_itable,commit=600", str(self._image), str(self.folder)])

    def unmount(self) -> None:
        run(["umount", str(self.folder)])

    def lose_power(self) -> None:
        """Drops all that was not synced. No process may use the disk."""
        if not self.folder.is_mount():
            raise HarnessError(f"{self.folder} is not mounted: another file system would be shut down")
        unsynced = self.folder / "unsynced"
        with unsynced.open("wb", buffering=0) as file:
            file.write(b"lost")
            fcntl.ioctl(file, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        self.unmount()
        self._mount()
        if unsynced.exists() and unsynced.read_bytes() == b"lost":
            raise HarnessError("a write without a sync has survived the loss of power")

    def fill(self) -> None:
        """Takes all free space. A further call takes what the node has freed since."""
        with (self.folder / "ballast").open("ab") as file:
            piece = SIZE_BYTES
            while piece >= BLOCK_BYTES:
                try:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, piece)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    piece //= 2

    def free(self) -> None:
        (self.folder / "ballast").unlink()

    def slow(self, pid: int, delay_ms: int) -> contextlib.AbstractContextManager[None]:
        """Delays each sync of a process. The block begins when one sync has been delayed."""
        return self._delay_syncs(pid, delay_ms, evidence="DELAYED")

    def hanging(self, pid: int) -> contextlib.AbstractContextManager[None]:
        """No sync of a process returns. The block begins when one sync has started."""
        return self._delay_syncs(pid, HANG_MS, evidence="sync(")

    @contextlib.contextmanager
    def _delay_syncs(self, pid: int, delay_ms: int, evidence: str) -> Iterator[None]:
        trace = self.folder.with_suffix(".syncs")
        inject = f"inject=fsync,fdatasync:delay_enter={delay_ms}ms"
        strace = ["strace", "-fqq", "-e", "trace=fsync,fdatasync", "-e", inject, f"-p{pid}"]
        with trace.open("w") as output, running(strace, stderr=output) as tracer:
            wait_for("a sync is delayed", lambda: evidence in trace.read_text() or tracer.poll() is not None)
            if tracer.poll() is not None:
                raise HarnessError(f"strace has ended: {trace.read_text()[-500:]}")
            yield
            end(tracer, signal.SIGINT)
