"""An address that can be moved from one server to another, and can delay or damage responses."""

import contextlib
import queue
import socket
import threading
import time

from kafka_wire import connect
from launcher import free_port


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def close(*sockets):
    for it in sockets:
        with contextlib.suppress(OSError):
            it.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Forwards `address` to `target`. Responses pass through `change`, and arrive `delay` seconds late.

    With `rate`, each connection receives that many bytes per second.
    """

    def __init__(self, target):
        self.target, self.delay, self.change, self.open = target, 0, bytes, set()
        self.rate = None
        self.listener = socket.create_server(("127.0.0.1", free_port()))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        spawn(self.accept)

    def switch(self, target):
        """Closes all connections. New ones go to `target`, or fail if that is None."""
        self.target = None
        close(*self.open.copy())
        self.target, self.change = target, bytes

    def accept(self):
        while True:
            spawn(self.serve, self.listener.accept()[0])

    def serve(self, client):
        self.open.add(client)
        with client, contextlib.suppress(OSError), connect(self.target or "127.0.0.1:1") as server:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = queue.SimpleQueue()
            spawn(self.pump, client, server.sendall, lambda: close(server))
            spawn(self.pump, server, lambda it: responses.put((time.monotonic() + self.delay, self.change(it))),
                  lambda: responses.put(None))
            for due, data in iter(responses.get, None):
                time.sleep(max(0, due - time.monotonic()))
                while self.rate and len(data) > self.rate // 10:
                    client.sendall(data[:self.rate // 10])
                    data = data[self.rate // 10:]
                    time.sleep(0.1)
                client.sendall(data)
            close(client)
        self.open.discard(client)

    @staticmethod
    def pump(source, deliver, end):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                deliver(data)
        end()
