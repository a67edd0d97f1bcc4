"""Vector search, full-text search, and their fusion."""
