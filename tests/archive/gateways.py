"""Servers on loopback between the nodes and a store."""

import base64
import contextlib
import http.client
import http.server
import select
import socket
import ssl
import threading
import time

from stores import AUTHORITY

from harness.servers import LOOPBACK


class Gateway(http.server.ThreadingHTTPServer):
    # A restore opens many connections at once.
    request_queue_size = 128

    def __init__(self, handler, store):
        super().__init__((LOOPBACK, 0), handler)
        self.store = store
        self.address = f"{LOOPBACK}:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # The cases kill nodes.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass


class Throttle(Gateway):
    """Passes requests on to the store. While `is_on`, it refuses all for a while after every few.

    While `is_down`, it refuses all.
    """

    PASSED_REQUESTS = 25
    # Longer than the quick repetitions of a request.
    BURST_SECONDS = 1.5

    def __init__(self, store):
        self.is_on = False
        self.is_down = False
        self.bursts = 0
        self.tls = ssl.create_default_context(cafile=AUTHORITY)
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._lock = threading.Lock()
        self._passed = 0
        self._refuses_until = 0.0
        super().__init__(Relay, store)

    def admits(self):
        with self._lock:
            if self.is_down:
                return False
            if not self.is_on:
                return True
            if time.monotonic() < self._refuses_until:
                return False
            self._passed += 1
            if self._passed % self.PASSED_REQUESTS == 0:
                self.bursts += 1
                self._refuses_until = time.monotonic() + self.BURST_SECONDS
            return True


class Relay(Handler):
    SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>"

    def handle(self):
        # One connection for all requests of a client: a handshake costs more than a request.
        self.store = http.client.HTTPSConnection(self.server.store.address, context=self.server.tls)
        with contextlib.closing(self.store):
            super().handle()

    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if not self.server.admits():
            self.answer(http.client.SERVICE_UNAVAILABLE, {}, self.SLOW_DOWN)
            return
        # With the same Host, which is signed.
        self.store.request(self.command, self.path, body, dict(self.headers))
        response = self.store.getresponse()
        try:
            content = response.read()
        except http.client.IncompleteRead as cut:
            content = cut.partial
            self.close_connection = True
        if response.status >= http.client.BAD_REQUEST:
            # MinIO may close the connection after a refusal. The next request opens another one.
            self.store.close()
        headers = {name.lower(): value for name, value in response.getheaders()}
        headers.pop("transfer-encoding", None)
        self.answer(response.status, headers, content)

    def answer(self, status, headers, content):
        self.send_response_only(status)
        for name, value in ({"content-length": str(len(content))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def do_GET(self):
        self.relay()

    def do_PUT(self):
        self.relay()

    def do_POST(self):
        self.relay()

    def do_DELETE(self):
        self.relay()


class Proxy(Gateway):
    """Answers CONNECT, after a login, with a tunnel to the store, whatever the target is."""

    LOGIN = "proxy-user:proxy-password"

    def __init__(self, store):
        self.targets = set()
        super().__init__(Tunnel, store)


class Tunnel(Handler):
    def do_CONNECT(self):
        if self.headers["Proxy-Authorization"] != f"Basic {base64.b64encode(Proxy.LOGIN.encode()).decode()}":
            self.send_error(http.client.PROXY_AUTHENTICATION_REQUIRED)
            return
        self.server.targets.add(self.path)
        self.close_connection = True
        with socket.create_connection((LOOPBACK, self.server.store.port)) as store:
            self.send_response_only(http.client.OK)
            self.end_headers()
            other = {store: self.connection, self.connection: store}
            while True:
                for source in select.select(list(other), [], [])[0]:
                    if not (received := source.recv(1 << 16)):
                        return
                    other[source].sendall(received)
