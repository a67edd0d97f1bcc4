"""The README's question, which uses all engines in one statement, and the model that answers it."""
