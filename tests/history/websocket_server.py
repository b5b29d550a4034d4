"""The server side of a websocket (RFC 6455), on the frames of the client library that the test needs anyway."""

import hashlib
import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from queue import SimpleQueue
from threading import Thread

from websocket import ABNF, frame_buffer

HANDSHAKE_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Connection:
    """Accepts an upgrade request. A thread does the writing, so that a frozen client blocks no sender."""

    def __init__(self, request: BaseHTTPRequestHandler):
        self.request = request
        # An empty item ends the writer.
        self.pending: SimpleQueue[bytes] = SimpleQueue()
        proof = b64encode(hashlib.sha1((request.headers["Sec-WebSocket-Key"] + HANDSHAKE_GUID).encode()).digest())
        headers = b"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: " + proof
        self.pending.put(b"HTTP/1.1 101 Switching Protocols\r\n" + headers + b"\r\n\r\n")

    def send(self, *message: object) -> None:
        self.send_frame(ABNF.OPCODE_TEXT, json.dumps(message).encode())

    def send_frame(self, opcode: int, payload: bytes) -> None:
        self.pending.put(ABNF(1, 0, 0, 0, opcode, 0, payload).format())

    def texts(self) -> Iterator[str]:
        """Yields the client's messages and answers its pings, until the connection ends."""
        writer, frames, text = Thread(target=self.write, daemon=True), frame_buffer(self.read, True), b""
        writer.start()
        with suppress(OSError):
            while (frame := frames.recv_frame()).opcode != ABNF.OPCODE_CLOSE:
                if frame.opcode == ABNF.OPCODE_PING:
                    self.send_frame(ABNF.OPCODE_PONG, frame.data)
                elif frame.opcode != ABNF.OPCODE_PONG:
                    text += frame.data
                    if frame.fin:
                        yield text.decode()
                        text = b""
            self.send_frame(ABNF.OPCODE_CLOSE, frame.data)
        self.pending.put(b"")
        writer.join()

    def read(self, size: int) -> bytes:
        if not (received := self.request.rfile.read(size)):
            raise ConnectionResetError
        return received

    def write(self) -> None:
        with suppress(OSError):
            while frame := self.pending.get():
                self.request.wfile.write(frame)
