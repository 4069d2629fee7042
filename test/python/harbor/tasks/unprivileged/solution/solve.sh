#!/bin/bash
echo "$(id -un) $PWD $FROM_IMAGE $FROM_TASK ${PATH%%:*}" >seen
