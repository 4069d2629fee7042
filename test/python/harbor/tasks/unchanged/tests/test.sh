#!/bin/bash
reward=0
diff /seen - <<<'644 example' && [ "$(awk '/^MemTotal/ { print $2 }' /proc/meminfo)" -gt 900000 ] && reward=1
echo $reward >/logs/verifier/reward.txt
