"""Holds a mutex so that an exception from a signal handler, such as ``KeyboardInterrupt``, cannot leave it locked.

``with mutex:`` does not guarantee that. Python 3.9 and 3.14 can run a handler between the acquisition and the start of the block. So can
every version if the context manager is written in Python. The main thread then keeps the mutex, and all other threads wait forever.
Use :func:`locked` in all code that the main thread may run.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Callable, TypeVar

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")


def locked(mutex: threading.RLock, work: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T:
    """Calls ``work`` while this thread holds the mutex.

    A nested call does not acquire the mutex again, so one release always frees it.
    """
    if is_held(mutex):
        return work(*arguments, **keywords)
    try:
        try:
            mutex.acquire()
            return work(*arguments, **keywords)
        finally:
            release(mutex)
    except BaseException:
        # The exception may have interrupted the first release.
        release(mutex)
        raise


def is_held(mutex: threading.RLock) -> bool:
    """Whether this thread holds the mutex. ``threading.Condition`` uses the same private method."""
    return bool(mutex._is_owned())  # type: ignore[attr-defined]


def release(mutex: threading.RLock) -> None:
    """Releases the mutex if this thread holds it."""
    if is_held(mutex):
        mutex.release()
