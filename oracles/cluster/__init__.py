"""Faults on a cluster of real processes, judged by what its clients saw. `__main__.py` has the commands."""
