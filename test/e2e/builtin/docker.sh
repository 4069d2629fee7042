#!/bin/bash
# Runs in a sandbox of the built-in template docker, as its default user. No registry is reachable, so it imports its image.
set -euo pipefail
expect() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: got '$1', want '$2'" >&2; exit 1; }; }
work=$(mktemp -d)
cd "$work"
sudo apt-get update -qq
apt-get download -qq busybox-static
dpkg-deb -x busybox-static*.deb package
mkdir -p root/bin root/tmp app
cp package/usr/bin/busybox root/bin
sudo chroot root /bin/busybox --install -s /bin
tar -C root -c . | docker import - small

cat >app/Dockerfile <<'END'
FROM small AS first
RUN --mount=type=cache,target=/cache echo built >/cache/page && cp /cache/page /page
FROM small
COPY --from=first /page /site/page
RUN rm /bin/vi
CMD ["httpd", "-f", "-p", "80", "-h", "/site"]
END
cat >compose.yaml <<'END'
services:
  web:
    build: app
    image: site
    ports: ["8080:80"]
    networks: [front]
    healthcheck: {test: [CMD, wget, -qO-, "127.0.0.1/page"], interval: 1s}
  client: {image: small, command: sleep 1d, init: true, networks: [front], volumes: ["data:/data"], depends_on: {web: {condition: service_healthy}}}
  outsider: {image: small, command: sleep 1d, init: true}
networks: {front: {}}
volumes: {data: {}}
END
sudo service docker restart
until docker version >/dev/null 2>&1; do sleep 0.2; done
docker compose -p app up --build --wait
expect "$(curl -s localhost:8080/page)" built
expect "$(docker compose -p app exec -T client sh -c 'wget -qO /data/page web/page && cat /data/page')" built
expect "$(docker compose -p app exec -T web sh -c '[ -e /bin/vi ] || echo deleted')" deleted
address=$(docker inspect -f '{{.NetworkSettings.Networks.app_front.IPAddress}}' app-web-1)
expect "$(docker compose -p app exec -T outsider sh -c "timeout 2 wget -qO- $address/page || echo isolated")" isolated
docker compose -p app pause web
expect "$(docker inspect -f '{{.State.Status}}' app-web-1)" paused
docker compose -p app unpause web

export NODE_EXTRA_CA_CERTS=/tmp/host-cas.pem REQUESTS_CA_BUNDLE=/tmp/host-cas.pem PIP_BREAK_SYSTEM_PACKAGES=1
export TESTCONTAINERS_RYUK_DISABLED=true # its image is on Docker Hub
npm install --silent --no-audit --no-fund testcontainers@11
expect "$(node --input-type=module -e "
import { GenericContainer, Network, Wait } from 'testcontainers'
const network = await new Network().start()
const web = await new GenericContainer('site').withNetwork(network).withNetworkAliases('web').withExposedPorts(80).withWaitStrategy(Wait.forHttp('/page', 80)).start()
const published = await (await fetch('http://' + web.getHost() + ':' + web.getMappedPort(80) + '/page')).text()
console.log(published.trim(), (await web.exec(['wget', '-qO-', 'web/page'])).stdout.trim())
await web.stop()
await network.stop()")" 'built built'
pip install -q --target python 'testcontainers<5'
expect "$(PYTHONPATH=python python3 -c "
from urllib.request import urlopen
from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network
with Network() as network, DockerContainer('site').with_network(network).with_network_aliases('web').with_exposed_ports(80) as web:
    inside = web.exec('sh -c \"until wget -qO- web/page 2>/dev/null; do sleep 0.1; done\"').output
    print(urlopen(f'http://{web.get_container_host_ip()}:{web.get_exposed_port(80)}/page').read().decode().strip(), inside.decode().strip())")" 'built built'

# containerd's own snapshotter
docker save site >site.tar
ctr=(sudo ctr --address /run/docker/containerd/containerd.sock --namespace own)
"${ctr[@]}" images import site.tar
expect "$("${ctr[@]}" run --rm docker.io/library/site:latest once sh -c '[ -e /bin/vi ] || cat /site/page')" built
