"""Runs the trials of peers."""

import sys

from testbed.suite import argument_parser, run_trials

from . import large, races, rounds

# Each trial, and how often it runs in the short and in the long form.
TRIALS = [
    (rounds.line, 1, 3),
    (rounds.ring, 1, 3),
    (rounds.star, 1, 3),
    (races.racing_writers, 1, 3),
    (large.large_table, 0, 1),
]

parser = argument_parser(__doc__, TRIALS)
parser.add_argument("--rounds", type=int, help="of writes and pulls, in a line, a ring or a star")
parser.add_argument("--rows", type=int, default=300_000, help="of the large table")
sys.exit(run_trials("peers", TRIALS, parser.parse_args()))
