"""The files of a data directory: damage, sizes and full disks."""
