#!/bin/bash
reward=0
[ "$(cat /app/total.txt)" = 598 ] && reward=1
echo $reward >/logs/verifier/reward.txt
