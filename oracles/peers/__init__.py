"""Peers: five real nodes that write the same tables, compared with a model that shares no code with the server."""
