# shellcheck shell=sh
# Waits until systemd has booted.
tries=0
until [ -S /run/systemd/private ]; do
	[ $((tries += 1)) -le 600 ] || exit 1
	sleep 0.1
done
systemctl is-system-running --wait || : # a failed unit is no reason to stop
