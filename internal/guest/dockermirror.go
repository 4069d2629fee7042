package guest

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// mirrorAddr is Docker's mirror in every sandbox, so that its configuration is valid on every node. Docker allows plain HTTP on loopback,
	// and the proxy reaches only 127.0.0.1.
	mirrorAddr        = "127.0.0.77:49981"
	mirrorDialTimeout = 3 * time.Second

	dockerConfigFile = "etc/docker/daemon.json"
	maxDockerConfig  = 1 << 20
)

// mirrorRelay passes Docker's connections on to the node's registry mirror.
type mirrorRelay struct {
	mu       sync.Mutex
	node     string       // empty if the node has no mirror
	listener net.Listener // nil until a node has had one
}

// follow sets the address of the node's mirror.
func (m *mirrorRelay) follow(ctx context.Context, node string) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.node = node; node == "" || m.listener != nil {
		return nil
	}
	if m.listener, err = new(net.ListenConfig).Listen(ctx, "tcp", mirrorAddr); err == nil {
		go m.serve(context.WithoutCancel(ctx), m.listener)
	}
	return err
}

func (m *mirrorRelay) serve(ctx context.Context, l net.Listener) {
	for {
		docker, err := l.Accept()
		if err != nil {
			m.mu.Lock()
			defer m.mu.Unlock()
			_, m.listener = l.Close(), nil // Docker then pulls from Docker Hub
			return
		}
		go m.relay(ctx, docker)
	}
}

func (m *mirrorRelay) relay(ctx context.Context, docker net.Conn) {
	defer func() { _ = docker.Close() }() // join has already half-closed it
	m.mu.Lock()
	address := m.node
	m.mu.Unlock()
	if node, err := (&net.Dialer{Timeout: mirrorDialTimeout}).DialContext(ctx, "tcp", address); err == nil {
		join(node, docker, docker)
		_ = node.Close()
	}
}

// useMirror has Docker pull through the node's mirror, if that is not empty.
func (s *Server) useMirror(ctx context.Context, node string) error {
	if err := s.mirror.follow(ctx, node); err != nil || node == "" {
		return err
	}
	changed, err := addMirror(filepath.Join(s.cfg.Root, dockerConfigFile))
	if !changed || err != nil {
		return err
	}
	text, _ := readSmall(filepath.Join(s.cfg.Root, "var/run/docker.pid"), maxDockerConfig) // Docker may not be running
	pid, _ := strconv.Atoi(strings.TrimSpace(text))
	if name, _ := readSmall("/proc/"+strconv.Itoa(pid)+"/comm", maxDockerConfig); name != "dockerd\n" {
		return nil
	}
	return unix.Kill(pid, unix.SIGHUP) // reloads the configuration
}

// addMirror adds the mirror to Docker's configuration, unless that is missing or has the setting.
func addMirror(path string) (changed bool, _ error) {
	const key = "registry-mirrors"
	text, err := readSmall(path, maxDockerConfig)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	var config map[string]json.RawMessage
	if err == nil {
		err = json.Unmarshal([]byte(text), &config)
	}
	if err != nil || config == nil || config[key] != nil {
		return false, err
	}
	config[key] = json.RawMessage(`["http://` + mirrorAddr + `"]`)
	edited, err := json.MarshalIndent(config, "", "  ")
	if err != nil {
		return false, err
	}
	return true, writeSmall(path, string(edited)+"\n")
}
