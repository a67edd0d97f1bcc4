"""A cluster of several Raft groups, as real processes."""
