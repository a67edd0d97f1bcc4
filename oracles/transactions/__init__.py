"""Concurrent transactions at each isolation level."""
