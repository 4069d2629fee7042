package kube

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
)

// The suffixes of the Secrets that the chart creates empty.
const (
	// membersSecret has the keys node, proxy and api-addresses.
	membersSecret = "-members"
	// serversSecret has a token for each server's pod.
	serversSecret = "-servers"
	adminSecret   = "-admin"
)

// tokenTTL is the lifetime of a join token. It is replaced after half of that.
const tokenTTL = 24 * time.Hour

// syncTokens stores a valid token for each role. A pod that has lost its disk replaces its old member with it.
func (c *Controller) syncTokens(ctx context.Context) error {
	tokens, err := c.Cluster.ListJoinTokens(ctx)
	if err != nil {
		return err
	}
	fresh := map[string]bool{}
	for _, t := range tokens {
		fresh[t.ID] = t.State == "valid" && time.Until(t.ExpiresAt) > tokenTTL/2
	}
	servers := map[string]client.CreateJoinTokenRequest{}
	for i := range c.Servers {
		servers[c.serverPod(i)] = client.CreateJoinTokenRequest{Role: "server", Replace: true}
	}
	members := map[string]client.CreateJoinTokenRequest{"node": {Role: "node", Uses: new(0), Replace: true}, "proxy": {Role: "proxy", Uses: new(0)}}
	return errors.Join(c.renewTokens(ctx, c.Release+serversSecret, servers, fresh), c.renewTokens(ctx, c.Release+membersSecret, members, fresh))
}

func (c *Controller) renewTokens(ctx context.Context, secret string, wanted map[string]client.CreateJoinTokenRequest, fresh map[string]bool) error {
	stored, err := c.Kubernetes.secret(ctx, secret)
	if err != nil {
		return err
	}
	for key, request := range wanted {
		if old, err := auth.ParseJoinToken(string(stored[key])); err == nil && fresh[old.ID] {
			continue
		}
		request.TTLSeconds = int64(tokenTTL.Seconds())
		token, err := c.Cluster.CreateJoinToken(ctx, request)
		if err != nil {
			return err
		}
		if err := c.Kubernetes.setSecret(ctx, secret, key, token.Text); err != nil {
			return errors.Join(err, c.Cluster.RevokeJoinToken(ctx, token.ID))
		}
	}
	return nil
}

// syncAdminKey stores an API key if the Secret has none.
func (c *Controller) syncAdminKey(ctx context.Context) error {
	stored, err := c.Kubernetes.secret(ctx, c.Release+adminSecret)
	if err != nil || len(stored["key"]) > 0 {
		return err
	}
	key, err := c.Cluster.CreateKey(ctx, client.CreateKeyRequest{Name: "kubernetes-" + time.Now().UTC().Format("20060102-150405"), Role: "admin"})
	if err != nil {
		return err
	}
	if err := c.Kubernetes.setSecret(ctx, c.Release+adminSecret, "key", key.Secret); err != nil {
		return errors.Join(err, c.Cluster.RevokeKey(ctx, key.ID))
	}
	return nil
}

// syncAPIAddresses stores the addresses of the Kubernetes API, which nodes add to network-deny. They may be public.
func (c *Controller) syncAPIAddresses(ctx context.Context) error {
	var slice struct {
		Endpoints []struct{ Addresses []netip.Addr }
	}
	if err := c.Kubernetes.call(ctx, http.MethodGet, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes", nil, &slice); err != nil {
		return err
	}
	var ranges []string
	for _, e := range slice.Endpoints {
		for _, a := range slices.DeleteFunc(e.Addresses, netip.Addr.Is6) { // sandboxes have no IPv6
			ranges = append(ranges, a.String()+"/32")
		}
	}
	slices.Sort(ranges)
	const key = "api-addresses"
	stored, err := c.Kubernetes.secret(ctx, c.Release+membersSecret)
	if old, ok := stored[key]; err != nil || ok && string(old) == strings.Join(ranges, ",") {
		return err
	}
	return c.Kubernetes.setSecret(ctx, c.Release+membersSecret, key, strings.Join(ranges, ","))
}
