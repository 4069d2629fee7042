#!/bin/bash
reward=0
[ "$(curl --fail --silent http://app:8000/)" = 60 ] && reward=1
echo $reward >/logs/verifier/reward.txt
