package upgrade

import (
	"bytes"
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"golang.org/x/mod/semver"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// MainPackage is the path of the main package, which Go records in every build of Cloister.
const MainPackage = "github.com/cloister-dev/cloister/cmd/cloister"

const (
	selfExe = "/proc/self/exe"
	// versionTimeout is how long a binary may take to print its version.
	versionTimeout = time.Minute
)

// Binary describes a Cloister binary.
type Binary struct {
	Path string `json:"path"`
	// Version is empty for a binary of another architecture, which cannot run on this host.
	Version      string `json:"version"`
	Architecture string `json:"architecture"`
	// Digest is the hex SHA-256 of the file.
	Digest string `json:"digest"`
}

// Inspect checks that a file is a Cloister binary for Linux, and runs it to get its version. It returns ErrInvalid for any other file.
func Inspect(ctx context.Context, path string) (Binary, error) {
	path, err := filepath.Abs(path) // exec searches PATH for a bare name
	if err != nil {
		return Binary{}, err
	}
	b := Binary{Path: path}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return b, errdefs.Invalidf("%s is not a regular file", path)
	}
	if b.Digest, err = digestOf(path); err != nil {
		return b, errdefs.Invalidf("read the binary: %v", err)
	}
	info, err := buildinfo.ReadFile(path)
	if err != nil || info.Path != MainPackage {
		return b, errdefs.Invalidf("%s is not a complete Cloister binary; if it is an archive or a package, extract the binary first", path)
	}
	built := make(map[string]string)
	for _, s := range info.Settings {
		built[s.Key] = s.Value
	}
	if built["GOOS"] != runtime.GOOS {
		return b, errdefs.Invalidf("%s is a binary for %s, not for %s", path, built["GOOS"], runtime.GOOS)
	}
	if b.Architecture = built["GOARCH"]; b.Architecture == runtime.GOARCH {
		b.Version, err = versionOf(ctx, path)
	}
	return b, err
}

// versionOf runs a binary's supervisor command, which only versions with an Agent have.
func versionOf(ctx context.Context, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, path, SupervisorCommand, "--"+VersionFlag)
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	out, err := cmd.Output()
	version := strings.TrimSpace(string(out))
	switch {
	case os.IsPermission(err):
		return "", errdefs.Invalidf("%s is not executable: run `chmod +x` on it, on a file system without noexec", path)
	case strings.Contains(stderr.String(), "unknown "):
		return "", errdefs.Invalidf("%s is version 0.2 or earlier, and downgrades are not supported", path)
	case err != nil:
		return "", errdefs.Invalidf("%s does not run on this host: %v %.200s", path, err, strings.TrimSpace(stderr.String()))
	case !semver.IsValid("v" + version):
		return "", errdefs.Invalidf("%s reports the invalid version %.80q", path, version)
	}
	return version, nil
}

func digestOf(path string) (string, error) {
	f, err := os.Open(path) //nolint:gosec // root chose this binary
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // opened for reading
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)), nil
}

// writeBinary atomically replaces the binary at path.
func writeBinary(path string, from io.Reader) error {
	_ = durable.RemoveLeftovers(path) // they only waste space
	return durable.Replace(path, 0o755, func(f *os.File) error {
		_, err := io.Copy(f, from)
		return err
	})
}

// sibling returns the path of a hidden file next to a binary. A rename between the two is atomic, and needs no free space.
func sibling(binary, suffix string) string {
	return filepath.Join(filepath.Dir(binary), "."+filepath.Base(binary)+"-"+suffix)
}

// TemporaryFiles returns the files that an interrupted upgrade can leave next to a binary.
func TemporaryFiles(binary string) []string {
	return []string{sibling(binary, "previous"), sibling(binary, "next")}
}

// saveRunning copies the binary of a process, whose file may already have been replaced.
func saveRunning(pid int, to string) error {
	f, err := os.Open(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened for reading
	return writeBinary(to, f)
}
