"""PostgreSQL's grammar as a whole: its regression files, rare forms, and the words that are names."""
