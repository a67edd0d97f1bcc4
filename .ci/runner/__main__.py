"""The runner behind `.ci/run`. It needs only Python 3.11.

`table` reads the steps. `choice` makes a plan from them, the `checkout` and the `record` of earlier runs. `lanes` orders the
plan, and `execution` runs it with the `installer` and the `shell`. `results` counts the tests, and `summary` prints them.
"""

import sys
from pathlib import Path

from command_line import main

sys.exit(main(Path(__file__).resolve().parents[2], sys.argv[1:]))
