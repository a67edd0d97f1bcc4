"""Forks, judged by a model of transfers, by the file system and by the systems around. Run it as `python -m forks`."""
