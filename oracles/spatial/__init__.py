"""Spatial functions and indexes, compared with PostGIS."""
