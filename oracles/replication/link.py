"""A TCP proxy between a subscriber and its publisher, which stops the traffic at a chosen place.

So a kill hits a known moment, however fast the servers are. The proxy also keeps its port when the publisher restarts.
"""

import contextlib
import socket
import threading


class Link:
    """Leads from `port` to the present address of `publisher`."""

    def __init__(self, publisher):
        self.publisher, self._listener = publisher, socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.is_holding, self._is_muted, self._marker, self._sockets = False, False, None, set()
        threading.Thread(target=self._accept, daemon=True).start()

    def hold_at(self, marker):
        """The next connection on which the publisher sends `marker` delivers nothing from there on."""
        self._marker = marker.encode()

    def mute(self):
        """The publisher gets nothing more, and so no confirmation."""
        self._is_muted = True

    def cut(self):
        """Closes all connections. New ones work as usual."""
        for end in list(self._sockets):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self.is_holding, self._is_muted, self._marker = False, False, None

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, near):
        with near, contextlib.suppress(OSError), socket.create_connection(self.publisher.pg_address()) as far:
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
        return (piece for piece in pieces if not self._is_muted)

    def _answers(self, pieces):
        tail = b""
        for piece in pieces:
            marker, seen = self._marker, tail + piece
            if marker and marker in seen:
                yield piece[: max(0, seen.index(marker) - len(tail))]
                self.is_holding, self._marker = True, None
                for _ in pieces:
                    pass
                return
            tail = seen[-100:]
            yield piece
