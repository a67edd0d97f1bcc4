"""What follows a commit: consumers, webhooks, embeddings, incremental views and live queries. Also schedules."""
