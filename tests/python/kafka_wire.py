"""Sends Kafka requests exactly as given, for the cases that no stock client produces on demand."""

import socket
import struct

API_VERSIONS = 18


def uvarint(value):
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + uvarint(value >> 7)


def text(value):
    """Encodes a STRING."""
    raw = value.encode()
    return struct.pack(">h", len(raw)) + raw


def block(raw):
    """Encodes BYTES."""
    return struct.pack(">i", len(raw)) + raw


def compact(value):
    """Encodes a COMPACT_STRING or COMPACT_BYTES."""
    raw = value.encode() if isinstance(value, str) else value
    return uvarint(len(raw) + 1) + raw


def frame(api, version, correlation_id, body, client_id="raw"):
    """Encodes a request. In a flexible version, `body` starts with the header's tagged fields."""
    return block(struct.pack(">hhi", api, version, correlation_id) + text(client_id) + body)


def fetch(topic, offset, wait_ms, partition=0, min_bytes=1):
    """Returns the API key, version and body of a Fetch request for up to 1 MiB."""
    body = struct.pack(">iiiibi", -1, wait_ms, min_bytes, 1 << 20, 0, 1) + text(topic)
    return 1, 4, body + struct.pack(">iiqi", 1, partition, offset, 1 << 20)


def connect(address, timeout=None):
    """Returns a socket to `address` (host:port) that sends without delay."""
    host, port = address.rsplit(":", 1)
    connected = socket.create_connection((host, int(port)), timeout)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connected


class Connection:
    """A blocking connection, on which several requests can be in flight. `timeout` is in seconds."""

    def __init__(self, address, client_id="raw", timeout=120):
        self.socket, self.client_id = connect(address, timeout), client_id
        self.input = self.socket.makefile("rb")
        self.sent, self.received = 0, 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.input.close()
        self.socket.close()

    def frame(self, api, version, body):
        """Encodes the next request, which the caller must send."""
        self.sent += 1
        return frame(api, version, self.sent, body, self.client_id)

    def send(self, api, version, body):
        self.socket.sendall(self.frame(api, version, body))

    def receive(self):
        """Returns the next response, without its correlation id."""
        size = int.from_bytes(self.input.read(4), "big")
        response = self.input.read(size)
        if not size or len(response) < size:
            raise ConnectionError("the broker closed the connection")
        self.received += 1
        if response[:4] != struct.pack(">i", self.received):
            raise ValueError("wrong correlation id")
        return response[4:]

    def call(self, api, version, body):
        self.send(api, version, body)
        return self.receive()


def serves(address):
    """Returns whether a broker responds to an ApiVersions request, which shows that it has started."""
    try:
        with Connection(address, timeout=2) as connection:
            return bool(connection.call(API_VERSIONS, 0, b""))
    except OSError:
        return False
