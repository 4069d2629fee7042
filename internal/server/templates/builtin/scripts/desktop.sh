# Install noVNC where the SDK expects it, and configure the browser.
set -e
cd "$(mktemp -d)"
apt-get update -qq -o Acquire::Languages=none
apt-get download -qq -o APT::Sandbox::User=root novnc # only its pages are needed, and the package depends on parts of OpenStack
dpkg-deb -x novnc_*.deb .
mv usr/share/novnc /opt/noVNC
mv usr/share/doc/novnc /usr/share/doc/
rm -r "$PWD"
cd /usr/share/applications

# Programs launch the browser under these names. Debian's Firefox needs arch_prctl(ARCH_SET_GS), which gVisor lacks.
for name in firefox firefox-esr google-chrome; do
	sed '/^\[Desktop Entry\]/a NoDisplay=true' chromium.desktop >$name.desktop
done
cat >/etc/chromium.d/sandbox-desktop <<'END'
export CHROMIUM_FLAGS="$CHROMIUM_FLAGS --no-first-run --no-default-browser-check --password-store=basic --disable-gpu --disable-background-networking"
END

# Without a panel configuration, the first session opens a dialog.
cp /etc/xdg/xfce4/panel/default.xml /etc/xdg/xfce4/xfconf/xfce-perchannel-xml/xfce4-panel.xml

# For each client, x11vnc probes every possible file descriptor. At the sandbox's limit of a million, that takes about a minute.
cat >/usr/local/bin/x11vnc <<'END'
#!/bin/sh
ulimit -Sn 1024
exec /usr/bin/x11vnc "$@"
END
chmod 755 /usr/local/bin/x11vnc
