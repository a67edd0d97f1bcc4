"""Built-in functions, operators and collations, compared with PostgreSQL."""
