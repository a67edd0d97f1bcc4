"""Checks NodeDB as it is deployed: behind nginx, on volumes, as pods, with replicas, and during an upgrade."""
