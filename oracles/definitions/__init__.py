"""The catalog: the text of definitions, and the rows that they add to the system relations."""
