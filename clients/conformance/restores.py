"""Restores backups while jobs hold and wait for locks, and looks for a lock with two holders."""

from __future__ import annotations

import contextlib
import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from adapter import Adapter, Failure
from cluster import PASSWORD, USER, Cluster, metric, server_program
from harness.processes import environment, run, running, wait_for
from harness.servers import free_port

sys.path.insert(0, str(Path(__file__).parents[1] / "python" / "src"))

import vaylix

RENEWAL_SECONDS = 4
"""With the default TTL, each holder renews its lease and checks its key within this time."""

RESTORES = ("inline", "from a file", "with users")
BACKUP = "backup.json"

WORK = 'touch "$0.began"; until [ -e "$0.done" ]; do sleep 0.05; done'
"""The job of a command. Like most programs, it does not ask whether it still has the lock."""


class Job(Protocol):
    """Asks for a lock, and works from when it has the lock until it is told to finish."""

    def has_begun(self) -> bool: ...

    def has_lost(self) -> bool:
        """Whether the client has given the lock up."""

    def finish(self) -> None: ...


class LibraryJob:
    """A job that calls a client library through its adapter."""

    def __init__(self, adapter: Adapter, threads: ThreadPoolExecutor, key: str, name: str) -> None:
        self._adapter = adapter
        self._request = {"client": "db", "name": name}
        self._locked = threads.submit(adapter.result, {"do": "lock", "key": key, **self._request})

    def has_begun(self) -> bool:
        if not self._locked.done():
            return False
        self._locked.result()
        return True

    def has_lost(self) -> bool:
        if self._adapter.result({"do": "is_lost", **self._request})["is_lost"]:
            return True
        return not self._adapter.result({"do": "guarded", "key": "report", "value": "", **self._request})["written"]

    def finish(self) -> None:
        self._adapter.result({"do": "unlock", **self._request})


class CommandJob:
    """A job under ``vaylix-client lock`` or ``etcdctl lock``."""

    def __init__(self, program: Sequence[str], stack: contextlib.ExitStack, folder: Path, key: str, name: str) -> None:
        self._began = folder / f"{name}.began"
        self._done = folder / f"{name}.done"
        command = [*program, "lock", key, "--", "sh", "-c", WORK, str(folder / name)]
        self._process = stack.enter_context(running(command, env=environment(), stderr=subprocess.DEVNULL))
        # `vaylix-client` runs the work in a process group of its own.
        stack.callback(self._done.touch)

    def has_begun(self) -> bool:
        return self._began.exists()

    def has_lost(self) -> bool:
        return self._process.poll() is not None

    def finish(self) -> None:
        self._done.touch()
        wait_for("a job ends", self.has_lost)


class Client(NamedTuple):
    name: str
    #: Takes the key of the lock, and a name that no other job has.
    start_job: Callable[[str, str], Job]


class Contest:
    """One lock with a holder, a waiter from before the restore, and one from after it."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._holder = self._start("holder")
        wait_for(f"{name} is held", self._holder.has_begun)
        self._waiters = [self._start("early")]

    def _start(self, role: str) -> Job:
        return self._client.start_job(f"locks/{self._name}", f"{self._name}-{role}")

    def add_waiter(self) -> None:
        if self._client.name == "etcdctl":
            # A restore cancels all etcd watches, and `etcdctl lock` then stops waiting.
            early = self._waiters.pop()
            wait_for("etcdctl stops waiting", lambda: early.has_lost() or early.has_begun())
            if early.has_begun():
                self._waiters.append(early)
        self._waiters.append(self._start("late"))

    def waiting_count(self) -> int:
        """The jobs that should be in the queue."""
        return sum(not waiter.has_begun() for waiter in self._waiters)

    def problem(self) -> str:
        if any(waiter.has_begun() for waiter in self._waiters):
            return f"two holders with {self._client.name}"
        if self._holder.has_lost():
            return f"lost by {self._client.name}"
        return ""

    def pass_on(self) -> None:
        """Lets the holder finish, and the waiters follow in their order."""
        self._holder.finish()
        for waiter in self._waiters:
            wait_for(f"the next waiter gets {self._name}", waiter.has_begun)
            waiter.finish()


def beside_server(program: str) -> str:
    return str(Path(server_program()).with_name(program))


def vaylixctl(cluster: Cluster, line: str) -> None:
    leader = cluster.leader()
    endpoint = f"{leader.host}:{leader.options['admin_port']}"
    variables = environment(VAYLIX_USER=USER, VAYLIX_PASSWORD=PASSWORD)
    run([beside_server("vaylixctl"), "--endpoint", endpoint, *line.split()], env=variables)


def restore(cluster: Cluster, how: str) -> None:
    with vaylix.connect(cluster.url()) as db:
        document = db.call(vaylix.commands.backup())
        vaylixctl(cluster, f"backup create {BACKUP} --replace")
        db.set("mistake", "1")
        # A node that restarts then applies the restore to a snapshot with the locks.
        db.call(vaylix.commands.snapshot())
        if how == "inline":
            db.call(vaylix.commands.restore(document))
        elif how == "from a file":
            db.call(vaylix.commands.restore_from(BACKUP))
        else:
            vaylixctl(cluster, f"backup restore {BACKUP} --with-users --yes")
        if db.get("mistake") is not None:
            raise Failure(f"the restore {how} has not replaced the keys")


def start_clients(cluster: Cluster, adapters: list[str], stack: contextlib.ExitStack) -> list[Client]:
    etcd_urls = ",".join(f"http://{node.host}:{node.options['etcd_port']}" for node in cluster.nodes)
    programs = {
        "etcdctl": ["etcdctl", f"--endpoints={etcd_urls}", f"--user={USER}:{PASSWORD}", "--dial-timeout=60s"],
        "vaylix-client": [beside_server("vaylix-client"), "--url", cluster.url()],
    }
    clients = [Client(name, partial(CommandJob, line, stack, cluster.directory)) for name, line in programs.items()]

    # The threads end after the adapters, which answer what still waits then.
    threads = stack.enter_context(ThreadPoolExecutor(64))
    for command in adapters:
        adapter = stack.enter_context(Adapter(command))
        adapter.result({"do": "connect", "client": "db", "url": cluster.url()})
        clients.append(Client(Path(command.split()[-1]).name, partial(LibraryJob, adapter, threads)))
    return clients


def await_queues(cluster: Cluster, contests: list[Contest]) -> None:
    """Waits until every waiter is in a queue, or has its lock."""

    def are_complete() -> bool:
        expected = sum(contest.waiting_count() for contest in contests)
        return metric(cluster.leader(), "server_lock_waiter_active") == expected

    wait_for("all waiters are queued", are_complete)


def check_restores(count: int, adapters: list[str]) -> bool:
    """Returns whether each lock has stayed with its holder. The leader is killed after every second restore."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(3)
        for node in cluster.nodes:
            del node.options["disable_admin"]
            node.options.update(admin_bind=node.host, admin_port=free_port(), etcd_port=free_port())
        stack.enter_context(cluster)
        clients = start_clients(cluster, adapters, stack)

        for number, how in enumerate(itertools.islice(itertools.cycle(RESTORES), count), 1):
            contests = [Contest(client, f"{client.name}-{number}") for client in clients]
            await_queues(cluster, contests)
            restore(cluster, how)
            if number % 2 == 0:
                cluster.leader().end()
                cluster.start()
            for contest in contests:
                contest.add_waiter()
            await_queues(cluster, contests)
            time.sleep(RENEWAL_SECONDS)

            problems = [problem for contest in contests if (problem := contest.problem())]
            print(f"{number}: restore {how}: {', '.join(problems) or 'all kept'}", flush=True)
            if problems:
                return False
            for contest in contests:
                contest.pass_on()
    return True
