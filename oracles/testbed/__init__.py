"""What all oracles share: the servers under test and their peers, logins, lists of findings, and the test data."""
