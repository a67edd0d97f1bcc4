"""Peers across networks."""
