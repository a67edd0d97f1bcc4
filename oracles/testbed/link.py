"""A TCP proxy between two servers. It keeps its port when the server behind it restarts."""

import contextlib
import socket
import threading


class Link:
    """Leads from `port` to the host and port that `address()` returns.

    A subclass changes the traffic in `_requests` and `_answers`. Each gets the pieces of one connection, and yields those
    to deliver.
    """

    def __init__(self, address):
        self._address, self._listener, self._sockets = address, socket.create_server(("127.0.0.1", 0)), set()
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self):
        """Closes all connections. New ones work as usual."""
        for end in list(self._sockets):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, near):
        with near, contextlib.suppress(OSError), socket.create_connection(self._address()) as far:
            self._sockets.update((near, far))
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests = threading.Thread(target=self._forward, args=[near, far, self._requests], daemon=True)
            requests.start()
            self._forward(far, near, self._answers)
            requests.join()
            self._sockets.difference_update((near, far))

    def _forward(self, reader, writer, passed):
        with contextlib.suppress(OSError):
            for piece in passed(iter(lambda: reader.recv(65536), b"")):
                writer.sendall(piece)
        for end in (reader, writer):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _requests(self, pieces):
        return pieces

    def _answers(self, pieces):
        return pieces
