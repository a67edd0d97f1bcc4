"""Prometheus writes its samples to NodeDB and reads them from there."""
