"""Row policies, masks, privileges, and who runs a user's code."""
