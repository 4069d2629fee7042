package filter

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

const (
	// credentialsTimeout limits the wait for credentials, which arrive just after a sandbox starts or its rules change.
	credentialsTimeout = 10 * time.Second
	// maxCertificates limits a sandbox's cached certificates. A full cache is emptied.
	maxCertificates = 64
)

var errNoCredentials = errors.New("the node has no current credentials for this sandbox: check its connection to the server")

// credentials are the values of a sandbox's injection, with the certificates that their CA has issued.
type credentials struct {
	*types.EgressCredentials

	mu           sync.Mutex
	certificates map[string]*tls.Certificate
}

// certificate returns a server certificate for a host with injected headers.
func (c *credentials) certificate(name string) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cert := c.certificates[name]; cert != nil {
		return cert, nil
	}
	ca, err := issuer.ParseCA(c.CACert, c.CAKey)
	if err != nil {
		return nil, err
	}
	if len(c.certificates) >= maxCertificates {
		clear(c.certificates)
	}
	c.certificates[name], err = ca.Issue(name)
	return c.certificates[name], err
}

// setCredentials replaces the credentials if they fit the rules, and resets the connections through another proxy.
func (sb *sandbox) setCredentials(c *types.EgressCredentials) {
	var outdated []*session
	sb.mu.Lock()
	if c.Revision == sb.rules.Rules().InjectionRevision() {
		sb.credentials = &credentials{EgressCredentials: c, certificates: make(map[string]*tls.Certificate)}
		sb.announce()
		for s := range sb.sessions {
			if s.upstream != nil && s.target.proxy != c.Injection.Proxy {
				outdated = append(outdated, s)
			}
		}
	}
	sb.mu.Unlock()
	for _, s := range outdated {
		s.abort("the egress proxy was changed")
	}
}

// announce wakes the sessions that wait for credentials. The caller holds mu.
func (sb *sandbox) announce() {
	close(sb.changed)
	sb.changed = make(chan struct{})
}

// awaitCredentials returns unexpired credentials, and the rules that they fit.
func (sb *sandbox) awaitCredentials(ctx context.Context) (*credentials, *policy.Policy, error) {
	for deadline := time.Now().Add(credentialsTimeout); ; {
		sb.mu.Lock()
		c, rules, changed := sb.credentials, sb.rules, sb.changed
		sb.mu.Unlock()
		if c != nil && time.Now().Before(c.Expires) {
			return c, rules, nil
		}
		select {
		case <-changed:
		case <-time.After(time.Until(deadline)):
			return nil, nil, errNoCredentials
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}

// awaitProxy returns the sandbox's proxy, or the zero value if it has none.
func (sb *sandbox) awaitProxy(ctx context.Context) (types.EgressProxy, error) {
	if !sb.currentRules().Rules().HasProxy() {
		return types.EgressProxy{}, nil
	}
	c, rules, err := sb.awaitCredentials(ctx)
	if err != nil || rules.Rules().HasProxy() && c.Injection.Proxy.Address == "" {
		return types.EgressProxy{}, cmp.Or(err, errNoCredentials)
	}
	return c.Injection.Proxy, nil
}

// awaitHeaders returns the headers to inject into a request to a host.
func (sb *sandbox) awaitHeaders(ctx context.Context, name string) (map[string]string, error) {
	c, rules, err := sb.awaitCredentials(ctx)
	if err != nil {
		return nil, err
	}
	host := rules.InjectHost(name)
	if reason := c.Errors[host]; reason != "" {
		return nil, errors.New(reason)
	}
	return c.Injection.Headers[host], nil
}
