# Starts Docker and waits for it. Its init script sets limits that a sandbox cannot raise, and returns before the daemon is ready.
if ! grep -q ' /sys/fs/cgroup' /proc/mounts && ! mount -t cgroup2 none /sys/fs/cgroup; then
	mount -t tmpfs none /sys/fs/cgroup
	tail -n +2 /proc/cgroups | while read -r name _; do
		mkdir "/sys/fs/cgroup/$name" && mount -t cgroup -o "$name" none "/sys/fs/cgroup/$name"
	done
fi
set --
if [ -n "${docker_mtu:-}" ] && ! grep -qsE 'mtu|default-network-opts' /etc/docker/daemon.json; then # dockerd rejects a flag beside its key
	set -- --mtu "$docker_mtu"
	if dockerd --help | grep -q default-network-opt; then # since Docker 24
		set -- "$@" --default-network-opt "bridge=com.docker.network.driver.mtu=$docker_mtu"
	fi
fi
setsid dockerd "$@" &
echo $! >/var/run/docker-ssd.pid # for `service docker`
until docker version >/dev/null 2>&1; do
	kill -0 $! || exit 1
	sleep 0.2
done
