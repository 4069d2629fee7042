package harness

import (
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/client"
)

// AddServer joins a new host as a server with a node and a proxy. The flags are passed to `cloister join`.
func (c *Cluster) AddServer(name string, flags ...string) *Machine {
	c.tb.Helper()
	m := c.Join(c.Lab.Machine(name), "server", flags...)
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
