# shellcheck shell=sh
# Prepares an image for systemd as PID 1.
set -e
if { [ ! -x /lib/systemd/systemd ] || [ ! -x /usr/bin/dbus-daemon ]; } && command -v apt-get >/dev/null; then
	apt-get update -qq -o Acquire::Languages=none || :
	DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends -o Acquire::Retries=3 systemd dbus || :
	apt-get clean
fi
if [ ! -x /lib/systemd/systemd ]; then
	echo 'the image has no /lib/systemd/systemd: install systemd in an earlier step' >&2
	exit 1
fi
mkdir -p /etc/systemd/system
mask() { for unit; do ln -sf /dev/null "/etc/systemd/system/$unit"; done; }
# /tmp is part of the disk. The others fail in a sandbox, or configure what the node does.
mask tmp.mount run-lock.mount getty.target console-getty.service systemd-sysctl.service systemd-modules-load.service \
	systemd-resolved.service systemd-timesyncd.service systemd-networkd.service systemd-networkd.socket systemd-networkd-wait-online.service
# These would take the package manager's lock at random times.
mask apt-daily.timer apt-daily-upgrade.timer
# The end of PID 1 would kill the sandbox.
mask reboot.target soft-reboot.target poweroff.target halt.target kexec.target exit.target
if [ -f /usr/sbin/policy-rc.d ]; then # packages start their services, except in build steps
	printf '#!/bin/sh\n[ -d /run/systemd/system ] || exit 101\n' >/usr/sbin/policy-rc.d
fi
: >/etc/machine-id
