package harness

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cloister-dev/cloister/client"
)

// AddServer joins a new host as a server with a node and a proxy. The flags are passed to `cloister join`.
func (c *Cluster) AddServer(name string, flags ...string) *Machine {
	c.tb.Helper()
	m := c.Join(c.serverHost(name), "server", flags...)
	c.Servers = append(c.Servers, m)
	return m
}

// Leader waits until each of the given servers, or else each running one, is a ready voter and follows the same leader among them. It makes
// that leader the cluster's Server, and returns it.
func (c *Cluster) Leader(among ...*Machine) *Machine {
	c.tb.Helper()
	if len(among) == 0 {
		among = slices.DeleteFunc(slices.Clone(c.Servers), func(m *Machine) bool { return !m.Running() })
	}
	Eventually(c.tb, func(ctx context.Context) error {
		var all client.ServerList
		for i, m := range among {
			api := m.Client()
			seen, err := api.ListServers(ctx)
			if api.Close(); err != nil || i > 0 && seen.Term != all.Term {
				return fmt.Errorf("%s sees %+v after %+v: %w", m.Name, seen, all, err)
			}
			if all = seen; !slices.ContainsFunc(all.Servers, func(s client.Server) bool { return s.Name == m.Name && s.State == "ready" && s.Role != "learner" }) {
				return fmt.Errorf("%s is no ready voter: %+v", m.Name, all)
			}
		}
		leader, _ := all.Leader()
		i := slices.IndexFunc(among, func(m *Machine) bool { return m.Name == leader.Name })
		if i < 0 {
			return fmt.Errorf("the leader is %s", leader.Name)
		}
		c.Server = among[i]
		return nil
	})
	return c.Server
}

// Others returns the servers except one.
func (c *Cluster) Others(except *Machine) []*Machine {
	return slices.DeleteFunc(slices.Clone(c.Servers), func(m *Machine) bool { return m == except })
}

// Flags returns the flags that every daemon of the cluster gets.
func (c *Cluster) Flags() []string { return slices.Clone(c.flags) }

// Balancer starts a load balancer on loopback and returns its URL. It sends each request to the next server that accepts a connection, and
// never sends a request twice.
func (c *Cluster) Balancer() string {
	var turn atomic.Int64
	servers := slices.Clone(c.Servers)
	dial := func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		for range servers {
			if conn, err = servers[turn.Add(1)%int64(len(servers))].Dial(ctx, network, address); err == nil {
				break
			}
		}
		return conn, err
	}
	front := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.Host = "http", "127.0.0.1:3000", ""
		},
		Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true},
		ErrorLog:  slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
	})
	c.tb.Cleanup(front.Close)
	return front.URL
}

// AdminKey returns the API key that the first server created.
func (c *Cluster) AdminKey() string {
	c.tb.Helper()
	text, err := os.ReadFile(filepath.Join(c.Servers[0].DataDir(), "admin.key"))
	if err != nil {
		c.tb.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// AuditLog returns the concatenated audit files of a server.
func (m *Machine) AuditLog() (all []byte) {
	names, _ := filepath.Glob(filepath.Join(m.DataDir(), "server", "audit", "*.jsonl"))
	for _, name := range names {
		text, _ := os.ReadFile(name) //nolint:gosec // a file of the test's own server; a missing one shortens the result
		all = append(all, text...)
	}
	return all
}
