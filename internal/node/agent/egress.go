package agent

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// SetEgress replaces a running sandbox's outbound rules. A paused sandbox accepts only the kind of rules that a ceiling produces.
func (a *Agent) SetEgress(ctx context.Context, req *agentv1.SetEgressRequest) (*agentv1.SetEgressResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = a.setEgress(ctx, in, wire.EgressFromWire(req.GetEgress()))
	}
	if err != nil {
		return nil, err
	}
	r := in.record()
	return &agentv1.SetEgressResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}

// setEgress enforces the rules before it records them, so that no report shows rules that are not in effect. After a crash in between,
// recovery restores the previous rules, and the caller has received no confirmation.
func (a *Agent) setEgress(ctx context.Context, in *instance, rules *types.EgressRules) error {
	if err := rules.Check(); err != nil {
		return err
	}
	if err := in.lock(ctx, opUpdate); err != nil {
		return err
	}
	defer a.release(in)
	r := in.record()
	if r.State == types.StatePaused && rules.DeniesAll() && rules.Revision == r.Egress.InjectionRevision() {
		return a.putEgress(ctx, in, r, rules) // the resume enforces them
	}
	if r.State != types.StateRunning || !in.alive() {
		return in.stateError(&r)
	}
	if rules.Injects() && !r.Egress.Injects() {
		// A guest that does not respond must not prevent stricter rules. It then rejects the filter's certificates.
		if err := a.guests.trustEgressCA(ctx, in); err != nil {
			r.Append(journal.Line{Time: now(), Level: "warn", Message: "egress CA not installed: " + err.Error()})
		}
	}
	ctx, before := context.WithoutCancel(ctx), policyOf(&r)
	r.AllowInternet, r.Egress = rules == nil, rules
	err := a.guests.network.SetPolicy(ctx, in.id, policyOf(&r))
	if err == nil {
		err = a.putEgress(ctx, in, r, rules)
	}
	if err != nil {
		return errors.Join(err, a.guests.network.SetPolicy(ctx, in.id, before))
	}
	return nil
}

func (a *Agent) putEgress(ctx context.Context, in *instance, r journal.Record, rules *types.EgressRules) error {
	r.AllowInternet, r.Egress = rules == nil, rules
	return a.apply(ctx, in, r, transition{event: "egress_set", line: "outbound rules changed"})
}

// envOf returns the variables of a sandbox's processes. A build adds the proxy to each step instead, so that its checkpoint has none.
func (gs *guests) envOf(r *journal.Record) map[string]string {
	env := withLocale(r.Guest.Env)
	if gs.cfg.ProxyEnv == nil || r.BuildID != "" || r.Egress != nil || !r.AllowInternet {
		return env
	}
	return builder.WithProxy(env, gs.cfg.ProxyEnv)
}

// trustEgressCA adds the egress CA to a running guest's trust store.
func (gs *guests) trustEgressCA(ctx context.Context, in *instance) error {
	const timeout = 5 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	ca, _ := gs.egressCA.Load().(string)
	if ca == "" { // the node has not registered yet
		return nil
	}
	r := in.record()
	_, token, tokenErr := gs.settingsFor(&r)
	body, err := json.Marshal(map[string]string{"caBundle": gs.cfg.ExtraCA + ca})
	if err := errors.Join(tokenErr, err); err != nil {
		return err
	}
	g, err := gs.connectGuest(ctx, in)
	if err != nil {
		return err
	}
	defer g.close()
	return postInit(ctx, g, token, body)
}

// SetEgressCredentials passes the values of a sandbox's injection to the egress filter.
func (a *Agent) SetEgressCredentials(ctx context.Context, req *agentv1.SetEgressCredentialsRequest) (*agentv1.SetEgressCredentialsResponse, error) {
	var c types.EgressCredentials
	err := json.Unmarshal(req.GetCredentials(), &c)
	if err == nil && a.egressFilter != nil {
		c.Expires = now().Add(types.EgressCredentialsTTL)
		err = a.egressFilter.SetCredentials(ctx, types.SandboxID(req.GetId()), &c)
	}
	if err != nil {
		return nil, err
	}
	return &agentv1.SetEgressCredentialsResponse{}, nil
}

// EgressLog returns the decisions on a sandbox's outbound traffic, oldest first.
func (a *Agent) EgressLog(_ context.Context, req *agentv1.EgressLogRequest) (*agentv1.EgressLogResponse, error) {
	in, err := a.visible(req.GetId())
	var entries []types.EgressEntry
	if err == nil && a.egressFilter != nil {
		entries, err = a.egressFilter.Read(in.id, wire.TimeFromWire(req.GetAfter()), min(int(req.GetLimit()), types.MaxEgressEntries))
	}
	if err != nil {
		return nil, err
	}
	return &agentv1.EgressLogResponse{Entries: wire.EgressLogToWire(entries)}, nil
}

// Knows reports whether the node has a record of the sandbox, including one that stopped recently.
func (a *Agent) Knows(id types.SandboxID) bool {
	_, ok := a.get(id)
	return ok
}
