#!/bin/bash
reward=0
cd /app && python3 -c '
import calendar, leap
assert all(leap.is_leap(year) == calendar.isleap(year) for year in range(1600, 2401))' && reward=1
echo $reward >/logs/verifier/reward.txt
