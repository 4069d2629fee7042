package config

import "strings"

// BundleDir is the subdirectory of the data directory where a bundle is extracted.
const BundleDir = "bundle"

// Client contains the environment settings of a command that connects to a running daemon.
type Client struct {
	// DataDir is the data directory of the local daemon, which contains its Unix socket.
	DataDir string
	// APIURL and Key connect to a daemon over the network. APIURL takes precedence over the socket.
	APIURL string
	Key    string
	// KeyVariable is the name of the variable that supplied Key, if any.
	KeyVariable string
	// Domain is the domain of the API and its sandboxes. It is used if neither a URL nor a socket is available.
	Domain string
	// Project is the project to use. If it is empty, the key's project is used.
	Project string
	// SandboxURL is the base URL of the proxy. If it is empty, the daemon supplies it.
	SandboxURL string
	// CAFile is SSL_CERT_FILE, which Go itself ignores on macOS and Windows.
	CAFile string
}

// ClientFromEnvironment reads CLOISTER_DATA_DIR, CLOISTER_PROJECT, CLOISTER_API_URL, CLOISTER_API_KEY, CLOISTER_SANDBOX_URL and E2B_DOMAIN.
// The URLs and the key fall back to the variables of the E2B SDKs.
func ClientFromEnvironment(environ []string) Client {
	env := envMap(environ)
	first := func(names ...string) string {
		for _, n := range names {
			if env[n] != "" {
				return env[n]
			}
		}
		return ""
	}
	c := Client{
		DataDir:    first("CLOISTER_DATA_DIR"),
		APIURL:     first("CLOISTER_API_URL", "E2B_API_URL"),
		SandboxURL: first("CLOISTER_SANDBOX_URL", "E2B_SANDBOX_URL"),
		Domain:     first("E2B_DOMAIN"),
		Project:    first("CLOISTER_PROJECT"),
		CAFile:     first("SSL_CERT_FILE"),
	}
	for _, name := range []string{"E2B_API_KEY", "CLOISTER_API_KEY"} { // the second takes precedence
		if env[name] != "" {
			c.Key, c.KeyVariable = env[name], name
		}
	}
	if c.DataDir == "" {
		c.DataDir = "/var/lib/cloister"
	}
	return c
}

// JoinToken returns the value of CLOISTER_JOIN_TOKEN, or "".
func JoinToken(environ []string) string {
	token := ""
	for _, kv := range environ {
		if v, ok := strings.CutPrefix(kv, "CLOISTER_JOIN_TOKEN="); ok {
			token = v
		}
	}
	return token
}
