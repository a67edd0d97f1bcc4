"""Routines and triggers that users write, compared with PostgreSQL."""
