#!/bin/sh
# Builds the root file system of a test host and becomes its systemd. It runs as PID 1 of new PID, mount, UTS, IPC and cgroup namespaces.
# Usage: systemd.sh DIR NAME SHARE, where SHARE appears at the same path inside the host.
set -eu
dir=$1 name=$2 share=$3
root=$dir/root

# The simulated host shares the installed software of the real one. Its changes stay in DIR.
layers='etc usr var/lib/dpkg var/lib/apt var/cache/debconf'
mount --make-rprivate /
mkdir -p "$root"
mount --bind "$root" "$root"
cd "$root"
if [ ! -L bin ]; then
	mkdir -p dev home proc root run srv sys tmp var/cache/apt/archives/partial var/log/journal var/tmp ".$share"
	chmod 1777 tmp var/tmp
	for link in bin sbin lib lib64; do ln -s "usr/$link" "$link"; done
	ln -s ../run var/run
	ln -s ../run/lock var/lock
fi
for layer in $layers; do
	[ -d "/$layer" ] || continue
	mkdir -p "$layer" "$dir/upper/$layer" "$dir/work/$layer"
	mount -t overlay overlay -o "lowerdir=/$layer,upperdir=$dir/upper/$layer,workdir=$dir/work/$layer" "$layer"
done
mkdir -p "$dir/local/bin"
mount --bind "$dir/local" usr/local
mount --bind "$share" ".$share"
# The default storage is a plain directory until a test unmounts this.
mount --bind /dev/null usr/sbin/mkfs.xfs

mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/net dev/pts dev/shm
for device in null zero full random urandom tty fuse net/tun; do
	[ ! -e "/dev/$device" ] || cp -a "/dev/$device" "dev/$device"
done
# Storage images need loop devices.
[ ! -e /dev/loop-control ] || cp -a /dev/loop-control dev/
for number in $(seq 0 63); do mknod -m 600 "dev/loop$number" b 7 "$number"; done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

# Only the network settings of the kernel belong to this host.
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
	mount -t cgroup2 cgroup2 sys/fs/cgroup
else
	mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
	while IFS=: read -r _ controllers _; do
		case $controllers in
		'') type=cgroup2 options=rw at=unified ;;
		name=*) type=cgroup options=none,$controllers at=${controllers#name=} ;;
		*) type=cgroup options=$controllers at=$controllers ;;
		esac
		mkdir "sys/fs/cgroup/$at"
		mount -t "$type" -o "$options" "$type" "sys/fs/cgroup/$at"
	done </proc/self/cgroup
fi
pivot_root . .
umount -l .
cd /

if [ ! -e /etc/test-host ]; then
	rm -rf /etc/systemd/system /etc/cloister* /etc/default/cloister /etc/ssh/ssh_host_* /etc/ssh/ssh*_config.d/* /etc/sudoers.d/* /etc/resolv.conf /etc/hosts /etc/machine-id
	rm -f /usr/bin/cloister /usr/lib/systemd/system/cloister.service /usr/sbin/policy-rc.d
	: >/etc/fstab
	systemd-id128 new >/etc/machine-id
	echo "$name" >/etc/hostname
	printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >/etc/hosts
	echo 'nameserver 10.99.0.1' >/etc/resolv.conf
	ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
	useradd --create-home ada
	echo 'ada ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ada
	for home in /root /home/ada; do
		install -d -m 700 "$home/.ssh"
		install -m 600 "$share/key" "$home/.ssh/id_ed25519"
		install -m 600 "$share/key.pub" "$home/.ssh/authorized_keys"
	done
	chown -R ada /home/ada
	usermod --password '*' ada
	usermod --password '*' root
	# Most units that the distribution starts at boot would configure the kernel and the devices of the real host.
	units=/etc/systemd/system
	mkdir -p $units
	for wanted in /usr/lib/systemd/system/*.target.wants/*; do
		unit=${wanted##*/}
		case $unit in
		systemd-journal*.service | systemd-journald.socket | systemd-journald-dev-log.socket | systemd-tmpfiles-setup.service | systemd-user-sessions.service | dbus.*) ;;
		*) ln -sf /dev/null "$units/$unit" ;;
		esac
	done
	mkdir $units/multi-user.target.wants
	ln -s /usr/lib/systemd/system/ssh.service $units/multi-user.target.wants/
	touch /etc/test-host
fi
exec env -i container=test setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-syslog /usr/lib/systemd/systemd --unit=multi-user.target
