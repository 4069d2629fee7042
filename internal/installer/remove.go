package installer

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
)

// Remove takes the hosts out of their cluster and uninstalls Cloister: nodes and proxies first, then the servers one at a time. It checks
// all hosts beforehand and, unless force is set, removes nothing if any check fails. It returns errors by host.
func (in *Installer) Remove(ctx context.Context, force bool) map[string]string {
	some := func(v *session) bool { return !v.readOnly && v.node == nil && in.healthy(v) } // a colocated proxy is removed with its node
	in.each(some, func(v *session) error { return v.open(ctx, in.cfg.Dialer, in.self) })
	if before := len(in.failed); !force {
		if in.checkRemoval(ctx, some); len(in.failed) > before {
			return in.failed
		}
	}
	remove := func(v *session) error {
		if v.host.Server && len(in.failed) > 0 && !force {
			return errors.New("the server is not removed until all other hosts have left")
		}
		a, err := v.call(ctx, Request{Do: DoRemove, Settings: v.settings, Force: force}, nil)
		v.left = a.Left
		return err
	}
	in.each(func(v *session) bool { return !v.host.Server && some(v) }, remove)
	for _, server := range slices.Backward(in.servers()) {
		in.each(func(v *session) bool { return v == server && some(v) }, remove)
	}
	return in.failed
}

// checkRemoval checks that the selected hosts can be removed. It makes the leader the contact, which is removed last.
func (in *Installer) checkRemoval(ctx context.Context, some func(*session) bool) {
	var leaving []string
	if all := in.servers(); len(all) > 1 && !slices.ContainsFunc(all, func(v *session) bool { return v.readOnly }) {
		for _, v := range in.sessions {
			leaving = append(leaving, v.host.Name, v.host.Name+proxySuffix)
		}
	}
	var leader atomic.Pointer[session]
	leader.Store(in.contact)
	in.each(some, func(v *session) error {
		a, err := v.call(ctx, Request{Do: DoRemove, Settings: v.settings, Check: true, Leaving: leaving}, nil)
		if a.Leader && v.host.Server {
			leader.Store(v)
		}
		return err
	})
	in.contact = leader.Load()
}

// Left returns, by host, the files that Remove left because the installer did not create them.
func (in *Installer) Left() map[string][]string {
	out := make(map[string][]string)
	for _, v := range in.sessions {
		if len(v.left) > 0 {
			out[v.host.Name] = v.left
		}
	}
	return out
}
