"""Runs CoreDNS with its records in the store, as a user who may only read."""

import json
import signal
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rcode

from harness.scenario import Options, Program, becomes, main, needs
from harness.servers import LOOPBACK
from options import parser
from store import start_store

PORT = 1053
ZONE = "/skydns/test/example"
COREFILE = """example.test:{port} {{
    bind {host}
    errors
    etcd {{
        path /skydns
        endpoint {urls}
        credentials {user}
    }}
}}
"""


def look_up(name: str, kind: str = "A") -> list[str] | str:
    """The records, or why there are none."""
    try:
        answer = dns.query.udp(dns.message.make_query(f"{name}.example.test", kind), LOOPBACK, 3, PORT)
    except dns.exception.Timeout, OSError:
        return "no answer"
    records = sorted(str(record) for records in answer.answer for record in records)
    return records or dns.rcode.to_text(answer.rcode())


def scenario(options: Options) -> None:
    needs("coredns", "tests/etcd/setup coredns")
    store = start_store(options, logins=True)
    user = store.add_user("dns", "/skydns/", may_write=False)
    Path("Corefile").write_text(
        COREFILE.format(port=PORT, host=LOOPBACK, urls=" ".join(store.urls), user=" ".join(user))
    )
    Program("coredns", "coredns", "-conf", "Corefile")
    for number in 1, 2:
        store.as_root("put", f"{ZONE}/web/n{number}", json.dumps({"host": f"192.0.2.{number}", "port": 8080}))
    becomes(
        lambda: look_up("web"), ["192.0.2.1", "192.0.2.2"], "a name has the addresses of the keys below it"
    )
    becomes(lambda: look_up("n2.web"), ["192.0.2.2"], "a name has the address of its own key")
    becomes(lambda: look_up("n1.web", "SRV"), ["10 100 8080 n1.web.example.test."], "an SRV record")
    lease = store.as_root("lease", "grant", "8").split()[1]
    store.as_root("put", f"{ZONE}/job", json.dumps({"host": "192.0.2.9"}), f"--lease={lease}")
    becomes(lambda: look_up("job"), ["192.0.2.9"], "a record with a lease")
    becomes(lambda: look_up("job"), "NXDOMAIN", "it ends with its lease")
    store.restart(signal.SIGTERM)
    store.as_root("del", f"{ZONE}/web/n1")
    becomes(lambda: look_up("web"), ["192.0.2.2"], "after a restart of the store, a deleted key is no record")


main(scenario, parser(__doc__))
