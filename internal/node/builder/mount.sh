# Functions for the mounts of a RUN step. They remove the mount points that they create.
set -e
memory=$dir/memory

begin() {
	mkdir -p "$memory"
	mount -t tmpfs none "$memory"
}

end() {
	umount -l "$memory"
	rmdir "$memory"
}

attach() { # ID TARGET SOURCE
	existing=$2
	while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
	printf %s "$existing" >"$memory/existing-$1"
	if [ -d "$3" ]; then
		mkdir -p "$2"
	elif [ ! -e "$2" ]; then
		mkdir -p "$(dirname "$2")"
		: >"$2"
	fi
	mount --bind "$3" "$2"
}

detach() { # ID TARGET
	umount -l "$2"
	created=$2 existing=$(cat "$memory/existing-$1")
	while [ "$created" != "$existing" ] && { rmdir "$created" || rm "$created"; } 2>/dev/null; do created=$(dirname "$created"); done
}
