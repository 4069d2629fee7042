"""check_rewards.py ROLLOUTS checks that all rollouts in outputs/ have the full reward."""

import json
import sys
from pathlib import Path

episodes = [json.loads(line) for path in Path("outputs").glob("*/traces.jsonl") for line in path.read_text().splitlines()]
traces = [trace for episode in episodes for trace in episode["traces"]]
outcomes = [trace.get("errors") or trace["rewards"]["written"]["score"] for trace in traces]
assert outcomes == [1] * int(sys.argv[1]), outcomes
