package config

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/agext/levenshtein"
	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// envName is the environment variable of a setting.
func envName(name string) string {
	return "CLOISTER_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
}

// Load returns the settings. Explicit flags override the environment, which overrides the file, which overrides the defaults. Its errors
// name the setting, the value and the valid values.
func Load(flags *pflag.FlagSet, environ []string) (*Config, error) {
	c := Default()
	for _, size := range []*int{&c.PoolMax, &c.PrestartedSentries, &c.ResidentGuests} {
		*size = types.ScaleByCPUs(*size, runtime.GOMAXPROCS(0))
	}
	set := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	c.register(set)
	c.OverlayRange = "" // to detect whether it is set
	env := envMap(environ)
	file := env["CLOISTER_CONFIG"]
	if f := flags.Lookup("config"); f != nil && f.Changed {
		file = f.Value.String()
	}
	if c.file = file; file != "" {
		if err := readFile(set, file); err != nil {
			return nil, err
		}
		if hasSecret(set) {
			c.secretFiles = append(c.secretFiles, file)
		}
	}
	var problems []error
	set.VisitAll(func(f *pflag.Flag) {
		if v, ok := env[envName(f.Name)]; ok && v != "" {
			problems = append(problems, assign(f, envName(f.Name), []string{v}))
		}
		if given := flags.Lookup(f.Name); given != nil && given.Changed {
			problems = append(problems, assign(f, "--"+f.Name, values(given)))
		}
	})
	problems = append(problems, readSecrets(set, ranks(flags, env)), c.resolveDirectories(flags, env))
	c.secretFiles = append(c.secretFiles, filesOfSecrets(set)...)
	if err := errors.Join(problems...); err != nil {
		return nil, err
	}
	if rank := ranks(flags, env); rank("backup-passphrase") <= rank("backup-passphrase-file") {
		c.passphraseFile = set.Lookup("backup-passphrase-file").Value.String()
	}
	c.overlaySet, c.kvmSet = c.OverlayRange != "", set.Changed("require-kvm")
	c.LoadOverlay()
	c.derive()
	if err := c.validate(); err != nil {
		return nil, err
	}
	return c, nil
}

// values returns a flag's value, with one entry per list element.
func values(f *pflag.Flag) []string {
	if list, ok := f.Value.(pflag.SliceValue); ok {
		return list.GetSlice()
	}
	return []string{f.Value.String()}
}

// assign sets a setting. from names the source of the value, for errors.
func assign(f *pflag.Flag, from string, to []string) error {
	var err error
	f.Changed = true
	if list, ok := f.Value.(pflag.SliceValue); ok {
		if len(to) == 1 {
			to = splitList(to[0])
		}
		err = list.Replace(to)
	} else {
		err = f.Value.Set(strings.Join(to, ","))
	}
	if err != nil {
		return fmt.Errorf("%s: value %q: %w", from, strings.Join(to, ","), typeError(f, err))
	}
	return nil
}

// typeError replaces a parser error with a description of the expected type.
func typeError(f *pflag.Flag, err error) error {
	switch f.Value.Type() {
	case "int":
		return errors.New("expected an integer")
	case "uint32":
		return errors.New("expected a non-negative integer")
	case "float64":
		return errors.New("expected a number")
	case "bool":
		return errors.New("expected true or false")
	}
	return err
}

// FlagError rewrites an invalid-value error of pflag to describe the expected type. It returns other errors unchanged.
func FlagError(err error) error {
	bad, ok := errors.AsType[*pflag.InvalidValueError](err)
	if !ok {
		return err
	}
	return fmt.Errorf("--%s: value %q: %w", bad.GetFlag().Name, bad.GetValue(), typeError(bad.GetFlag(), bad.Unwrap()))
}

func splitList(text string) []string {
	var out []string
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part != "" {
			out = append(out, part)
		}
	}
	return out
}

// maxFile is the maximum size of the settings file, in bytes.
const maxFile = 1 << 20

// readFile applies a YAML settings file. Unknown keys are errors.
func readFile(set *pflag.FlagSet, name string) error {
	f, err := os.Open(name) //nolint:gosec // the user names the file
	if err != nil {
		return fmt.Errorf("read settings: %w", err)
	}
	defer func() { _ = f.Close() }()
	text, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err != nil {
		return fmt.Errorf("read settings: %w", err)
	}
	if len(text) > maxFile {
		return fmt.Errorf("read settings: %s is larger than %d bytes", name, maxFile)
	}
	if err := apply(set, text); err != nil {
		return fmt.Errorf("settings file %s: %w", name, err)
	}
	return nil
}

// CheckText returns the errors in the text of a settings file, with line numbers. It skips checks that depend on other settings.
func CheckText(text []byte) error {
	set := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	Default().register(set)
	return apply(set, text)
}

func apply(set *pflag.FlagSet, text []byte) error {
	keys, err := onlyDocument(text)
	if err != nil {
		return fmt.Errorf("%w; expected one line per setting, such as `pool-min: 2`, and no tabs for indentation", err)
	}
	var problems []error
	for _, name := range slices.SortedFunc(maps.Keys(keys), func(a, b string) int { return cmp.Compare(keys[a].Line, keys[b].Line) }) {
		node := keys[name]
		f := set.Lookup(name)
		if name == removedSetting {
			warnRemoved()
			continue
		}
		if f == nil {
			problems = append(problems, fmt.Errorf("line %d: unknown setting %q; %s", node.Line, name, nearest(set, name)))
			continue
		}
		to, err := scalars(&node)
		if err != nil {
			problems = append(problems, fmt.Errorf("line %d: setting %s: %w", node.Line, name, err))
			continue
		}
		problems = append(problems, assign(f, fmt.Sprintf("line %d: setting %s", node.Line, name), to))
	}
	return errors.Join(problems...)
}

// removedSetting is ignored in files, so that the daemon starts after an upgrade or a restore.
const removedSetting = "allow-insecure-sandboxes"

func warnRemoved() {
	_, _ = fmt.Fprintf(os.Stderr, "cloister: the setting %s no longer exists, and is ignored: every new sandbox needs its access token\n", removedSetting)
}

// onlyDocument returns the keys of a file, which must contain at most one YAML document.
func onlyDocument(text []byte) (map[string]yaml.Node, error) {
	dec := yaml.NewDecoder(bytes.NewReader(text))
	var keys map[string]yaml.Node
	if err := dec.Decode(&keys); errors.Is(err, io.EOF) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	for {
		var more yaml.Node
		if err := dec.Decode(&more); errors.Is(err, io.EOF) {
			return keys, nil
		} else if err != nil {
			return nil, err
		}
		if len(more.Content) > 0 && more.Content[0].Tag != "!!null" {
			return nil, fmt.Errorf("line %d: found a second YAML document: put all settings in one document, without --- between them", more.Content[0].Line)
		}
	}
}

// maxTypos is the maximum edit distance for suggesting a setting.
const maxTypos = 2

// nearest suggests the setting that is closest to a misspelled name.
func nearest(set *pflag.FlagSet, name string) string {
	plain := func(s string) string {
		return strings.NewReplacer("-", "", "_", "", " ", "").Replace(strings.ToLower(s))
	}
	hint, least := "see docs/reference/config.md for all settings", maxTypos+1
	set.VisitAll(func(f *pflag.Flag) {
		if n := levenshtein.Distance(plain(f.Name), plain(name), nil); n < least {
			hint, least = fmt.Sprintf("did you mean %s?", f.Name), n
		}
	})
	return hint
}

// scalars returns a scalar, or the elements of a list of scalars.
func scalars(node *yaml.Node) ([]string, error) {
	switch node.Kind {
	case yaml.ScalarNode:
		return []string{node.Value}, nil
	case yaml.SequenceNode:
		out := make([]string, 0, len(node.Content))
		for _, n := range node.Content {
			if n.Kind != yaml.ScalarNode {
				return nil, errors.New("expected a list of scalar values")
			}
			out = append(out, n.Value)
		}
		return out, nil
	case yaml.DocumentNode, yaml.MappingNode, yaml.AliasNode:
	}
	return nil, errors.New("expected a scalar value or a list of scalar values")
}

// derive fills in the defaults that depend on other settings. It also spells the domain as a certificate does.
func (c *Config) derive() {
	if !strings.HasPrefix(c.Domain, ".") { // which validate rejects
		c.Domain = strings.ToLower(strings.Replace(strings.TrimSuffix(c.Domain, "."), ".:", ":", 1))
	}
	if c.CacheDir == "" {
		c.CacheDir = filepath.Join(c.DataDir, "cache")
	}
	if c.NodeName == "" {
		c.NodeName = "localhost"
		if name, err := os.Hostname(); err == nil {
			c.NodeName = name
		}
	}
	if c.PublicAPIURL == "" {
		c.PublicAPIURL = c.publicURL("api", c.APIAddr)
	}
	if c.PublicProxyURL == "" {
		c.PublicProxyURL = c.publicURL("sandbox", c.ProxyAddr)
	}
}

// publicURL returns the URL of a listener. If other hosts reach it over TLS and a domain is set, the URL uses its name under the domain.
func (c *Config) publicURL(label, addr string) string {
	host, port, err := net.SplitHostPort(addr)
	exposed := err == nil && !loopback(host)
	switch {
	case exposed && c.Domain != "" && (c.TLSCert != "" || !c.InsecureListen):
		domain, _, _ := strings.Cut(c.Domain, ":")
		return "https://" + strings.TrimSuffix(net.JoinHostPort(label+"."+domain, port), ":443")
	case c.TLSCert != "":
		return "https://" + addr
	}
	return "http://" + addr
}

// BrowserURL returns the base URL of the console. If the API listens on loopback only, an exposed proxy serves it at api.DOMAIN.
func (c *Config) BrowserURL() string {
	api, err := url.Parse(c.PublicAPIURL)
	if viaProxy := c.publicURL("api", c.ProxyAddr); err == nil && loopback(api.Hostname()) && strings.HasPrefix(viaProxy, "https://api.") {
		return viaProxy
	}
	return c.PublicAPIURL
}

// NeedsOwnCertificate reports whether the API or the proxy is exposed to other hosts and would serve plain HTTP without a certificate from
// the local CA.
func (c *Config) NeedsOwnCertificate() bool {
	exposed := func(addr string) bool {
		host, _, err := net.SplitHostPort(addr)
		return err == nil && !loopback(host)
	}
	return c.TLSCert == "" && !c.InsecureListen && (exposed(c.APIAddr) || exposed(c.ProxyAddr))
}
