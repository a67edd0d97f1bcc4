"""Offline replicas and subscribing nodes."""
