"""check_rewards.py TRIALS REWARD checks the results in jobs/."""

import json
import sys
from pathlib import Path

trials = [json.loads(path.read_text()) for path in Path("jobs").glob("*/*/result.json")]
outcomes = [trial["exception_info"] or trial["verifier_result"]["rewards"]["reward"] for trial in trials]
assert outcomes == [float(sys.argv[2])] * int(sys.argv[1]), outcomes
