#!/bin/bash
reward=0
python3 -c '
from urllib.request import urlopen
assert urlopen("http://127.0.0.1:8000/").read() == b"It works\n"' && reward=1
echo $reward >/logs/verifier/reward.txt
