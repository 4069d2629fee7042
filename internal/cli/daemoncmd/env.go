package daemoncmd

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// variable is an environment variable. An empty value means unset.
type variable struct{ name, value string }

func (dc commands) envCommand() *cobra.Command {
	var asJSON, dotenv, fish bool
	c := &cobra.Command{
		Use:   "env",
		Short: "Print the environment variables for the E2B SDKs",
		Long: "Print shell commands that point the E2B SDKs and CLI at this host. They set the domain, an API\n" +
			"key, the trusted CAs and the Python SDK's connection pool. They also add this host's local name\n" +
			"to NO_PROXY; --json and --dotenv do that only if the command itself sees a proxy variable.\n\n" +
			"The key is named env and has the role sandboxes, so it cannot administer the cluster: use sudo for\n" +
			"that. The first call creates it, and so does the next call after its revocation.\n\n" +
			"The command needs root to read the key; your shell does not. Node.js reads NODE_EXTRA_CA_CERTS\n" +
			"before it loads any .env file, so export that variable in the shell, or use a launcher that loads\n" +
			"the file first.",
		Example: "  eval \"$(sudo cloister env)\"\n  sudo cloister env --dotenv > .env\n  sudo cloister env --fish | source",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			env, err := dc.environment(c)
			if err != nil {
				return err
			}
			vars, hosts := variables(env), localHosts(env)
			switch {
			case asJSON || dc.Output != command.FormatTable:
				return dc.Encode(valuesOf(append(vars, noProxyVariables(dc.Environ, hosts)...)))
			case dotenv:
				return writeLines(dc.Out, append(vars, noProxyVariables(dc.Environ, hosts)...), dotenvLine)
			case fish:
				return writeScript(dc.Out, vars, fishLine, hosts, fishNoProxy)
			}
			return writeScript(dc.Out, vars, shellLine, hosts, shellNoProxy)
		},
	}
	c.Flags().BoolVar(&asJSON, "json", false, "print one JSON object")
	c.Flags().BoolVar(&dotenv, "dotenv", false, "print lines for an .env file")
	c.Flags().BoolVar(&fish, "fish", false, "print commands for the fish shell")
	c.MarkFlagsMutuallyExclusive("json", "dotenv", "fish")
	return c
}

// environment fetches the settings for clients from the local daemon.
func (dc commands) environment(c *cobra.Command) (none client.LocalEnvironment, _ error) {
	if !dc.Target.Root {
		return none, fmt.Errorf("only root can read this host's key: eval \"$(sudo %s)\"; to use your own key "+
			"(`cloister key create`), set E2B_DOMAIN and E2B_API_KEY", commandLine("env", dc.Target.DataDir))
	}
	cn := clientconn.NewLocal(dc.Target.Socket(), "cloister up")
	defer cn.Close()
	env, err := cn.API.GetLocalEnvironment(c.Context())
	if api, ok := errors.AsType[*client.APIError](err); ok && api.StatusCode == http.StatusNotFound {
		if _, err := os.Stat(join.ChoicesPath(dc.Target.DataDir)); err == nil {
			return none, errors.New("this host has joined a cluster and has no API key: run `cloister env` on the server")
		}
	}
	if err != nil {
		return none, cn.Check(err)
	}
	if env.Key == "" {
		_, _ = fmt.Fprintln(dc.Err, "cloister: the daemon could not create a key, and `cloister logs` has the cause: set E2B_API_KEY to a key from `cloister key create`")
	}
	return env, nil
}

// Settings of the Python SDK's connection pool. Each open command needs its own connection, and each sandbox has its own idle ones.
const (
	maxConnections = "10000" // for each origin and address, in place of 200
	idleSeconds    = "10"    // in place of 300
)

// variables returns the variables that the SDKs and their HTTP libraries read. All CA variables get the full bundle. Most clients replace
// their trust store with it. Node.js adds to its own, but would lose an organization's CAs if the variable pointed to them before.
func variables(env client.LocalEnvironment) []variable {
	var all []variable
	if env.Domain != "" { // stale values would override the domain
		all = append(all, variable{"E2B_API_URL", ""}, variable{"E2B_SANDBOX_URL", ""}, variable{"E2B_VOLUME_API_URL", ""})
	}
	for _, v := range []variable{
		{"E2B_DOMAIN", env.Domain},
		{"E2B_API_URL", env.APIURL},
		{"E2B_SANDBOX_URL", env.SandboxURL},
		{"E2B_VOLUME_API_URL", env.APIURL},
		{"E2B_API_KEY", env.Key},
		{"E2B_MAX_CONNECTIONS", maxConnections},
		{"E2B_KEEPALIVE_EXPIRY", idleSeconds},
		{"NODE_EXTRA_CA_CERTS", env.Bundle},
		{"SSL_CERT_FILE", env.Bundle},
		{"REQUESTS_CA_BUNDLE", env.Bundle},
		{"CURL_CA_BUNDLE", env.Bundle},
	} {
		if v.value != "" {
			all = append(all, v)
		}
	}
	return all
}

func valuesOf(vars []variable) map[string]string {
	set := make(map[string]string, len(vars))
	for _, v := range vars {
		if v.value != "" {
			set[v.name] = v.value
		}
	}
	return set
}

// writeLines writes all variables, or none if one cannot be formatted.
func writeLines(w io.Writer, vars []variable, line func(variable) (string, error)) error {
	var all strings.Builder
	for _, v := range vars {
		text, err := line(v)
		if err != nil {
			return err
		}
		all.WriteString(text)
	}
	_, err := io.WriteString(w, all.String())
	return err
}

// writeScript writes the variables, and the commands that exempt hosts from an HTTP proxy.
func writeScript(w io.Writer, vars []variable, line func(variable) (string, error), hosts []string, noProxy func(string) string) error {
	err := writeLines(w, vars, line)
	for _, host := range hosts {
		if err == nil {
			_, err = io.WriteString(w, noProxy(host))
		}
	}
	return err
}

func shellLine(v variable) (string, error) {
	if v.value == "" {
		return "unset " + v.name + "\n", nil
	}
	return "export " + v.name + "=" + auth.Quote(v.value) + "\n", nil
}

func fishLine(v variable) (string, error) {
	if v.value == "" {
		return "set -e " + v.name + "\n", nil
	}
	return "set -gx " + v.name + " '" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(v.value) + "'\n", nil
}

// dotenvLine quotes only if necessary, because some .env parsers do not strip quotes. Single quotes have no escapes.
func dotenvLine(v variable) (string, error) {
	switch {
	case v.value == "":
		return "", nil
	case auth.Quote(v.value) == v.value:
		return v.name + "=" + v.value + "\n", nil
	case strings.ContainsAny(v.value, "'\r\n"):
		return "", fmt.Errorf("%s is %q, which an .env file cannot represent portably: use --json", v.name, v.value)
	}
	return v.name + "='" + v.value + "'\n", nil
}

// sudoCommandLine is commandLine, prefixed with sudo if the user ran this command with sudo.
func (dc commands) sudoCommandLine(verb, dataDir string) string {
	for _, kv := range dc.Environ {
		if user, ok := strings.CutPrefix(kv, "SUDO_USER="); ok && user != "" && user != "root" {
			return "sudo " + commandLine(verb, dataDir)
		}
	}
	return commandLine(verb, dataDir)
}

// commandLine formats a shell command that runs this binary on a data directory.
func commandLine(verb, dataDir string) string {
	text := auth.Quote(programName()) + " " + verb
	if dataDir != (config.Host{}).Main().DataDir {
		text += " --data-dir " + auth.Quote(dataDir)
	}
	return text
}

// programName returns "cloister" if PATH resolves that to this binary, and otherwise the binary's path.
func programName() string {
	const name = "cloister"
	self, err := os.Executable()
	if err != nil {
		return name
	}
	if found, err := exec.LookPath(name); err == nil {
		ours, err1 := os.Stat(self)
		theirs, err2 := os.Stat(found)
		if err1 == nil && err2 == nil && os.SameFile(ours, theirs) {
			return name
		}
	}
	return self
}
