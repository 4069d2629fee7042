package sandboxes

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// buildSecrets reads the secrets that --secret names, in Docker's syntax.
func buildSecrets(flags, environ []string) (map[string]string, error) {
	secrets := map[string]string{}
	for _, flag := range flags {
		fields, err := command.ParsePairs("field of --secret", strings.Split(flag, ","))
		if err != nil {
			return nil, err
		}
		value, err := readBuildSecret(fields, environ)
		if err == nil && !utf8.ValidString(value) {
			err = fmt.Errorf("secret %s is not text; encode it with base64", fields["id"])
		}
		if err != nil {
			return nil, &command.UsageError{Err: fmt.Errorf("--secret: %w", err)}
		}
		secrets[fields["id"]] = value
	}
	return secrets, nil
}

func readBuildSecret(fields map[string]string, environ []string) (string, error) {
	if file := cmp.Or(fields["src"], fields["source"]); file != "" {
		text, err := os.ReadFile(file) //nolint:gosec // the path comes from the user
		return string(text), err
	}
	name := cmp.Or(fields["env"], fields["id"])
	for _, entry := range environ {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value, nil
		}
	}
	return "", fmt.Errorf("variable %q is not set; expected id=NAME,src=FILE or id=NAME,env=VARIABLE", name)
}
