package config

import (
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// fileSuffix is appended to a secret setting's name to read its value from a file.
const fileSuffix = "-file"

// secrets yields the names of the secret settings.
func secrets() func(yield func(string) bool) {
	return func(yield func(string) bool) {
		for field := range fields() {
			if isSecret(field) && !yield(field.Get("name")) {
				return
			}
		}
	}
}

func isSecret(field reflect.StructTag) bool { return field.Get("secret") != "" }

// hasSecret reports whether any secret setting is set.
func hasSecret(set *pflag.FlagSet) bool {
	for name := range secrets() {
		if set.Lookup(name).Value.String() != "" {
			return true
		}
	}
	return false
}

// filesOfSecrets returns the values of the -file settings.
func filesOfSecrets(set *pflag.FlagSet) (files []string) {
	for name := range secrets() {
		if file := set.Lookup(name + fileSuffix).Value.String(); file != "" {
			files = append(files, file)
		}
	}
	return files
}

// SecretFiles returns the files that secrets were read from.
func (c *Config) SecretFiles() []string { return c.secretFiles }

// ReadSecret returns a file's only line, regardless of its encoding and line ending.
func ReadSecret(file string) (string, error) { return readSecret(file) }

// maxSecret is the maximum size of a secret file, in bytes.
const maxSecret = 64 << 10

// readSecrets loads secrets from their files. rank returns the precedence of a setting's source. If a secret has both a value and a file,
// the higher rank wins, and equal ranks are an error.
func readSecrets(set *pflag.FlagSet, rank func(name string) int) error {
	var problems []error
	for name := range secrets() {
		value, file := set.Lookup(name), set.Lookup(name+fileSuffix)
		if file.Value.String() == "" {
			continue
		}
		if rank(name) > rank(file.Name) {
			continue
		}
		if rank(name) == rank(file.Name) && value.Value.String() != "" {
			problems = append(problems, fmt.Errorf("%s and %s are both set: set only one", name, file.Name))
			continue
		}
		text, err := readSecret(file.Value.String())
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", file.Name, err))
			continue
		}
		problems = append(problems, value.Value.Set(text))
	}
	return errors.Join(problems...)
}

// readSecret returns a file's only line.
func readSecret(name string) (string, error) {
	f, err := os.Open(name) //nolint:gosec // the user names the file
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // opened for reading
	raw, err := io.ReadAll(io.LimitReader(f, maxSecret))
	if err != nil {
		return "", err
	}
	if raw, err = textfile.Decode(raw); err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	text := strings.TrimRight(string(raw), "\n")
	if text == "" {
		return "", fmt.Errorf("%s is empty: the secret must be the file's only line", name)
	}
	if strings.Contains(text, "\n") {
		return "", fmt.Errorf("%s: the secret must be the file's only line", name)
	}
	return text, nil
}

// ranks returns the precedence of a setting's source: 2 for a flag, 1 for the environment, otherwise 0.
func ranks(flags *pflag.FlagSet, env map[string]string) func(name string) int {
	return func(name string) int {
		if f := flags.Lookup(name); f != nil && f.Changed {
			return 2
		}
		if env[envName(name)] != "" {
			return 1
		}
		return 0
	}
}

// SecretVariable returns the environment variable of a secret setting, or "" for any other name.
func SecretVariable(name string) string {
	for secret := range secrets() {
		if name == secret {
			return envName(name)
		}
	}
	return ""
}
