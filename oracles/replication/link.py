"""A TCP proxy between a subscriber and its publisher, which stops the traffic at a chosen place.

So a kill hits a known moment, however fast the servers are.
"""

from testbed import link


class Link(link.Link):
    """Leads from `port` to the present address of `publisher`."""

    def __init__(self, publisher):
        self.is_holding, self._is_muted, self._marker = False, False, None
        super().__init__(publisher.pg_address)

    def hold_at(self, marker):
        """The next connection on which the publisher sends `marker` delivers nothing from there on."""
        self._marker = marker.encode()

    def mute(self):
        """The publisher gets nothing more, and so no confirmation."""
        self._is_muted = True

    def cut(self):
        super().cut()
        self.is_holding, self._is_muted, self._marker = False, False, None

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
