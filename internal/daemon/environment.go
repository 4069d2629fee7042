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
func (rs *roles) serveEnvironment(w http.ResponseWriter, r *http.Request) {
	env := rs.clientEnvironment()
	var err error
	if env.Key, err = rs.environmentKey(r.Context()); err != nil {
		rs.log.ErrorContext(r.Context(), "cannot create the key of cloister env", slog.Any("err", err))
	}
	if rs.localCert != nil {
		if env.Authority, env.Bundle, err = rs.localCert.Bundle(); err != nil {
			rs.log.ErrorContext(r.Context(), "cannot write the CA bundle; clients that accept only one CA file will not trust this host", slog.Any("err", err))
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(env) // the client may have disconnected
}

// environmentKey returns the key for this host's SDK clients. It creates one if the stored key is missing or was revoked.
func (rs *roles) environmentKey(ctx context.Context) (string, error) {
	rs.envKeyMu.Lock()
	defer rs.envKeyMu.Unlock()
	path := rs.path("env.key")
	if key, err := os.ReadFile(path); err == nil && rs.isValidKey(ctx, strings.TrimSpace(string(key))) { //nolint:gosec // in the data directory
		return strings.TrimSpace(string(key)), nil
	}
	api := client.NewLocal(datadir.SocketPath(rs.cfg.DataDir)) // a standby forwards the request to the leader
	defer api.Close()
	key, err := api.CreateKey(ctx, client.CreateKeyRequest{Name: "env", Role: string(types.KeySandboxes)})
	if err != nil {
		return "", err
	}
	return key.Secret, durable.Write(path, []byte(key.Secret+"\n"), 0o600)
}

// isValidKey reports whether an API key is valid. Without a local server, it assumes so.
func (rs *roles) isValidKey(ctx context.Context, key string) bool {
	hash := auth.Hash(key)
	if rs.group != nil {
		all, err := rs.group.peer.Local.Keys(ctx)
		return err == nil && slices.ContainsFunc(all, func(k store.Key) bool { return k.Hash == hash })
	}
	if rs.server == nil {
		return true
	}
	_, err := rs.server.store.KeyByHash(hash)
	return err == nil
}

// clientEnvironment returns the domain, or else the URLs, at which local clients reach the API and the sandboxes.
func (rs *roles) clientEnvironment() client.LocalEnvironment {
	if rs.cfg.Domain != "" {
		return client.LocalEnvironment{Domain: rs.cfg.Domain}
	}
	if rs.localCert != nil && rs.proxy != nil {
		if host, port, err := net.SplitHostPort(rs.cfg.ProxyAddr); err == nil && reachableViaLocalhost(host) {
			return client.LocalEnvironment{Domain: net.JoinHostPort(localca.Domain, port)}
		}
	}
	env := client.LocalEnvironment{APIURL: rs.cfg.PublicAPIURL}
	if rs.proxy != nil {
		env.SandboxURL = rs.cfg.PublicProxyURL
	}
	return env
}

// reachableViaLocalhost reports whether a listener on host is reachable through names under localhost.
func reachableViaLocalhost(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || host == "localhost" || host == "127.0.0.1" || host == "::1" || ip != nil && ip.IsUnspecified()
}
