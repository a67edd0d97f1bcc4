"""System-versioned tables and periods of application time."""
