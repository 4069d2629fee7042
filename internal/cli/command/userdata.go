package command

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// ReadUserData reads the file of --user-data, and warns if cloud-init would ignore it. It returns "" for an empty path.
func ReadUserData(path string, warnings io.Writer) (string, error) {
	if path == "" {
		return "", nil
	}
	text, err := readUserData(path)
	if err != nil {
		return "", &UsageError{Err: fmt.Errorf("--user-data %s: %w", path, err)}
	}
	if !strings.HasPrefix(strings.TrimSpace(text), "#") && !strings.Contains(strings.ToLower(text), "mime-version:") {
		_, _ = fmt.Fprintf(warnings, "warning: cloud-init will ignore %s: it needs a first line such as #cloud-config or #!/bin/sh\n", path)
	}
	return text, nil
}

// maxUserData limits decompressed user data, in bytes. It is far above the server's limit.
const maxUserData = 16 << 20

// readUserData returns the user data as UTF-8 text, which the API requires. It decompresses gzip, as cloud-init would.
func readUserData(path string) (string, error) {
	raw, err := os.ReadFile(path) //nolint:gosec // the path comes from the user
	if packed, notPacked := gzip.NewReader(bytes.NewReader(raw)); notPacked == nil {
		raw, err = io.ReadAll(io.LimitReader(packed, maxUserData))
	}
	if err == nil {
		raw, err = textfile.Decode(raw)
	}
	if err == nil && !utf8.Valid(raw) {
		err = errors.New("must be UTF-8 text")
	}
	return string(raw), err
}
