"""What only Vaylix has: its history under grants and `clear`, its limits, and its own lock service."""

import http.client
import json

from aetcd.rpc import rpc_pb2 as pb

from api import Client, encoded, post, prefix
from harness.etcd_api import Security
from harness.scenario import Options, becomes, check, main
from options import parser
from store import VaylixStore

BURST = 4000


def a_grant_shows_no_past(store: VaylixStore) -> None:
    client = store.clients[0]
    store.as_root("put", "app/secret", "old")
    deleted = json.loads(store.as_root("del", "app/secret", "--write-out=json"))["header"]["revision"]
    token = client.log_in(*store.add_user("late", "app/"))
    watch = pb.WatchRequest(create_request={**prefix(b"app/"), "start_revision": deleted, "prev_kv": True})
    responses = client.methods["Watch"](iter([watch]), metadata=[("token", token)])
    next(responses)
    store.as_root("put", "app/new", "1")
    keys = [event.kv.key for event in next(responses).events]
    check(keys == [b"app/new"], "a watch from the present shows no deletion from before its grant", keys)


def a_watch_begins_after_clear(store: VaylixStore) -> None:
    client = store.clients[0]
    client.put(b"a")
    store.native("clear")
    stream = client.stream()
    stream.create(key=b"a", start_revision=client.revision())
    check(stream.next("its end").compact_revision, "the revision of `clear` has no events to watch")
    stream.create(key=b"a", start_revision=client.revision())
    client.put(b"a")
    check(stream.next("an event").events, "the next attempt works, without a write in between")


def a_burst_of_renewals(client: Client) -> None:
    lease = client.call("LeaseGrant", pb.LeaseGrantRequest(TTL=600)).ID
    renewals = client.methods["LeaseKeepAlive"](iter([pb.LeaseKeepAliveRequest(ID=lease)] * BURST))
    check(sum(answer.TTL == 600 for answer in renewals) == BURST, f"{BURST} renewals at once are answered")


def contenders_that_go(store: VaylixStore) -> None:
    client, address = store.clients[0], store.addresses[0]
    holder, waiter = (client.call("LeaseGrant", pb.LeaseGrantRequest(TTL=600)).ID for _ in range(2))
    post(address, "lock/lock", {"name": encoded("job"), "lease": holder}).read()

    def versions() -> list[int]:
        queue = sorted(client.range(**prefix(b"job/")).kvs, key=lambda key: key.create_revision)
        return [key.version for key in queue]

    connections = [http.client.HTTPConnection(address) for _ in range(2)]
    for count, connection in enumerate(connections, 1):
        connection.request("POST", "/v3/lock/lock", json.dumps({"name": encoded("job"), "lease": waiter}))
        becomes(versions, [1, count], f"call {count} of a contender waits")
    for connection in connections:
        connection.close()
    becomes(versions, [1], "a contender whose repeated calls have ended leaves the queue")

    campaign = {"name": encoded("vote"), "lease": holder}
    leader = json.load(post(address, "election/campaign", campaign))["leader"]
    del leader["lease"]
    post(address, "election/proclaim", {"leader": leader, "value": encoded("new")}).read()
    (key,) = client.range(**prefix(b"vote/")).kvs
    check((key.value, key.lease) == (b"new", holder), "Proclaim without a lease keeps that of the key", key)


def scenario(options: Options) -> None:
    store = VaylixStore(options, Security())
    a_watch_begins_after_clear(store)
    a_burst_of_renewals(store.clients[0])
    contenders_that_go(store)
    a_grant_shows_no_past(VaylixStore(options, Security(logins=True)))


main(scenario, parser(__doc__))
