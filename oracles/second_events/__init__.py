"""Adds a second event to a kill, a snapshot or a backup, and believes no report of success.

Each kind of file is cut short, zeroed at its end, replaced by an older version, or removed. Whole directories come back
from older copies, clocks are wrong, and links are slow or drop large packets. The result must be every acknowledged row,
or an error that names what is missing. The kinds of files are those that a trial finds, so a new one is tried too.
"""
