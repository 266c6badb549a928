"""Where programs run: forks, event loops, cancellation, their own end, renewed certificates. With real servers."""

import asyncio
import base64
import pickle
import shutil
import ssl
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
import uvloop
from cluster import PASSWORD, USER, Cluster, certificates, metric
from harness.processes import environment
from support import REPOSITORY, SECONDS_MAX, eventually

import vaylix
import vaylix.aio
from vaylix import Client, _lease_keeper, _lease_timer, commands
from vaylix._feed import Feed

LONG_TTL = 600
"""No lock with it passes on by itself within a test."""


def run_program(server: Cluster, program: str) -> str:
    """Runs a program that has to end without a word on standard error. Returns its output."""
    variables = environment(VAYLIX_URL=server.url(), PYTHONPATH=str(REPOSITORY / "clients" / "python" / "src"))
    source = "import asyncio, os, sys, threading, time, vaylix, vaylix.aio\n" + textwrap.dedent(program)
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", source]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_without_the_variable_there_is_no_default_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("VAYLIX_URL", raising=False)
    with pytest.raises(vaylix.InvalidError, match="VAYLIX_URL"):
        vaylix.connect_from_env()


def test_nothing_that_a_child_does_reaches_the_lock_of_its_parent(server: Cluster) -> None:
    program = """
        db = vaylix.connect_from_env()
        kept = db.lock("fork/kept")
        with db.lock("fork/block") as lock:
            if not os.fork():
                assert kept.is_lost
                kept.release()
                db.close()
                sys.exit()
            assert os.wait()[1] == 0
            print(db.txn(when=[kept.is_held(), lock.is_held()], then=[]).succeeded)
    """
    assert run_program(server, program) == "True\n"


def test_a_mirror_is_current_in_a_child(server: Cluster) -> None:
    program = """
        db = vaylix.connect_from_env()
        db.set("forked/flag", "old")
        called = threading.Event()
        read, calling = db.mirror("forked/"), db.mirror("forked/", on_change=lambda _: called.set())
        changes = db.watch("forked/")
        wait, go = os.pipe()
        if not os.fork():
            os.read(wait, 1)
            called.wait()
            print(f"{read['forked/flag']} {next(changes).value}")
            sys.exit()
        db.set("forked/flag", "new")
        os.write(go, b"1")
        assert os.wait()[1] == 0
    """
    assert run_program(server, program) == "new new\n"


@pytest.mark.parametrize("fault", ["SIGSTOP", "SIGKILL"])
def test_a_child_serves_its_inherited_mirrors_during_an_outage(fault: str) -> None:
    with Cluster() as alone:
        # A child that waited for the timeout would count as a hang.
        program = f"""
            import logging, signal
            logging.disable()
            db = vaylix.connect_from_env(timeout={10 * SECONDS_MAX})
            db.set_many({{"a/k": "1", "b/k": "2"}})
            a, b = db.mirror("a/"), db.mirror("b/")
            os.kill({alone.nodes[0].process.pid}, signal.{fault})
            if not os.fork():
                signal.alarm({SECONDS_MAX:.0f})
                print(a["a/k"].text, b["b/k"].text, a.is_connected)
                sys.exit()
            assert os.wait()[1] == 0
        """
        assert run_program(alone, program) == "1 2 False\n"


def test_a_client_that_is_passed_to_another_process_says_to_connect_there(server: Cluster, db: Client) -> None:
    async def pickle_async_client() -> None:
        async with await vaylix.aio.connect(server.url()) as client:
            pickle.dumps(client)

    with pytest.raises(TypeError, match="connect in each process"):
        pickle.dumps(db)
    with pytest.raises(TypeError, match="connect in each process"):
        asyncio.run(pickle_async_client())


def test_a_finalizer_can_close_a_mirror_at_the_end_of_a_program(server: Cluster) -> None:
    program = """
        class Settings:
            def __init__(self):
                self.mirror = vaylix.connect_from_env().mirror("finalized/")

            def __del__(self):
                self.mirror.close()
                print("closed")

        settings = Settings()
        # At the exit, Python stops the client's threads wherever they are, also while one holds the mutex.
        stopped = threading.Thread(target=settings.mirror._shared.mutex.acquire)
        stopped.start()
        stopped.join()
    """
    assert run_program(server, program) == "closed\n"


def test_the_end_of_a_program_gives_its_locks_back(server: Cluster, db: Client) -> None:
    program = f"""
        db = vaylix.connect_from_env()
        kept = db.lock("end/kept", ttl={LONG_TTL})
        is_working = threading.Event()

        def work():
            with db.lock("end/working", ttl={LONG_TTL}):
                is_working.set()
                time.sleep({LONG_TTL})

        threading.Thread(target=work, daemon=True).start()
        is_working.wait()

        async def clean_up(db):
            lock = await db.lock("end/cleaning", ttl={LONG_TTL})
            try:
                await asyncio.Event().wait()
            finally:
                print((await db.txn(when=[lock.is_held()], then=[])).succeeded)

        async def main():
            global task
            db = await vaylix.aio.connect_from_env()
            lock = await db.lock("end/task", ttl={LONG_TTL})
            task = asyncio.ensure_future(clean_up(db))
            while not await db.entry("end/cleaning"):
                pass
            await db.set("end/answered", 1)
            await db.delete("end/answered")

        asyncio.run(main())
    """
    assert run_program(server, program) == "True\n", "a task that is cancelled at the end still has its lock"
    assert list(db.keys("end/")) == ["end/working"], "a thread may still work under that one"


def test_closing_a_client_gives_its_locks_back_and_ends_its_waits(server: Cluster, db: Client) -> None:
    errors: list[vaylix.Error] = []
    closed = vaylix.connect(server.url())

    def wait() -> None:
        with pytest.raises(vaylix.Error, match="closed") as raised:
            closed.lock("closing/taken", ttl=LONG_TTL)
        errors.append(raised.value)

    with db.lock("closing/taken"):
        kept = closed.lock("closing/kept", ttl=LONG_TTL)
        waiter = threading.Thread(target=wait)
        waiter.start()
        eventually(lambda: "waiting=1" in db.call(commands.show_locks())["closing/taken"])
        closed.close()
        waiter.join(SECONDS_MAX)
    assert errors
    assert kept.is_lost
    assert list(db.keys("closing/")) == []


def run_eagerly(work: Coroutine[Any, Any, None]) -> None:
    async def main() -> None:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        await work

    asyncio.run(main())


@pytest.mark.parametrize("run", [uvloop.run, run_eagerly])
def test_other_event_loops(server: Cluster, run: Callable[[Coroutine[Any, Any, None]], None]) -> None:
    async def work() -> None:
        # The system refuses a broadcast address within connect(), without sending anything.
        with pytest.raises(vaylix.UnavailableError, match="cannot connect"):
            await vaylix.aio.connect("vaylix://127.255.255.255")
        async with await vaylix.aio.connect(server.url()) as db, db.mirror("loops/") as mirror:

            async def count() -> None:
                async with db.lock("loop-lock"):
                    await db.increment("loops/n")

            await db.set("loops/n", 0)
            await asyncio.gather(count(), count(), count())
            while mirror.get("loops/n") != b"3":
                await asyncio.sleep(0.005)

    run(asyncio.wait_for(work(), SECONDS_MAX))


def test_a_client_of_another_event_loop_says_so(server: Cluster) -> None:
    loop = asyncio.new_event_loop()
    db = loop.run_until_complete(vaylix.aio.connect(server.url()))

    async def watch() -> None:
        await db.watch("")

    for call in (db.get("k"), db.get("k"), watch()):
        with pytest.raises(vaylix.InvalidError, match="another event loop"):
            asyncio.run(asyncio.wait_for(call, SECONDS_MAX))
    assert loop.run_until_complete(db.get("k")) is None
    loop.run_until_complete(db.close())
    loop.close()


def test_a_lock_is_given_back_wherever_its_task_is_cancelled(server: Cluster) -> None:
    async def work() -> None:
        async with await vaylix.aio.connect(server.url()) as db:

            async def hold() -> None:
                async with db.lock("cancelled", ttl=LONG_TTL):
                    pass

            for steps in range(1, 4):
                lock = await db.lock("cancelled", ttl=LONG_TTL)
                waiter = asyncio.ensure_future(hold())
                while "waiting=1" not in (await db.call(commands.show_locks()))["cancelled"]:
                    pass
                release = asyncio.ensure_future(lock.release())
                for _ in range(steps):
                    await asyncio.sleep(0)
                    waiter.cancel()
                release.cancel()
                await asyncio.gather(release, waiter, return_exceptions=True)
            await hold()

    asyncio.run(asyncio.wait_for(work(), SECONDS_MAX))


def test_a_lease_is_lost_after_a_suspend(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    with db.lease(LONG_TTL) as lease:
        read = time.clock_gettime
        monkeypatch.setattr(
            time, "clock_gettime", lambda clock: read(clock) + LONG_TTL * (clock == time.CLOCK_BOOTTIME)
        )
        assert lease.is_lost


def test_a_lock_is_not_lost_when_a_slow_server_has_granted_it(db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """The time to live passes during the first grant, and again during the first ``LOCK``."""
    passed, delayed = [0], [commands.LOCK, commands.GRANT_LEASE]
    call = db._runtime.call

    async def slow_call(command: commands.Command[Any], timeout: float | None = None) -> Any:
        if delayed and command.kind is delayed[-1]:
            passed[0] += LONG_TTL
            delayed.pop()
        return await call(command, timeout)

    monkeypatch.setattr(_lease_keeper, "clock", lambda: _lease_timer.clock() + passed[0])
    monkeypatch.setattr(db._runtime, "call", slow_call)
    with db.lock("slow", ttl=LONG_TTL) as lock:
        assert not delayed
        assert not lock.is_lost
        assert db.txn(when=[lock.is_held()], then=[])


def test_a_waiter_that_may_not_watch_asks(server: Cluster, db: Client) -> None:
    for command in (
        commands.create_user("blind", PASSWORD),
        commands.create_role("blind"),
        commands.grant_permission("write", "blind", "blind/*"),
        commands.grant_role("blind", "blind"),
    ):
        db.call(command)
    with vaylix.connect(server.url(), user="blind", password=PASSWORD) as blind:
        taken: list[vaylix.Lock] = []
        waiter = threading.Thread(target=lambda: taken.append(blind.lock("blind/job")), daemon=True)
        with db.lock("blind/job") as first:
            waiter.start()
            eventually(lambda: "waiting=1" in db.call(commands.show_locks())["blind/job"])
        waiter.join(SECONDS_MAX)
        assert taken[0].token > first.token


def test_watches_and_mirrors_share_a_connection_and_outlive_their_client() -> None:
    with Cluster() as cluster:
        with vaylix.connect(cluster.url()) as db:
            watches, mirrors = [db.watch("") for _ in range(5)], [db.mirror("") for _ in range(5)]
        eventually(lambda: metric(cluster.nodes[0], "server_connection_active") == 1)
        with vaylix.connect(cluster.url()) as other:
            other.set("k", "v")
        for watch, mirror in zip(watches, mirrors, strict=True):
            with watch, mirror:
                assert next(watch).value == "v"
                eventually(mirror.__len__)
        eventually(lambda: metric(cluster.nodes[0], "server_connection_active") == 0)


def test_renewed_files_for_tls_are_read(tmp_path: Path) -> None:
    files, mine = certificates(tmp_path), tmp_path / "mine"
    mine.mkdir()
    for name in ("ca.pem", "client.pem", "client.key"):
        shutil.copy(files[name], mine)
    flags = ["--ssl", "--tls-cert", files["server.pem"], "--tls-key", files["server.key"]]
    parameters = f"?ssl=true&ca_cert={mine}/ca.pem&client_cert={mine}/client.pem&client_key={mine}/client.key"
    with Cluster(flags=[*flags, "--tls-client-ca", files["ca.pem"]]) as cluster:
        (node,) = cluster.nodes
        with vaylix.connect(cluster.url(parameters=parameters)) as db, db.mirror("") as mirror:
            node.end()
            # Another authority issues all of them.
            certificates(tmp_path)
            for name in ("ca.pem", "client.pem", "client.key"):
                shutil.copy(files[name], mine)
            cluster.start()
            db.set("k", "v")
            eventually(lambda: mirror.get("k") == "v")


def test_an_intermediate_authority_can_be_the_trusted_one(tmp_path: Path) -> None:
    files = certificates(tmp_path)
    (tmp_path / "authority").write_text("basicConstraints=CA:TRUE\n")
    issue = "x509 -req -in ca.csr -CA other.pem -CAkey other.key -CAcreateserial -extfile authority -out between.pem"
    for arguments in ("req -new -key ca.key -subj /CN=ca -out ca.csr", issue):
        subprocess.run(["openssl", *arguments.split()], cwd=tmp_path, check=True, capture_output=True)
    with Cluster(flags=["--ssl", "--tls-cert", files["server.pem"], "--tls-key", files["server.key"]]) as cluster:
        with vaylix.connect(cluster.url(parameters=f"?ssl=true&ca_cert={tmp_path}/between.pem")) as db:
            assert db.get("k") is None


def test_a_url_can_have_the_authority_itself(tmp_path: Path) -> None:
    files = certificates(tmp_path)
    der = ssl.PEM_cert_to_DER_cert(Path(files["ca.pem"]).read_text())
    authority = base64.urlsafe_b64encode(der).decode().rstrip("=")
    with Cluster(flags=["--ssl", "--tls-cert", files["server.pem"], "--tls-key", files["server.key"]]) as cluster:
        with vaylix.connect(cluster.url(parameters=f"?ssl=true&ca={authority}")) as db:
            assert db.get("k") is None
        with pytest.raises(vaylix.InvalidError, match="truncated"):
            vaylix.connect(cluster.url(parameters=f"?ssl=true&ca={authority[:-4]}"))


def fail(*_: object) -> None:
    raise RuntimeError("unexpected")


@pytest.mark.parametrize("step", ["take_all", "read"], ids=["its own", "that of the connection"])
def test_a_mirror_whose_thread_has_failed_says_so(db: Client, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    ended: list[object] = []
    monkeypatch.setattr(threading, "excepthook", ended.append)
    with db.mirror(f"failed/{step}/") as mirror:
        with monkeypatch.context() as patch:
            patch.setattr(Feed, step, fail)
            db.set(f"failed/{step}/k", "v")
            eventually(lambda: ended)
        with pytest.raises(vaylix.UnavailableError, match="unexpected"):
            mirror.get(f"failed/{step}/k")
        assert not mirror.is_connected
        with db.mirror(f"failed/{step}/") as another:
            assert another[f"failed/{step}/k"] == "v"


def test_a_mirror_whose_task_has_failed_says_so(server: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def program() -> None:
        async with await vaylix.aio.connect(server.url()) as db, db.mirror("failed/task/") as mirror:
            monkeypatch.setattr(Feed, "take_all", fail)
            await db.set("failed/task/k", "v")
            assert mirror._task is not None
            with pytest.raises(RuntimeError, match="unexpected"):
                await asyncio.wait_for(mirror._task, SECONDS_MAX)
            with pytest.raises(vaylix.UnavailableError, match="unexpected"):
                mirror.get("failed/task/k")

    asyncio.run(program())


def test_variables_give_what_url_and_arguments_lack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def login(url: str, **arguments: Any) -> tuple[str, str] | None:
        monkeypatch.setenv("VAYLIX_URL", url)
        with vaylix.connect_from_env(**arguments) as db:
            return db._runtime.options.members.login.credentials

    async def read() -> None:
        async with await vaylix.aio.connect_from_env() as db:
            assert await db.get("k") is None

    files = certificates(tmp_path)
    with Cluster(flags=["--ssl", "--tls-cert", files["server.pem"], "--tls-key", files["server.key"]]) as cluster:
        address = f"127.0.0.1:{cluster.nodes[0].port}"
        monkeypatch.setenv("VAYLIX_USER", USER)
        monkeypatch.setenv("VAYLIX_PASSWORD", f"{PASSWORD}\n")
        monkeypatch.setenv("VAYLIX_TLS_CA_CERT", files["ca.pem"])
        assert login(f"vaylixs://{address}") == (USER, PASSWORD)
        asyncio.run(read())
        with pytest.raises(vaylix.InvalidError, match="VAYLIX_TLS_CA_CERT"):
            login(f"vaylix://{address}")
        monkeypatch.setenv("VAYLIX_USER", "other")
        assert login(f"vaylixs://{USER}@{address}") == (USER, PASSWORD)
        monkeypatch.setenv("VAYLIX_PASSWORD", "other")
        assert login(f"vaylixs://{address}", user=USER, password=PASSWORD) == (USER, PASSWORD)
        monkeypatch.setenv("VAYLIX_TLS_CA_CERT", files["other.pem"])
        assert login(cluster.url(parameters=f"?ssl=true&ca_cert={files['ca.pem']}")) == (USER, PASSWORD)
        monkeypatch.delenv("VAYLIX_PASSWORD")
        with pytest.raises(vaylix.InvalidError, match="VAYLIX_PASSWORD"):
            login(f"vaylixs://{address}")
