"""The planner and the executors: random and enumerated statements, mostly compared with PostgreSQL."""
