package hosts_test

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// newMirroredCluster returns a cluster with the template docker, whose node has a mirror of Docker Hub on its loopback. The mirror has the
// image app:1 below a path.
func newMirroredCluster(t *testing.T) *harness.Cluster {
	t.Helper()
	const mirror = "127.0.0.1:18001"
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Tree: dockerTree(t), Flags: []string{"--registry-mirrors", "docker.io=http://" + mirror + "/hub"}})
	image := registry.Image(t, v1.Config{}, harness.TinyTree(t))
	config, err := image.ConfigFile()
	if err == nil {
		config.OS, config.Architecture = "linux", runtime.GOARCH
		image, err = mutate.ConfigFile(image, config)
	}
	context := t.TempDir()
	if err == nil {
		err = os.WriteFile(filepath.Join(context, "Dockerfile"), []byte("FROM base\n"), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	r := registry.New(t, "")
	r.Push("hub/library/app:1", image)
	r.Serve(c.Nodes[0].Listen(t.Context(), mirror))
	mustOutput(t, c.Server, "template", "build", context, "--name", "docker", "--from-template", "base", "--services", "on", "--memory", "1GiB")
	return c
}

// TestDockerForCompose does what a task with several services needs from Docker.
func TestDockerForCompose(t *testing.T) {
	server := newMirroredCluster(t).Server
	id := mustOutput(t, server, "sandbox", "create", "--timeout", "15m", "-t", "docker")
	const pull = "docker rmi app:1 >/dev/null 2>&1; docker pull -q app:1 2>/dev/null || echo denied"

	t.Run("mirror", func(t *testing.T) {
		wantOutput(t, server, id, "echo 'FROM app:1' | DOCKER_BUILDKIT=1 docker build -q - >/dev/null && echo built", "built")
		mustOutput(t, server, "sandbox", "set-egress", id, "--no-internet")
		wantOutput(t, server, id, pull, "denied")
		mustOutput(t, server, "sandbox", "set-egress", id, "--no-internet", "--allow-out", "registry-1.docker.io")
		wantOutput(t, server, id, pull, "docker.io/library/app:1")
	})
	t.Run("resource flags", func(t *testing.T) {
		wantOutput(t, server, id, `docker run -d --name main --memory 128m --memory-reservation 64m --memory-swap 256m --memory-swappiness 10 --oom-kill-disable --oom-score-adj 100 \
				--cpus 0.5 --cpu-shares 512 --cpuset-cpus 0 --cpuset-mems 0 --pids-limit 100 --shm-size 128m --ulimit nofile=1024 \
				--blkio-weight 300 --blkio-weight-device /dev/sda:200 --device-read-bps /dev/sda:1mb --device-write-iops /dev/sda:100 \
				app:1 sleep 1d 2>&1 | grep -v '^WARNING\|^[0-9a-f]*$'
			docker update --memory-reservation 32m --cpuset-cpus 0 --pids-limit 200 main`, "main")
	})
	t.Run("signals", func(t *testing.T) {
		wantOutput(t, server, id, `docker exec main bash -c 'kill -TERM 1; kill -KILL 1'; docker exec main bash -c 'echo alive'
			docker kill main; docker wait main`, "alive\nmain\n137")
	})
	t.Run("fork", func(t *testing.T) {
		asRoot(t, server, id, `exec 2>&1; set -e; docker network create net
			docker run -d --name db --network net -v /bin/busybox:/bin/busybox app:1 busybox nc -l -p 7 -e /bin/cat
			docker run -d --name client --network net -v /tmp:/tmp app:1 bash -c 'until exec 3<>/dev/tcp/db/7; do sleep 0.1; done; : >/tmp/connected
				until [ -e /tmp/go ]; do sleep 0.1; done; echo same connection >&3; read -r line <&3; echo $line >/tmp/line'
			until [ -e /tmp/connected ]; do docker exec client bash -c :; done
			echo '{"registry-mirrors": []}' >/etc/docker/daemon.json; kill -HUP $(cat /var/run/docker.pid)
			while docker info 2>&1 | grep -q Mirrors; do :; done; echo {} >/etc/docker/daemon.json`)
		fork := mustOutput(t, server, "sandbox", "fork", id, "--timeout", "15m")
		wantOutput(t, server, fork, ": >/tmp/go; docker wait client; cat /tmp/line", "0\nsame connection")
		// Its Docker was started without the mirror, as that of an older template is.
		wantOutput(t, server, fork, "for i in {1..50}; do docker info 2>&1 | grep -o 'Registry Mirrors' && break; done", "Registry Mirrors")
	})
}
