"""Checks a cluster of several Raft groups: the directory, groups that are down or lost, and each node's share of the work."""

import os
import sys

from testbed.suite import argument_parser, run_trials

from . import faults, interruptions, keys, operations, recovery, rights, shares, statements
from .harness import Trial

# Each trial, and how often it runs in the short and in the long form.
TRIALS = [
    (statements.forwarded, 1, 1),
    (statements.in_transactions, 0, 1),
    (statements.cut_off, 0, 1),
    (faults.without_group_zero, 1, 1),
    (faults.kills, 1, 3),
    (faults.restores, 0, 1),
    (faults.lost_majority, 0, 1),
    (faults.upgrade, 1, 1),
    (operations.before_a_split, 0, 1),
    (operations.upgrade_and_split, 0, 1),
    (keys.rotation, 0, 1),
    (keys.rotation_without_a_group, 0, 1),
    (keys.rotations_in_a_row, 1, 1),
    (keys.after_a_rotation, 0, 1),
    (keys.commands, 0, 1),
    (recovery.all_lost, 0, 1),
    (recovery.old_majority, 0, 1),
    (recovery.interrupted_founder, 0, 1),
    (recovery.unknown_groups, 0, 1),
    (recovery.newer_group_zero, 0, 1),
    (recovery.leaving, 0, 1),
    (interruptions.refused_drop, 0, 1),
    (interruptions.split_during_work, 0, 1),
    (interruptions.second_split, 0, 1),
    (interruptions.full_replica, 0, 1),
    (interruptions.lost_new_group, 0, 1),
    (interruptions.lost_source, 0, 1),
    (interruptions.recovered_at_the_cut, 0, 2),
    (interruptions.removed_in_done, 0, 2),
    (interruptions.dropped_owner, 0, 1),
    (rights.held_locks, 0, 1),
    (rights.large_role, 0, 1),
    (rights.after_nologin, 0, 1),
    (rights.before_login, 0, 1),
    (rights.tools, 0, 1),
    (shares.shares, 0, 1),
    (shares.relay_cost, 0, 1),
]

parser = argument_parser(__doc__, TRIALS)
parser.add_argument(
    "--old", type=os.path.abspath, help="an older binary for upgrade_and_split, instead of a capped one"
)
sys.exit(run_trials("groups", TRIALS, parser.parse_args(), Trial))
