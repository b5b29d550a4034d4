"""The HTTP server that plugins use. It records the requests."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

PORT = 7500
HOST = f"127.0.0.1:{PORT}"
# The plugin `fixtures-jobs` requests the URL in a content that begins like this.
FETCH = f"queue fetch http://{HOST}"


class Web(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", PORT), Handler)
        self.paths: list[str] = []
        # Without a body, it closes connections unanswered.
        self.body: bytes | None = None
        Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Web

    def do_GET(self) -> None:
        self.server.paths.append(self.path)
        if body := self.server.body:
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
