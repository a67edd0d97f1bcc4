"""Schema changes: alone, in pairs, and through a dump."""
