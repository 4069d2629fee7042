package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

const (
	jobDomain = "cloister.localhost"
	// jobRegistry is served on each node.
	jobRegistry = "127.0.0.1:5000"
	// jobAPI is the address of the API on each server, and of the load balancer on the proxy's host.
	jobAPI = "127.0.0.1:3000"
)

type jobSize struct{ trials, images, workers int }

// job is an evaluation on three servers, three nodes and a separate proxy. The SDK runs on the proxy's host, and uses TLS.
type job struct {
	jobSize

	t        *testing.T
	rng      *rand.Rand
	cluster  *harness.Cluster
	proxy    *harness.Machine
	registry *registry.Registry
	// keys has an API key for each project.
	keys map[string]string
	// nodes counts the nodes that have joined, and failures the trials that were reported.
	nodes, failures int
}

func jobProjects() []string { return []string{"red", "blue"} }

func newJob(t *testing.T, size jobSize) *job {
	t.Helper()
	usual := config.Default() // the harness deviates from these
	flags := []string{
		"--pool-min", strconv.Itoa(usual.PoolMin), "--pool-max", strconv.Itoa(usual.PoolMax), "--standing-guests", strconv.Itoa(usual.ResidentGuests),
		"--parked-sentries", strconv.Itoa(usual.PrestartedSentries), "--storage", usual.Storage, "--log-level", "info", "--outbound-hosts", jobRegistry,
	}
	c := harness.NewCluster(t, harness.Shape{Flags: flags, ServersInMemory: true})
	j := &job{jobSize: size, t: t, rng: rand.New(rand.NewPCG(harness.Seed(t, "JOB_SEED"), 0)), cluster: c, registry: registry.New(t, ""), keys: map[string]string{}}
	for i := 1; i < 3; i++ {
		c.AddServer(ServerName(i), "--server-only")
	}
	for _, m := range c.Servers {
		m.Started = prefer
		prefer(m.PID())
	}
	c.Leader()
	for range 3 {
		j.addNode()
	}
	j.addProxy()
	j.pushImages()
	for _, project := range jobProjects() {
		_, err := c.Client().CreateProject(t.Context(), client.CreateProjectRequest{Name: project})
		j.must(err)
		key, err := c.Client().WithProject(project).CreateKey(t.Context(), client.CreateKeyRequest{Name: "job", Role: "sandboxes", May: []string{"create:templates"}})
		j.must(err)
		j.keys[project] = key.Secret
	}
	return j
}

// prefer gives a server the CPU time that it would have on a host of its own. Starved by the trials, it would lose elections.
func prefer(pid int) {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, thread := range threads { // new threads inherit the priority
		id, _ := strconv.Atoi(thread.Name())
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, id, -10) // it may have exited
	}
}

func (j *job) must(err error) {
	j.t.Helper()
	if err != nil {
		j.t.Fatal(err)
	}
}

func (j *job) cli(args ...string) {
	j.t.Helper()
	if out, code := j.cluster.Server.CLI(j.t.Context(), args...); code != 0 {
		j.t.Fatalf("%v: exit code %d: %s", args, code, out)
	}
}

func (j *job) drain(m *harness.Machine) { j.cli("node", "drain", m.Name, "--all") }

func (j *job) addNode() {
	j.nodes++
	m := j.cluster.Lab.Machine(fmt.Sprint("node", j.nodes))
	j.registry.Serve(m.Listen(j.t.Context(), jobRegistry))
	j.cluster.Nodes = append(j.cluster.Nodes, j.cluster.Join(m, "node"))
	j.awaitNode(m)
}

func (j *job) awaitNode(m *harness.Machine) {
	since := time.Now()
	j.cluster.Wait(m.Name+" to be ready", func(ctx context.Context) bool {
		n, err := j.cluster.Node(ctx, m)
		return err == nil && n.State == "ready" && n.LastSeenAt.After(since)
	})
}

func (j *job) tlsFile(name string) string {
	return filepath.Join(j.cluster.Servers[0].DataDir(), "tls", name)
}

// addProxy also starts a TCP load balancer for the API on its host, which stands in for a DNS name with the addresses of all servers.
func (j *job) addProxy() {
	c := j.cluster
	if out, code := c.Servers[0].CLI(j.t.Context(), "cert", "--domain", jobDomain); code != 0 {
		j.t.Fatal(out)
	}
	j.proxy = c.Join(c.Lab.Machine("proxy"), "proxy", "--tls-cert", j.tlsFile("server.pem"), "--tls-key", j.tlsFile("server-key.pem"))
	c.Proxies = append(c.Proxies, j.proxy)
	l, err := j.proxy.Listen(j.t.Context(), jobAPI)
	j.must(err)
	var open sync.WaitGroup
	j.t.Cleanup(func() { _ = l.Close(); open.Wait() })
	open.Go(func() {
		for turn := 0; ; turn++ {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			open.Go(func() { j.forward(conn, turn) })
		}
	})
}

// forward connects a client to the next server that listens.
func (j *job) forward(conn net.Conn, turn int) {
	defer func() { _ = conn.Close() }()
	for i := range j.cluster.Servers {
		server, err := j.cluster.Servers[(turn+i)%len(j.cluster.Servers)].Dial(j.t.Context(), "tcp", jobAPI)
		if err == nil {
			go func() { _, _ = io.Copy(server, conn); _ = server.Close() }()
			_, _ = io.Copy(conn, server)
			return
		}
	}
}

func imageName(i int) string { return fmt.Sprintf("%s/task:%d", jobRegistry, i) }

// pushImages pushes siblings. They share a base layer, and their own layers differ in a twentieth of the files.
func (j *job) pushImages() {
	const files, fileBytes = 200, 16 << 10
	base, own := registry.Image(j.t, v1.Config{}, harness.TinyTree(j.t, "mkfifo")), j.t.TempDir()
	random, data := rand.NewChaCha8([32]byte{}), make([]byte, fileBytes)
	for i := range j.images {
		for n := range files {
			if i == 0 || j.rng.IntN(20) == 0 {
				_, _ = random.Read(data)
				j.must(os.WriteFile(filepath.Join(own, fmt.Sprint("source", n)), data, 0o644))
			}
		}
		j.must(os.WriteFile(filepath.Join(own, "task"), []byte(imageName(i)+"\n"), 0o644))
		layers, layersErr := registry.Image(j.t, v1.Config{}, own).Layers()
		image, err := mutate.AppendLayers(base, layers...)
		j.must(errors.Join(layersErr, err))
		j.registry.Push(fmt.Sprint("task:", i), image)
	}
}
