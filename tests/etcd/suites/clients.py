"""Runs the Python clients aetcd (gRPC) and etcd3gw (JSON), and calls the services Lock and Election."""

import asyncio
import json
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

import aetcd
import etcd3gw

from api import encoded, post
from harness.processes import WAIT_SECONDS
from harness.scenario import Options, check, main
from harness.servers import LOOPBACK
from options import parser
from store import Store, start_store

POOL = ThreadPoolExecutor()


async def with_aetcd(store: Store) -> None:
    async with aetcd.Client(LOOPBACK, store.ports[-1], timeout=int(WAIT_SECONDS)) as client:
        watch = await client.watch_prefix(b"a/")
        lease = await client.lease(600)
        await client.put(b"a/1", b"\0\xff", lease=lease)
        check(await client.replace(b"a/1", b"\0\xff", b"two"), "aetcd: put, replace")
        await lease.revoke()
        values = [kv.value for kv in await client.get_prefix(b"a/")]
        check(values == [b"two"], "aetcd: a replaced key outlives its former lease", values)
        await client.delete_prefix(b"a/")
        events = aiter(watch)
        kinds = [(await anext(events)).kind for _ in range(3)]
        check(kinds == ["PUT", "PUT", "DELETE"], "aetcd: watch_prefix", kinds)
        async with client.lock(b"job") as lock:
            check(await lock.is_acquired(), "aetcd: lock")
        members = [member async for member in client.members()]
        check((await client.status()).leader and len(members) == len(store.nodes), "aetcd: status, members")


def with_etcd3gw(store: Store) -> None:
    client = etcd3gw.client(host=LOOPBACK, port=store.ports[-1], timeout=WAIT_SECONDS)
    events, _ = client.watch_prefix("g/", start_revision=int(client.status()["header"]["revision"]) + 1)
    check(client.create("g/1", "one") and not client.create("g/1", "two"), "etcd3gw: create")
    check(client.replace("g/1", "one", "three"), "etcd3gw: replace")
    lease = client.lease(600)
    client.put("g/2", "x", lease=lease)
    check(lease.refresh() == 600 and lease.keys() == [b"g/2"] and lease.ttl() > 0, "etcd3gw: lease")
    check(lease.revoke(), "etcd3gw: revoke")
    values = [value for value, _ in client.get_prefix("g/", sort_order="descend", sort_target="mod")]
    check(values == [b"three"], "etcd3gw: get_prefix", values)
    kinds = POOL.submit(lambda: [next(events).get("type", "PUT") for _ in range(4)]).result(WAIT_SECONDS)
    check(kinds == ["PUT", "PUT", "PUT", "DELETE"], "etcd3gw: watch_prefix", kinds)
    with client.lock("job") as lock:
        check(lock.is_acquired() and not client.lock("job").acquire(), "etcd3gw: lock")
    check(len(client.members()) == len(store.nodes), "etcd3gw: members")


def call(address: str, path: str, **body: object) -> Any:
    return json.load(post(address, path, body))


def waits(future: Future[Any]) -> bool:
    return not wait([future], 2).done


def lock(near: str, far: str, one: str, two: str) -> None:
    """The crate etcd-client and jetcd use this service. etcdctl does the same by itself."""
    held = call(near, "lock/lock", name=encoded("lock"), lease=one)
    check(held.get("key") == encoded(f"lock/{int(one):x}"), "Lock: the key is NAME/LEASE-IN-HEX", held)
    waiter = POOL.submit(call, far, "lock/lock", name=encoded("lock"), lease=two)
    check(waits(waiter), "Lock: the next one waits")
    call(near, "lock/unlock", key=held["key"])
    held = waiter.result(WAIT_SECONDS)
    check(held.get("key") == encoded(f"lock/{int(two):x}"), "Lock: it gets the lock after Unlock", held)


def election(near: str, far: str, one: str, two: str) -> None:
    name = encoded("vote")
    answer = call(near, "election/leader", name=name)
    check(answer.get("message") == "election: no leader", "Election: there is no leader yet", answer)
    leader = call(near, "election/campaign", name=name, lease=one, value=encoded("one"))["leader"]
    observed = post(far, "election/observe", {"name": name})

    def observes(value: str, claim: str) -> None:
        line = json.loads(observed.readline())
        check(line["result"]["kv"]["value"] == encoded(value), f"Election: {claim}", line)

    observes("one", "Observe names the leader")
    rival = POOL.submit(call, near, "election/campaign", name=name, lease=two, value=encoded("two"))
    call(near, "election/proclaim", leader=leader, value=encoded("again"))
    observes("again", "Proclaim changes its value")
    check(waits(rival), "Election: a second Campaign waits")
    check(call(near, "election/leader", name=name)["kv"]["value"] == encoded("again"), "Election: Leader")
    call(near, "election/resign", leader=leader)
    check("leader" in rival.result(WAIT_SECONDS), "Election: the second wins after Resign")
    observes("two", "Observe names the next leader")
    answer = call(near, "election/proclaim", leader=leader, value=encoded("late"))
    check(
        answer.get("message") == "election: not leader", "Election: a former leader cannot proclaim", answer
    )


def scenario(options: Options) -> None:
    store = start_store(options)
    asyncio.run(asyncio.wait_for(with_aetcd(store), 2 * WAIT_SECONDS))
    with_etcd3gw(store)
    near, far = store.addresses[-1], store.addresses[0]
    one, two = (call(near, "lease/grant", TTL=600)["ID"] for _ in range(2))
    lock(near, far, one, two)
    election(near, far, one, two)


main(scenario, parser(__doc__))
