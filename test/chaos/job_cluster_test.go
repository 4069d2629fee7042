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
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

const (
	// jobRegistry is served on each host.
	jobRegistry = "127.0.0.1:5000"
	// jobProxy is the address of the proxy on each server, and of the load balancer on the client's host. The proxy also serves the API.
	jobProxy  = "127.0.0.1:3002"
	jobDomain = "cloister.localhost:3002"
)

// jobSize has the minimum number of trials. quota is the number of sandboxes that each project may run.
type jobSize struct{ trials, images, workers, quota int }

// job is an evaluation on three servers, which also run sandboxes and proxies. The SDK runs on another host, and uses TLS.
type job struct {
	jobSize

	t        *testing.T
	rng      *rand.Rand
	cluster  *harness.Cluster
	client   *harness.Machine
	registry *registry.Registry
	// keys has an API key for each project.
	keys map[string]string
	// excluded is the server that gets no new connections from the load balancer, or nil.
	excluded atomic.Pointer[harness.Machine]
	meter    meter
	// nodes counts the nodes that have joined, and failures the trials that were reported.
	nodes, failures int
}

func jobProjects() []string { return []string{"red", "blue"} }

func newJob(t *testing.T, size jobSize) *job {
	t.Helper()
	usual := config.Default() // the harness deviates from these
	flags := []string{
		"--pool-min", strconv.Itoa(usual.PoolMin), "--pool-max", strconv.Itoa(usual.PoolMax), "--standing-guests", strconv.Itoa(usual.ResidentGuests),
		"--parked-sentries", strconv.Itoa(usual.PrestartedSentries), "--storage", usual.Storage, "--log-level", usual.LogLevel,
		"--proxy-drain-delay", usual.ProxyDrainDelay.String(), "--outbound-hosts", jobRegistry,
	}
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: flags})
	j := &job{jobSize: size, t: t, rng: rand.New(rand.NewPCG(seedtest.Seed(t, "JOB_SEED"), 0)), cluster: c, registry: registry.New(t, ""), keys: map[string]string{}}
	for i := 1; i < 3; i++ {
		c.AddServer(ServerName(i))
	}
	for _, m := range c.Servers {
		j.registry.Serve(m.Listen(t.Context(), jobRegistry))
		j.leader()
		j.detach(m)
	}
	j.leader()
	j.addClient()
	j.pushImages()
	for _, project := range jobProjects() {
		j.cli("project", "create", project)
		j.cli("project", "create-wait", project, "10m")
		j.cli("project", "quota", project, "--sandboxes", strconv.Itoa(size.quota))
		key, err := c.Client().WithProject(project).CreateKey(t.Context(), client.CreateKeyRequest{Name: "job", Role: "sandboxes", May: []string{"create:templates"}})
		j.must(err)
		j.keys[project] = key.Secret
	}
	return j
}

// detach restarts a new host's daemon in the background, where it can reload and upgrade.
func (j *job) detach(m *harness.Machine) {
	m.Detach()
	j.meter.watch(m)
	j.awaitNode(m)
}

// leader waits until all servers follow one leader, and returns it.
func (j *job) leader() *harness.Machine { return j.cluster.Leader(j.cluster.Servers...) }

func daemonPID(m *harness.Machine) int {
	holder, _ := datadir.HolderOf(m.DataDir())
	return holder.PID
}

func (j *job) must(err error) {
	j.t.Helper()
	if err != nil {
		j.t.Fatal(err)
	}
}

// cli runs a command on the server that was last known to lead.
func (j *job) cli(args ...string) {
	j.t.Helper()
	j.cliOn(j.cluster.Server, args...)
}

func (j *job) cliOn(m *harness.Machine, args ...string) {
	j.t.Helper()
	if out, code := m.CLI(j.t.Context(), args...); code != 0 {
		j.t.Fatalf("%s: %v: exit code %d: %s", m.Name, args, code, out)
	}
}

func (j *job) drain(m *harness.Machine) { j.cli("node", "drain", m.Name, "--all") }

// fill cordons the servers until an added node runs some trials. The scheduler prefers the servers, which have the images, because it
// measures the same CPUs on all hosts.
func (j *job) fill(node *harness.Machine) {
	cordon := func(command string) {
		for _, m := range j.cluster.Servers {
			j.cli("node", command, m.Name)
		}
	}
	cordon("cordon")
	j.cluster.Wait("trials on "+node.Name, func(ctx context.Context) bool {
		n, err := j.cluster.Node(ctx, node)
		return err == nil && n.Sandboxes > 2
	})
	cordon("uncordon")
}

func (j *job) addNode() {
	j.nodes++
	m := j.cluster.Lab.Machine(fmt.Sprint("node", j.nodes))
	j.registry.Serve(m.Listen(j.t.Context(), jobRegistry))
	j.cluster.Nodes = append(j.cluster.Nodes, j.cluster.Join(m, "node"))
	j.detach(m)
}

func (j *job) awaitNode(m *harness.Machine) {
	since := time.Now()
	j.cluster.Wait(m.Name+" to be ready", func(ctx context.Context) bool {
		n, err := j.cluster.Node(ctx, m)
		return err == nil && n.State == "ready" && n.LastSeenAt.After(since)
	})
}

// addClient adds the SDK's host, with a TCP load balancer for the servers.
func (j *job) addClient() {
	j.client = j.cluster.Lab.Machine("client")
	l, err := j.client.Listen(j.t.Context(), jobProxy)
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
		m := j.cluster.Servers[(turn+i)%len(j.cluster.Servers)]
		if m == j.excluded.Load() {
			continue
		}
		if server, err := m.Dial(j.t.Context(), "tcp", jobProxy); err == nil {
			go func() { _, _ = io.Copy(server, conn); _ = server.Close() }()
			_, _ = io.Copy(conn, server)
			return
		}
	}
}

func imageName(i int) string { return fmt.Sprintf("%s/task:%d", jobRegistry, i) }

// pushImages pushes siblings. They share a base layer with the compiler and the tests, and their own layers differ in a twentieth of the files.
func (j *job) pushImages() {
	const files, fileBytes = 200, 16 << 10
	tree := harness.CompilerTree(j.t, "testdata/test.c", "mkfifo")
	j.must(os.CopyFS(tree, os.DirFS("testdata")))
	base, own := registry.Image(j.t, v1.Config{}, tree), j.t.TempDir()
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
