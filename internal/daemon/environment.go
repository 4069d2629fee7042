package daemon

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// serveEnvironment returns to root the settings that local clients need to reach this daemon.
func (d *daemon) serveEnvironment(w http.ResponseWriter, r *http.Request) {
	env := d.clientEnvironment()
	var err error
	if env.Key, err = d.environmentKey(r.Context()); err != nil {
		d.log.ErrorContext(r.Context(), "cannot create the key of cloister env", slog.Any("err", err))
	}
	if d.localCert != nil {
		if env.Authority, env.Bundle, err = d.localCert.Bundle(); err != nil {
			d.log.ErrorContext(r.Context(), "cannot write the CA bundle; clients that accept only one CA file will not trust this host", slog.Any("err", err))
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(env) // the client may have disconnected
}

// environmentKey returns the key for this host's SDK clients. It creates one if the stored key is missing or was revoked.
func (d *daemon) environmentKey(ctx context.Context) (string, error) {
	d.envKeyMu.Lock()
	defer d.envKeyMu.Unlock()
	path := d.path("env.key")
	if key, err := os.ReadFile(path); err == nil && d.isValidKey(ctx, strings.TrimSpace(string(key))) { //nolint:gosec // in the data directory
		return strings.TrimSpace(string(key)), nil
	}
	api := client.NewLocal(datadir.SocketPath(d.cfg.DataDir)) // a standby forwards the request to the leader
	defer api.Close()
	key, err := api.CreateKey(ctx, client.CreateKeyRequest{Name: "env", Role: string(types.KeySandboxes)})
	if err != nil {
		return "", err
	}
	return key.Secret, durable.Write(path, []byte(key.Secret+"\n"), 0o600)
}

// isValidKey reports whether an API key is valid. Without a local server, it assumes so.
func (d *daemon) isValidKey(ctx context.Context, key string) bool {
	hash := auth.Hash(key)
	if d.group != nil {
		all, err := d.group.peer.Local.Keys(ctx)
		return err == nil && slices.ContainsFunc(all, func(k store.Key) bool { return k.Hash == hash })
	}
	if d.server == nil {
		return true
	}
	_, err := d.server.store.KeyByHash(hash)
	return err == nil
}

// clientEnvironment returns the domain, or else the URLs, at which local clients reach the API and the sandboxes.
func (d *daemon) clientEnvironment() client.LocalEnvironment {
	if d.cfg.Domain != "" {
		return client.LocalEnvironment{Domain: d.cfg.Domain}
	}
	if d.localCert != nil && d.proxy != nil {
		if host, port, err := net.SplitHostPort(d.cfg.ProxyAddr); err == nil && reachableViaLocalhost(host) {
			return client.LocalEnvironment{Domain: net.JoinHostPort(localca.Domain, port)}
		}
	}
	env := client.LocalEnvironment{APIURL: d.cfg.PublicAPIURL}
	if d.proxy != nil {
		env.SandboxURL = d.cfg.PublicProxyURL
	}
	return env
}

// reachableViaLocalhost reports whether a listener on host is reachable through names under localhost.
func reachableViaLocalhost(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || host == "localhost" || host == "127.0.0.1" || host == "::1" || ip != nil && ip.IsUnspecified()
}
