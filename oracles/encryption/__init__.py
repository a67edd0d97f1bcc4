"""Encryption at rest, judged by a trace of all writes and by a second implementation. Run it as `python -m encryption`."""
