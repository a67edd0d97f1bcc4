"""Runs the trials of forks. The source of a trial with an odd number is encrypted."""

import sys

from testbed.suite import argument_parser, run_trials

from . import contents, isolation, remains, tools, volumes
from .trial import ForkTrial

# Each trial, and how often it runs in the short and in the long form.
TRIALS = [
    (contents.present, 2, 2),
    (contents.past, 2, 2),
    (contents.independence, 2, 6),
    (contents.cluster, 1, 2),
    (contents.retained_log, 1, 2),
    (volumes.shared_blocks, 1, 2),
    (volumes.full_disk, 1, 4),
    (volumes.greedy_roles, 1, 2),
    (isolation.calls, 1, 2),
    (isolation.tablespaces, 1, 2),
    (isolation.rights, 1, 2),
    (remains.kills, 1, 2),
    (remains.expiry, 1, 2),
    (tools.command, 1, 2),
    (tools.schema_rehearsal, 1, 2),
    (tools.migration_rehearsal, 1, 2),
    (tools.agent, 1, 2),
]

parser = argument_parser(__doc__, TRIALS)
parser.add_argument("--weed", default="weed", help="the program of SeaweedFS")
parser.add_argument("--megabytes", type=int, default=100, help="of the data that the trial shared_blocks forks")
sys.exit(run_trials("forks", TRIALS, parser.parse_args(), ForkTrial))
