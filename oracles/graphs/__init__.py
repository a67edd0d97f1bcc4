"""Graph patterns and graph algorithms."""
