#!/bin/bash
# Times what coding agents do, and prints "NAME MICROSECONDS" for each step. It omits a step whose tool is missing.
HOME=$(mktemp -d /var/tmp/cloister-bench.XXXXXX) && cd "$HOME" || exit 1
trap 'rm -rf "$HOME"' EXIT
export HOME LANG=C.UTF-8 MPLBACKEND=agg

step() {
	local name=$1 start=$EPOCHREALTIME
	shift
	if "$@" >/dev/null 2>&1; then
		echo "$name $((${EPOCHREALTIME//[.,]/} - ${start//[.,]/}))"
	fi
}

spawn() { for _ in {1..300}; do /bin/true; done; }

commit() {
	git init -q src && git -C src add -A && git -C src -c gc.auto=0 -c user.name=a -c user.email=a@example.org commit -qm x
}

compile() {
	for i in {1..30}; do
		printf '#include <stdio.h>\n#include <stdlib.h>\nint f%d(){return puts("x");}\n' "$i" >"f$i.c"
		gcc -O2 -c "f$i.c" || return
	done
}

# 5,000 files of 3 KB, laid out like node_modules.
mkdir -p src tree/modules/package{1..100}/lib/part{1..5}
printf -v text 'const a = require("module%d");\n' {1..100}
for file in tree/modules/package{1..100}/lib/part{1..5}/file{1..10}.js; do
	echo "$file $text" >"$file"
done
tar -C tree -cf tree.tar modules

step compute python3 -c 'sum(i*i for i in range(10_000_000))'
step spawn spawn
step import-pandas python3 -c 'import pandas, matplotlib.pyplot'
step npm-version npm --version
step untar tar -C src -xf tree.tar
step grep grep -rc require src
sleep 1 # git status would read every file that is as new as the index
step git-commit commit
step git-status git -C src status
step git-clone git clone -q --no-hardlinks src copy
step venv python3 -m venv venv
step compile compile
step touch-memory python3 -c 'a = bytearray(400 << 20); a[::4096] = b"x" * len(a[::4096])'
