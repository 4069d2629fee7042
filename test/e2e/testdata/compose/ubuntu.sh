#!/bin/bash
# Turns Debian into a stand-in for ubuntu:24.04, in which the adapters' recipes get Debian's Docker instead of that from Docker's servers.
# Like that image, it has no curl until a build installs one.
set -e
cd /usr/local/bin
cat >install-docker <<'END'
#!/bin/sh
apt-get update -qq && DEBIAN_FRONTEND=noninteractive exec /usr/bin/apt-get install -qq --no-install-recommends \
  -o Dpkg::Options::=--force-unsafe-io docker.io docker-cli docker-compose docker-buildx iptables
END
cat >apt-get <<'END'
#!/bin/sh
rm -f /etc/apt/sources.list.d/docker.list
case "$*" in *docker-ce*) exec install-docker ;; esac
exec /usr/bin/apt-get "$@"
END
cat >stand-in-curl <<'END'
#!/bin/sh
case "$*" in
  *get.docker.com*) echo 'install-docker </dev/null' ;;
  *download.docker.com*) gpg --enarmor </usr/share/keyrings/debian-archive-keyring.gpg ;;
  *) exec /usr/bin/curl "$@" ;;
esac
END
chmod 755 install-docker apt-get stand-in-curl
echo 'DPkg::Post-Invoke { "[ ! -e /usr/bin/curl ] || ln -sf stand-in-curl /usr/local/bin/curl"; };' >/etc/apt/apt.conf.d/stand-in
