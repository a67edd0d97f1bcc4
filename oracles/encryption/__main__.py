"""Runs the trials of encryption at rest.

The kills, the flipped bits and the second events have their own programs. CI runs these with NODEDB_KEY_FILE too.
"""

import sys

from testbed.suite import argument_parser, run_trials

from . import keys, rolling, traces

# Each trial, and how often it runs in the short and in the long form.
TRIALS = [
    (traces.engines, 1, 1),
    (traces.set_aside, 1, 1),
    (traces.cluster, 1, 1),
    (keys.decryption, 2, 6),
    (keys.refusals, 1, 3),
    (keys.killed_rotations, 1, 1),
    (keys.killed_reloads, 0, 1),
    (rolling.rolling, 1, 5),
]

sys.exit(run_trials("encryption", TRIALS, argument_parser(__doc__, TRIALS).parse_args()))
