package installer

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

// tryPorts tests connectivity between the servers and each new host, in the directions that the cluster needs. Both sides listen during the
// test.
func (in *Installer) tryPorts(ctx context.Context) error {
	server := in.contact
	if !in.healthy(server) {
		return context.Cause(ctx)
	}
	trials := in.portTests()
	if len(trials) < 2 {
		return context.Cause(ctx)
	}
	var asked sync.WaitGroup
	for _, t := range trials {
		asked.Go(func() { in.ports(ctx, t) })
	}
	for _, reached := range []string{PortsOpen, PortsTried} { // barriers: all listen before any dials, and all have dialed before any stops listening
		for _, t := range trials {
			<-t.steps[reached]
		}
		for _, t := range trials {
			t.more <- struct{}{}
		}
	}
	asked.Wait()
	return context.Cause(ctx)
}

// portsOf returns the TCP ports that a host opens to other hosts. Those that its roles do not need are empty.
func (in *Installer) portsOf(v *session) (cluster, store, node string) {
	if v.host.Server {
		cluster = v.portOf("cluster-addr", clusterPort)
	}
	if v.host.Server && len(in.servers()) > 1 {
		store = v.portOf("store-addr", storePort)
	}
	if v.host.Node && (!v.host.Server || store != "") {
		node = v.nodePort()
	}
	return cluster, store, node
}

// portTests returns the port tests of the servers and of the new hosts.
func (in *Installer) portTests() (out []*portTest) {
	hosts := slices.DeleteFunc(slices.Clone(in.sessions), func(v *session) bool { return !in.healthy(v) })
	if !slices.ContainsFunc(hosts, in.isNew) {
		return nil
	}
	for _, v := range hosts {
		if !v.host.Server && !in.isNew(v) {
			continue
		}
		cluster, store, node := in.portsOf(v)
		t := newPortTest(v, Request{Listen: strings.Fields(cluster + " " + store + " " + node)})
		for _, to := range hosts {
			if to != v && (in.isNew(v) || in.isNew(to)) {
				in.addTarget(t, to)
			}
		}
		out = append(out, t)
	}
	return out
}

// isNew reports whether the connections of a host other than the contact must be tested.
func (in *Installer) isNew(v *session) bool {
	return v != in.contact && !v.readOnly && (!v.facts.Running || in.cfg.Check || v.facts.Role != roleOf(v.host) || redirected(v.facts, in.contact.facts))
}

// addTarget adds the ports of another host that a test's host connects to.
func (in *Installer) addTarget(t *portTest, to *session) {
	add := func(port string, required bool) {
		if port == "" {
			return
		}
		address := net.JoinHostPort(addressOf(to.host, to.conn.Address(), to.facts), port)
		if t.request.Dial = append(t.request.Dial, address); required {
			t.required = append(t.required, address)
		}
	}
	from, required := t.session.host, to == in.contact // a closed port of any other host must not reject this one
	cluster, store, node := in.portsOf(to)
	add(cluster, required)
	if from.Server {
		add(store, required)
	}
	if from.Server || !from.Node {
		add(node, false) // a node that cannot be dialed still works over its own link
	}
}

// The progress steps with which a host reports that it is listening, and that it has dialed the others.
const (
	PortsOpen  = "listening"
	PortsTried = "tried"
)

// portTest is one host's part in the port test.
type portTest struct {
	session *session
	request Request
	// required are the addresses without which the host cannot be installed.
	required []string
	// steps has a channel per step, which is closed when the host reports the step or fails. reached has the idempotent functions that
	// close them.
	steps   map[string]chan struct{}
	reached map[string]func()
	// more releases the host from a barrier.
	more chan struct{}
}

func newPortTest(v *session, r Request) *portTest {
	r.Do, r.Settings = DoPorts, v.settings
	t := &portTest{session: v, request: r, steps: make(map[string]chan struct{}), reached: make(map[string]func()), more: make(chan struct{}, 2)}
	for _, step := range []string{PortsOpen, PortsTried} {
		c := make(chan struct{})
		t.steps[step], t.reached[step] = c, sync.OnceFunc(func() { close(c) })
	}
	return t
}

// ports runs a host's port test and records the unreachable addresses.
func (in *Installer) ports(ctx context.Context, t *portTest) {
	v := *t.session // a copy, because these steps are not shown to the user
	v.notify = func(step string) {
		if reached := t.reached[step]; reached != nil {
			reached()
		}
	}
	a, err := v.call(ctx, t.request, t.more)
	for _, reached := range t.reached {
		reached()
	}
	if err != nil {
		in.fail(t.session, err)
		return
	}
	t.session.facts.Findings = append(t.session.facts.Findings, forInstall(t.session.host, forRole(t.session.host, a.Findings))...)
	found := preflight.Finding{Check: "ports", Level: preflight.LevelOK, Detail: "the other hosts are reachable"}
	if len(a.Unreachable) > 0 {
		needed := slices.ContainsFunc(t.required, func(address string) bool { return slices.Contains(a.Unreachable, address) })
		found = preflight.Finding{
			Check: "ports", Level: preflight.LevelFail, Detail: fmt.Sprintf("%s cannot reach %s", v.host.Name, strings.Join(a.Unreachable, ", ")),
			Remedy: "open these TCP ports to the other hosts, in the host firewalls and in the cloud firewall" + in.opening(a.Unreachable),
		}
		if !needed {
			found.Level = preflight.LevelWarn
		}
	}
	t.session.facts.Findings = append(t.session.facts.Findings, found)
}

// opening returns the firewall commands for the unreachable hosts, if their distributions have a default firewall.
func (in *Installer) opening(silent []string) string {
	var out strings.Builder
	for _, v := range in.sessions {
		for _, address := range silent {
			host, port, err := net.SplitHostPort(address)
			if err != nil || v.facts == nil || addressOf(v.host, v.conn.Address(), v.facts) != host {
				continue
			}
			if len(evalAddress(v.host, v.facts)) > 0 {
				_, _ = fmt.Fprintf(&out, "; %s does not have the address %s, so check its ip=", v.host.Name, host) // never fails
			}
			if command := v.facts.system().OpenPortCommand(port); command != "" {
				_, _ = fmt.Fprintf(&out, "; on %s: %s", v.host.Name, command) // never fails
			}
		}
	}
	return out.String()
}
