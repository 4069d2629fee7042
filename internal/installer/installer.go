package installer

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
)

// Config configures an Installer.
type Config struct {
	Inventory *inventory.Inventory
	Dialer    *sshexec.Dialer
	// Binary is the path of this binary, which is copied to the hosts.
	Binary string
	// DataDir is the hosts' default data directory.
	DataDir string
	// Settings are shared by all hosts. If they are nil, those of the last installation remain.
	Settings map[string]any
	// Complete adds to these settings what the command's flags imply. It may be nil.
	Complete func(settings map[string]any)
	// Promote allows nodes that are listed as servers to become servers.
	Promote bool
	// Offline forbids downloading packages.
	Offline bool
	// Bundle is copied to the hosts in addition to the binary. It may be nil.
	Bundle *Bundle
	// Limit contains name patterns that select the hosts to change. If it is empty, all hosts are selected.
	Limit []string
	// Ignore lists the checks whose failures are reduced to warnings.
	Ignore []string
	// Check runs the preflight checks on every host, even if its daemon is running.
	Check bool
	// Keep leaves the staged binary on the hosts, so that the next command can reuse it.
	Keep bool
	// HealthTimeout is how long an upgraded host may take to become healthy. 0 means the default.
	HealthTimeout time.Duration
	// NoBackup skips the backup before the upgrade of a server.
	NoBackup bool
	// Notify receives each host's progress. It may be called concurrently.
	Notify func(machine, text string)
}

// Installer manages the hosts of an inventory.
type Installer struct {
	cfg      Config
	self     binaryInfo
	sessions []*session
	failed   map[string]string
	mu       sync.Mutex // guards failed

	// listed is a copy of the inventory without the entries of colocated proxies, which cfg.Inventory has.
	listed inventory.Inventory
	// contact is the server that receives the requests about the cluster.
	contact *session
	// removed are the members that Apply has removed from the cluster.
	removed []Member
}

// binaryInfo identifies this binary, for comparison with those on the hosts. sum is its size and the hash of its first bytes.
type binaryInfo struct {
	path, sum, architecture string
	size                    int64
}

// New returns an Installer. It does not connect to any host.
func New(cfg Config) (*Installer, error) {
	f, err := os.Open(cfg.Binary)
	if err != nil {
		return nil, fmt.Errorf("read the cloister binary: %w", err)
	}
	defer func() { _ = f.Close() }() // opened for reading
	sum := sha256.New()
	_, err = io.Copy(sum, io.LimitReader(f, binaryPrefixSize))
	info, statErr := f.Stat()
	if err = errors.Join(err, statErr); err != nil {
		return nil, fmt.Errorf("read the cloister binary: %w", err)
	}
	in := &Installer{cfg: cfg, listed: *cfg.Inventory, failed: make(map[string]string)}
	in.listed.Hosts = slices.Clone(in.listed.Hosts)
	in.self = binaryInfo{cfg.Binary, fmt.Sprintf("%d\n%x", info.Size(), sum.Sum(nil)), map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH], info.Size()}
	if err := in.assignSessions(); err != nil {
		return nil, err
	}
	_, err = in.computeSettings() // rejects invalid settings before the first login
	return in, err
}

// assignSessions gives each selected host and each server a session. It can be repeated after roles have changed.
func (in *Installer) assignSessions() error {
	chosen, err := limited(&in.listed, in.cfg.Limit)
	if err != nil {
		return err
	}
	all, nodes, err := splitProxies(&in.listed)
	if err != nil {
		return err
	}
	for i := range all.Hosts {
		m := &all.Hosts[i]
		wanted := chosen[m.Name] || chosen[nodes[m.Name]]
		if v := in.find(m.Name); v != nil {
			v.host = m
		} else if wanted || m.Server { // the servers are always needed, because the others join through one of them
			notify := func(text string) { in.cfg.Notify(m.Name, text) }
			in.sessions = append(in.sessions, &session{host: m, node: in.find(nodes[m.Name]), readOnly: !wanted, notify: notify})
		}
	}
	in.cfg.Inventory, in.contact = all, in.find(all.Server().Name)
	return nil
}

// find returns a host's session, or nil.
func (in *Installer) find(name string) *session {
	for _, v := range in.sessions {
		if v.host.Name == name {
			return v
		}
	}
	return nil
}

// Close disconnects from all hosts.
func (in *Installer) Close(ctx context.Context) {
	in.each(func(*session) bool { return true }, func(v *session) error { v.close(ctx, in.cfg.Keep); return nil })
}

// each runs work concurrently on the selected hosts and records the failures.
func (in *Installer) each(some func(*session) bool, work func(*session) error) {
	var working sync.WaitGroup
	for _, v := range in.sessions {
		if !some(v) {
			continue
		}
		working.Go(func() {
			if err := work(v); err != nil {
				in.fail(v, err)
			}
		})
	}
	working.Wait()
}

func (in *Installer) fail(v *session, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.failed[v.host.Name] = err.Error()
}

// healthy reports whether a host has had no failure so far.
func (in *Installer) healthy(v *session) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.failed[v.host.Name] == ""
}

// Plan connects to every host and returns the plan. It changes nothing. Failures of individual hosts are part of the plan, not errors.
func (in *Installer) Plan(ctx context.Context) (Plan, error) {
	hosts := func(v *session) bool { return v.node == nil && in.healthy(v) }
	in.each(hosts, func(v *session) error { return v.open(ctx, in.cfg.Dialer, in.self) })
	in.each(hosts, func(v *session) error { return in.readExisting(ctx, v) })
	roleNotes, err := in.adjustRoles()
	if err != nil {
		return Plan{}, err
	}
	notes, err := in.computeSettings()
	if err != nil {
		return Plan{}, err
	}
	in.each(hosts, func(v *session) error { return in.inspect(ctx, v) })
	in.each(func(v *session) bool { return v.node != nil && in.healthy(v) }, func(v *session) error { return in.inspectColocated(ctx, v) })
	in.chooseContact()
	if err := in.tryPorts(ctx); err != nil {
		return Plan{}, err
	}
	in.compare()
	facts := in.chooseContact()
	p := MakePlan(in.cfg.Inventory, facts, in.failed)
	in.narrow(&p)
	p.Upgrades = upgradesOf(p.Hosts, facts)
	p.Notes = slices.Concat(notes, roleNotes, p.Notes, unknownChecks(facts, in.cfg.Ignore))
	return p, context.Cause(ctx)
}

func (in *Installer) inspect(ctx context.Context, v *session) error {
	v.notify("inspecting")
	asked := time.Now()
	a, err := v.call(ctx, in.request(v, Request{Do: DoInspect, Check: in.cfg.Check}), nil)
	if err != nil {
		return err
	}
	if a.Facts == nil {
		return errors.New("the host returned no facts")
	}
	v.facts = a.Facts
	v.facts.Findings = append(evalHost(v.host, v.facts, asked, time.Since(asked)), forInstall(v.host, forRole(v.host, v.facts.Findings))...)
	v.facts.Findings = append(v.facts.Findings, evalAddress(v.host, v.facts)...)
	if len(v.existing.Addresses) > 0 {
		v.facts.Addresses = v.existing.Addresses // in order of preference
	}
	return nil
}

// compare runs the checks that need the facts of several hosts.
func (in *Installer) compare() {
	addresses := make(map[string]string)
	for _, v := range in.sessions {
		if v.facts != nil {
			addresses[v.host.Name] = addressOf(v.host, v.conn.Address(), v.facts)
		}
	}
	var first *session
	for _, v := range in.sessions {
		if v.facts == nil {
			continue
		}
		v.facts.Findings = append(v.facts.Findings, evalRange(v.host, v.facts, addresses)...)
		if first == nil && v.host.Node && v.facts.Range.IsValid() {
			first = v
		}
		if first != nil {
			v.facts.Findings = append(v.facts.Findings, evalSameRange(v.host, v.facts, first.host.Name, first.facts.Range)...)
		}
	}
}
