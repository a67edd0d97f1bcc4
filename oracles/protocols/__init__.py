"""The extended protocol of PostgreSQL, HTTP and Redis's commands, judged by their own servers and clients."""
