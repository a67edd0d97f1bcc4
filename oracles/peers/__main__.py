"""Runs the trials of peers."""

import sys

from testbed.suite import argument_parser, run_trials

from . import races, rounds

# Each trial, and how often it runs in the short and in the long form.
TRIALS = [
    (rounds.line, 1, 3),
    (rounds.ring, 1, 3),
    (rounds.star, 1, 3),
    (races.racing_writers, 1, 3),
]

parser = argument_parser(__doc__, TRIALS)
parser.add_argument("--rounds", type=int, help="of writes and pulls, in a line, a ring or a star")
sys.exit(run_trials("peers", TRIALS, parser.parse_args()))
