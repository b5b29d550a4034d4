"""A TCP proxy in front of the outside relay, which records all that the gateways tell it."""

import socket
import time
from contextlib import suppress
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from threading import Lock, Thread

from websocket import ABNF, frame_buffer

PORT = 7700


class Tap(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, target_port: int, log: Path, port: int = PORT):
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"ws://127.0.0.1:{port}"
        self.target_port = target_port
        self.log = log
        self.lock = Lock()
        # The head of each HTTP request, and the text of each websocket message.
        self.received: list[str] = []
        # In both directions.
        self.bytes = 0
        Thread(target=self.serve_forever, daemon=True).start()

    def count(self, chunk: bytes) -> None:
        with self.lock:
            self.bytes += len(chunk)

    def record(self, message: bytes) -> None:
        with self.lock, self.log.open("a") as file:
            self.received.append(message.decode())
            print(time.strftime("%T", time.gmtime()), message.decode(), file=file)


class Handler(StreamRequestHandler):
    server: Tap
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.target_port)) as self.target:
            self.target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            Thread(target=self.forward_replies, daemon=True).start()
            try:
                self.record_requests()
            finally:
                self.target.shutdown(socket.SHUT_RDWR)

    def record_requests(self) -> None:
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += self.forward(1)
        self.server.record(head)
        frames, text = frame_buffer(self.forward, True), b""
        while True:
            if (frame := frames.recv_frame()).opcode in (ABNF.OPCODE_TEXT, ABNF.OPCODE_CONT):
                text += frame.data
                if frame.fin:
                    self.server.record(text)
                    text = b""

    def forward(self, size: int) -> bytes:
        if not (received := self.rfile.read(size)):
            raise ConnectionResetError
        self.server.count(received)
        self.target.sendall(received)
        return received

    def forward_replies(self) -> None:
        with suppress(OSError):
            while received := self.target.recv(65536):
                self.server.count(received)
                self.request.sendall(received)
        with suppress(OSError):
            self.request.shutdown(socket.SHUT_RDWR)
