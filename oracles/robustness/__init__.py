"""Statements at each limit, malformed messages and floods of logins."""
