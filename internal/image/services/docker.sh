# Starts Docker and waits for it. Its init script sets limits that a sandbox cannot raise, and returns before the daemon is ready.
if ! grep -q ' /sys/fs/cgroup' /proc/mounts && ! mount -t cgroup2 none /sys/fs/cgroup; then
	mount -t tmpfs none /sys/fs/cgroup
	tail -n +2 /proc/cgroups | while read -r name _; do
		mkdir "/sys/fs/cgroup/$name" && mount -t cgroup -o "$name" none "/sys/fs/cgroup/$name"
	done
fi
setsid dockerd &
echo $! >/var/run/docker-ssd.pid # for `service docker`
until docker version >/dev/null 2>&1; do
	kill -0 $! || exit 1
	sleep 0.2
done
