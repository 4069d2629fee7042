#!/bin/bash
reward=0
diff seen - <<<'ada /home/ada two words task /opt/tool' && reward=1
echo $reward >/logs/verifier/reward.txt
