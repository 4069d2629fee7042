package installer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
)

// Outcome is the result of an installation.
type Outcome struct {
	Hosts []Result `json:"machines"`
	// Command is how to invoke cloister with sudo on the server.
	Command string `json:"command,omitempty"`
	Access

	// Server is the name of the server that Command, Access and SSH refer to. It is empty if the cluster has only one.
	Server string `json:"server,omitempty"`
	// SSH are the arguments with which ssh logs in to the server.
	SSH string `json:"ssh,omitempty"`
	// Domain is the configured domain of the API and the sandboxes, if any. Ports are those that other hosts and clients must reach.
	Domain string   `json:"domain,omitempty"`
	Ports  []string `json:"ports,omitempty"`
	// Removed are the hosts that were removed from the cluster but still have Cloister installed.
	Removed []Member `json:"removed,omitempty"`
	// Stopped names the host at which an upgrade stopped, and the cause.
	Stopped string `json:"stopped,omitempty"`
	// SmokeTest contains the results of the smoke test.
	SmokeTest []preflight.Finding `json:"proof,omitempty"`
}

// Result is the outcome for one host.
type Result struct {
	Host string   `json:"machine"`
	Role string   `json:"role"`
	Done []string `json:"done"`
	// Error describes the failure and its remedy. The next run resumes from there.
	Error string `json:"error,omitempty"`
}

// Failed reports whether a host or the smoke test failed.
func (o *Outcome) Failed() bool {
	return preflight.Worst(o.SmokeTest) == preflight.LevelFail || slices.ContainsFunc(o.Hosts, func(r Result) bool { return r.Error != "" })
}

// Apply applies a plan: first on the servers, then on the members to upgrade one at a time, then on all other hosts concurrently. It can be
// repeated after any interruption.
func (in *Installer) Apply(ctx context.Context, p Plan) Outcome {
	work := make(map[string]*HostPlan, len(p.Hosts))
	for i := range p.Hosts {
		w := &p.Hosts[i]
		work[w.Host] = w
		if w.Refused != "" {
			in.failed[w.Host] = w.Refused
		}
	}
	for _, u := range p.Upgrades {
		in.find(u.Host).upgrade = true
	}
	var out Outcome
	for _, v := range in.sessions {
		if v.readOnly {
			work[v.host.Name] = &HostPlan{}
		}
	}
	if err := in.backUp(ctx, &p); err != nil {
		return Outcome{Hosts: in.results(&p), Stopped: err.Error()}
	}
	server, usable := in.contact, in.healthy(in.contact)
	isNode := func(m Member) bool { return m.Role == RoleNode }
	failed := in.applyServers(ctx, work, slices.DeleteFunc(slices.Clone(p.Gone), isNode), &out)
	if failed == nil {
		in.queryAccess(ctx)
	}
	if usable {
		out.Access, out.Command, out.SSH, out.Domain = server.facts.Access, CommandOf(server.facts.system()), server.sshArguments(), server.domain()
	}
	if len(in.servers()) > 1 {
		out.Server = server.host.Name
	}
	in.rejectStrangers(out.ClusterID)
	out.Stopped = in.upgradeMembers(ctx, p.Upgrades, work, failed)
	if failed != nil && slices.Contains(work[failed.host.Name].Steps, StepRestart) {
		in.spareMembers(work, failed)
	}
	in.applyOthers(ctx, work)
	if failed == nil && out.Stopped == "" { // last, so that the new nodes can take their sandboxes
		in.removeMembers(ctx, slices.DeleteFunc(slices.Clone(p.Gone), func(m Member) bool { return !isNode(m) }), &out)
	}
	in.shareRoster(ctx, &p)
	out.Hosts, out.Ports = in.results(&p), append(in.openPorts(), in.nfsPorts()...)
	return out
}

// queryAccess repeats the query of a contact that was running but did not respond during the plan, as one without a leader. It fails the
// contact if that still does not respond.
func (in *Installer) queryAccess(ctx context.Context) {
	v := in.contact
	if !in.healthy(v) || !v.facts.Running || v.facts.APIURL != "" {
		return
	}
	if err := in.applyMember(ctx, v, &HostPlan{}, nil, nil); err != nil {
		in.fail(v, err)
	}
}

func (in *Installer) results(p *Plan) (out []Result) {
	for _, w := range p.Hosts {
		r := Result{Host: w.Host, Role: w.Role, Done: w.Steps, Error: in.failed[w.Host]}
		if r.Error != "" {
			r.Done = []string{}
		}
		out = append(out, r)
	}
	return out
}

// spareMembers leaves the running members unchanged after a server has failed to restart, because they may fail for the same reason.
func (in *Installer) spareMembers(work map[string]*HostPlan, failed *session) {
	for _, v := range in.sessions {
		if !v.host.Server && !v.upgrade && in.healthy(v) && slices.Contains(work[v.host.Name].Steps, StepRestart) {
			in.fail(v, fmt.Errorf("not changed, because server %s failed", failed.host.Name))
		}
	}
}

// rejectStrangers fails the members of other clusters. The plan could not find them if the server was stopped.
func (in *Installer) rejectStrangers(clusterID string) {
	for _, v := range in.sessions {
		if in.healthy(v) && v.facts.ClusterID != "" && clusterID != "" && v.facts.ClusterID != clusterID {
			in.fail(v, errors.New(otherCluster(v.facts.ClusterID, in.contact.host.Name, clusterID)))
		}
	}
}

// applyOthers concurrently applies the steps of the members that are not being upgraded.
func (in *Installer) applyOthers(ctx context.Context, work map[string]*HostPlan) {
	tokens, err := in.tokens(ctx, work)
	for _, besides := range []bool{false, true} { // a colocated proxy uses the binary that its node installs
		in.each(func(v *session) bool {
			return !v.host.Server && !v.upgrade && (v.node != nil) == besides && in.healthy(v) && len(work[v.host.Name].Steps) > 0
		}, func(v *session) error { return in.applyMember(ctx, v, work[v.host.Name], tokens, err) })
	}
	if ctx.Err() != nil || len(in.failed) > 0 {
		in.revoke(ctx, tokens)
	}
}

// applyMember applies the steps of one host. noToken is the error from creating the join tokens, if any.
func (in *Installer) applyMember(ctx context.Context, v *session, w *HostPlan, tokens map[string]Response, noToken error) error {
	if v.node != nil && !in.healthy(v.node) {
		return fmt.Errorf("%s, the node on the same host, must be installed first", v.node.host.Name)
	}
	r := Request{Steps: w.Steps}
	if slices.Contains(w.Steps, StepServer) {
		r.Server = in.contact.facts.Advertise
	}
	if slices.Contains(w.Steps, StepJoin) {
		if noToken != nil {
			return noToken
		}
		r.Join = &Join{Server: tokens[w.Role].Server, Token: tokens[w.Role].Token, Role: w.Role, Name: w.Host}
		if a := v.host.Known(); a.IsValid() && v.host.Node {
			r.Join.Address = a.String()
		}
	}
	a, err := in.apply(ctx, v, r)
	if err == nil && v.host.Server {
		v.facts.Access = a.Access
	}
	return err
}

// apply runs steps on a host. It first copies the bundle if a step needs it.
func (in *Installer) apply(ctx context.Context, v *session, r Request) (a Response, err error) {
	r.Do = DoApply
	if v.upgrade {
		r.HealthTimeout = in.healthTimeout()
	}
	if slices.Contains(r.Steps, StepBundle) {
		if r.BundleFile, err = v.copyBundle(ctx, in.cfg.Bundle.File); err != nil {
			return a, err
		}
	}
	return v.call(ctx, in.request(v, r), nil)
}

// SmokeTest runs the smoke test on the server, which creates a sandbox on each node.
func (in *Installer) SmokeTest(ctx context.Context) ([]preflight.Finding, error) {
	a, err := in.contact.call(ctx, in.request(in.contact, Request{Do: DoSmoke}), nil)
	in.rateUntested(a.Findings)
	return a.Findings, err
}

// rateUntested sets the level of the nodes that the smoke test could not reach. A selected host of the inventory must work. Any other node
// is not part of this installation, and gets a warning.
func (in *Installer) rateUntested(found []preflight.Finding) {
	for i, f := range found {
		if f.Detail != smoke.NotReconnected && f.Detail != smoke.NotConnected {
			continue
		}
		if found[i].Level = preflight.LevelWarn; in.find(strings.TrimPrefix(f.Check, "node ")) != nil {
			found[i].Level = preflight.LevelFail
		}
	}
}

// tokens creates one join token for the nodes and one for the proxies, with as many uses as there are joining hosts.
func (in *Installer) tokens(ctx context.Context, work map[string]*HostPlan) (map[string]Response, error) {
	names := make(map[string][]string)
	for _, v := range in.sessions {
		if w := work[v.host.Name]; !v.host.Server && in.healthy(v) && slices.Contains(w.Steps, StepJoin) {
			names[w.Role] = append(names[w.Role], w.Host)
		}
	}
	out := make(map[string]Response)
	for role, joining := range names {
		a, err := in.token(ctx, Request{Role: role, Names: joining})
		if err != nil {
			return out, err
		}
		out[role] = a
	}
	return out, nil
}

// token creates a join token for the role and the names in r.
func (in *Installer) token(ctx context.Context, r Request) (Response, error) {
	server := in.contact
	switch {
	case !in.healthy(server):
		return Response{}, fmt.Errorf("waiting for the server, %s, whose installation failed", server.host.Name)
	case server.readOnly && !server.facts.Running:
		return Response{}, fmt.Errorf("the server %s is not running: install it first", server.host.Name)
	}
	r.Do, r.Settings, r.Uses = DoToken, server.settings, len(r.Names)
	a, err := server.call(ctx, r, nil)
	if err != nil {
		return a, fmt.Errorf("create a join token on the server %s: %w", server.host.Name, err)
	}
	return a, nil
}

// revokeTimeout limits the requests that revoke tokens.
const revokeTimeout = 10 * time.Second

// revoke revokes the tokens after a failure or an interruption, so that their remaining uses cannot admit other hosts.
func (in *Installer) revoke(ctx context.Context, tokens map[string]Response) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), revokeTimeout)
	defer cancel()
	for _, t := range tokens {
		_, _ = in.contact.call(ctx, Request{Do: DoRevoke, Settings: in.contact.settings, TokenID: t.TokenID}, nil) // otherwise it expires within an hour
	}
}

// CommandOf returns how to invoke the installed binary with sudo. In the RHEL family, sudo's PATH excludes /usr/local.
func CommandOf(s preflight.System) string {
	if s.RedHat() {
		return BinaryPath
	}
	return "cloister"
}
