package vms

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// firstBoot names the files that configure the guest at its first boot.
type firstBoot struct {
	keys     []string
	userData string
}

func (f *firstBoot) read(warnings io.Writer) (keys []string, userData string, err error) {
	for _, path := range f.keys {
		more, err := readKeys(path)
		if err != nil {
			return nil, "", &command.UsageError{Err: fmt.Errorf("--ssh-key %s: %w", path, err)}
		}
		keys = append(keys, more...)
	}
	userData, err = command.ReadUserData(f.userData, warnings)
	return keys, userData, err
}

// readKeys returns the public keys in a file, as lines of authorized_keys.
func readKeys(path string) ([]string, error) {
	raw, err := os.ReadFile(path) //nolint:gosec // the path comes from the user
	if err == nil {
		raw, err = textfile.Decode(raw)
	}
	if err != nil {
		return nil, err
	}
	text := string(raw)
	if strings.Contains(text, "PRIVATE KEY-----") || strings.HasPrefix(text, "PuTTY-User-Key-File") {
		return nil, errors.New("this is a private key: pass the public key, such as NAME.pub")
	}
	if strings.HasPrefix(text, "---- BEGIN SSH2 PUBLIC KEY") {
		if text, err = fromSSH2(text); err != nil {
			return nil, err
		}
	}
	var keys []string
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			keys = append(keys, line)
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("the file contains no key")
	}
	return keys, nil
}

// fromSSH2 converts a public key as PuTTY saves it (RFC 4716).
func fromSSH2(text string) (string, error) {
	var body strings.Builder
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", "")) {
		if !strings.ContainsAny(line, ":-") { // neither a header nor a marker
			body.WriteString(strings.TrimSpace(line))
		}
	}
	raw, err := base64.StdEncoding.DecodeString(body.String())
	if err != nil {
		return "", err
	}
	key, err := ssh.ParsePublicKey(raw)
	if err != nil {
		return "", err
	}
	return string(ssh.MarshalAuthorizedKey(key)), nil
}
