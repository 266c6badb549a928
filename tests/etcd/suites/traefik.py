"""Runs Traefik with its routes in the store, as a user who may only read."""

import http.server
import threading

from harness.scenario import Options, Program, becomes, main, needs
from harness.servers import LOOPBACK, request
from options import parser
from store import Store, start_store

ENTRY = f"{LOOPBACK}:8000"
BACKENDS = 8001, 8002


class Backend(http.server.BaseHTTPRequestHandler):
    """Answers with its port."""

    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(b"%d" % self.server.server_port)


def fetch() -> int:
    """The port of the backend that answers, or the status of Traefik."""
    response = request(ENTRY, "GET", "/shop")
    return int(response.text) if response.status == 200 else response.status


def route_to(store: Store, port: int) -> None:
    store.as_root("put", "traefik/http/services/shop/loadbalancer/servers/0/url", f"http://{LOOPBACK}:{port}")


def scenario(options: Options) -> None:
    needs("traefik", "tests/etcd/setup traefik")
    store = start_store(options, logins=True)
    name, password = store.add_user("traefik", "traefik", may_write=False)
    for port in BACKENDS:
        threading.Thread(
            target=http.server.HTTPServer((LOOPBACK, port), Backend).serve_forever, daemon=True
        ).start()
    first, second = BACKENDS
    route_to(store, first)
    store.as_root("put", "traefik/http/routers/shop/rule", "Path(`/shop`)")
    store.as_root("put", "traefik/http/routers/shop/service", "shop")
    flags = f"""
        --global.checknewversion=false --global.sendanonymoususage=false --entrypoints.web.address={ENTRY}
        --providers.etcd.endpoints={",".join(store.addresses)}
        --providers.etcd.username={name} --providers.etcd.password={password}"""
    Program("traefik", "traefik", *flags.split())
    becomes(fetch, first, "Traefik routes by the keys that it finds")
    route_to(store, second)
    becomes(fetch, second, "it follows a change")
    if options.nodes > 1:
        store.kill_leader()
        store.start()
        route_to(store, first)
        becomes(fetch, first, "it follows a change after the store's leader was killed")
    store.as_root("del", "--prefix", "traefik/http/routers/")
    becomes(fetch, 404, "it forgets a deleted route")


main(scenario, parser(__doc__))
