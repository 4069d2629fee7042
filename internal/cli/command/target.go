package command

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Target selects the daemon that a command connects to.
type Target struct {
	DataDir, APIURL, key, sandboxURL, domain, Project string
	// Flagged reports whether a flag was set on the command line.
	Flagged func(name string) bool
	// LoginFile stores the session from `cloister login`.
	LoginFile LoginFile
	// Root is true if this process can open the daemon's socket.
	Root bool
	// KeyVariable names the environment variable that holds an API key, if any. A key takes precedence over a session.
	KeyVariable string
	// PreferKey makes root use a key from the environment instead of the socket.
	PreferKey bool
	// CAFile has additional CAs to trust. It may be empty.
	CAFile string
	// environURL is the API URL from the environment.
	environURL string
	// conns lists the connections that Close closes.
	conns []*clientconn.Conn
}

// Close closes all connections opened by Connect.
func (t *Target) Close() {
	for _, c := range t.conns {
		c.Close()
	}
}

func (t *Target) flags(c *cobra.Command, environ []string) {
	env := config.ClientFromEnvironment(environ)
	f := c.PersistentFlags()
	t.LoginFile, t.CAFile = loginFileOf(environ), env.CAFile
	t.Flagged, t.Root, t.domain, t.environURL, t.KeyVariable = f.Changed, mayOpenSocket(env.DataDir), env.Domain, env.APIURL, env.KeyVariable
	f.StringVar(&t.DataDir, "data-dir", env.DataDir, "data `directory` of the local daemon [CLOISTER_DATA_DIR]")
	f.StringVar(&t.APIURL, "api-url", env.APIURL, "`URL` of a remote API, or those of several servers with commas between them [CLOISTER_API_URL, E2B_API_URL]")
	f.StringVar(&t.sandboxURL, "sandbox-url", env.SandboxURL, "`URL` of the sandbox proxy (default: reported by the API) [CLOISTER_SANDBOX_URL, E2B_SANDBOX_URL]")
	f.StringVar(&t.key, "api-key", "", "API `key`; without --api-url, connects to the local daemon over HTTP [CLOISTER_API_KEY, E2B_API_KEY]")
	f.StringVar(&t.Project, "project", env.Project, "`project` to use (default: the API key's project, or \"default\" for root) [CLOISTER_PROJECT]")
	if t.key == "" {
		t.key = env.Key // not the flag's default, which help would print
	}
}

// Socket returns the path of the local daemon's Unix socket.
func (t *Target) Socket() string { return filepath.Join(t.DataDir, "cloister.sock") }

// Environment returns the variables that point a child cloister process at the same daemon.
func (t *Target) Environment() []string {
	return []string{
		"CLOISTER_DATA_DIR=" + t.DataDir, "CLOISTER_API_URL=" + t.APIURL, "CLOISTER_SANDBOX_URL=" + t.sandboxURL, "CLOISTER_API_KEY=" + t.key, "CLOISTER_PROJECT=" + t.Project,
	}
}

// Connect returns a connection to the daemon that the flags and environment select.
func (t *Target) Connect() (*clientconn.Conn, error) {
	project := strings.TrimSpace(t.Project)
	if project == "" && (t.Project != "" || t.Flagged("project")) { // probably an unset shell variable, so do not fall back to "default"
		return nil, &UsageError{fmt.Errorf("project %q: must not be empty; omit --project and CLOISTER_PROJECT to use the API key's project", t.Project)}
	}
	c, err := t.dial()
	if err != nil {
		return nil, err
	}
	c.API = c.API.WithProject(project)
	t.conns = append(t.conns, c)
	return c, nil
}

func (t *Target) dial() (*clientconn.Conn, error) {
	if t.useSocket() {
		t.awaitSocket()
		return clientconn.NewLocal(t.Socket(), t.startCommand()), nil
	}
	key := strings.TrimSpace(t.key) // pasted keys and key files often have stray whitespace
	signedIn, _ := t.LoginFile.Load()
	if key == "" && t.APIURL == "" && t.domain == "" && signedIn.Token != "" {
		t.APIURL = signedIn.APIURL
	}
	base, sandboxes := t.Address()
	if err := CheckURL(base); err != nil {
		return nil, err
	}
	if key == "" && base == signedIn.APIURL { // send the token only to the server that issued it
		c := clientconn.NewTrusting(t.CAFile, base, signedIn.Token, sandboxes)
		c.Session = signedIn.User
		return c, nil
	}
	if key == "" {
		return nil, &UsageError{fmt.Errorf("no API key for %s: run `cloister login`, set E2B_API_KEY or --api-key, or run as root on the daemon's host without a URL", base)}
	}
	return clientconn.NewTrusting(t.CAFile, base, key, sandboxes), nil
}

// Address returns the API URL, and the proxy URL if it is known.
func (t *Target) Address() (base, sandboxes string) {
	switch {
	case t.APIURL != "":
		return strings.TrimRight(t.APIURL, "/"), t.sandboxURL
	case t.domain == "":
		return t.localURL(), t.sandboxURL
	case t.sandboxURL == "":
		return "https://api." + t.domain, "https://sandbox." + t.domain
	}
	return "https://api." + t.domain, t.sandboxURL
}

// LoginURL returns the API URL to sign in at: from the flags or environment, else from the last login, else the local daemon's.
func (t *Target) LoginURL() string {
	if l, ok := t.LoginFile.Load(); ok && t.APIURL == "" && t.domain == "" {
		return l.APIURL
	}
	base, _ := t.Address()
	return base
}

// CheckURL validates a comma-separated list of API URLs.
func CheckURL(list string) error {
	for _, base := range clientconn.SplitURLs(list) {
		if u, err := url.Parse(base); err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
			return &UsageError{fmt.Errorf("API URL %q: must be http://HOST:PORT or https://HOST", base)}
		}
	}
	return nil
}

// localURL returns the local daemon's HTTP URL. Root queries the daemon for it; other users get the default.
func (t *Target) localURL() string {
	const usual, timeout = "http://127.0.0.1:3000", 2 * time.Second
	if !t.Root {
		return usual
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	own := client.NewLocal(t.Socket())
	defer own.Close()
	if st, err := own.GetStatus(ctx); err == nil && st.APIURL != "" {
		return st.APIURL
	}
	return usual
}

// isRemoteDomain reports whether E2B_DOMAIN names a remote host. Local domains have the suffix localhost.
func (t *Target) isRemoteDomain() bool {
	host, _, _ := strings.Cut(t.domain, ":")
	return host != "" && host != "localhost" && !strings.HasSuffix(host, ".localhost")
}

// useSocket reports whether to use the local daemon's Unix socket. Root uses it unless a URL or a remote domain is set, or --api-key, which
// the socket would ignore. Flags take precedence over the environment.
func (t *Target) useSocket() bool {
	switch {
	case t.Flagged("api-url"), t.Flagged("api-key"):
		return false
	case t.Flagged("data-dir"):
		return t.Root
	case t.APIURL != "", t.isRemoteDomain(), t.PreferKey && t.key != "":
		return false
	case t.key == "":
		return t.Root
	}
	_, err := os.Stat(t.Socket())
	return t.Root && err == nil
}

// UsesSocket reports whether commands without flags use the local socket, which takes precedence over a session.
func (t *Target) UsesSocket() bool {
	_, err := os.Stat(t.Socket())
	return err == nil && t.Root && t.environURL == "" && !t.isRemoteDomain()
}
