// Package selfbuild builds the sentry and the guest agent if this binary neither embeds them nor can act as them.
//
// `go install` enables cgo whenever it finds a C compiler, and a cgo binary needs host libraries that sandboxes lack. The host that built
// it still has the go command and the source, so this package uses them once to build both binaries without cgo. It has no state.
package selfbuild

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// The names of the binaries.
const (
	Sentry = "cloister-sentry"
	Guest  = "cloister-guest"
	SSHD   = "cloister-sshd"
)

const module = "github.com/cloister-dev/cloister"

// Build returns the path of a binary in dir. Unless this build of Cloister has already built it, Build calls starting and builds it.
// It returns ErrUnsupported with an alternative if it cannot.
func Build(ctx context.Context, dir, name string, starting func()) (string, error) {
	path, err := pathOf(dir, name, "/proc/self/exe")
	if err != nil {
		return "", fmt.Errorf("build %s: %w", name, err)
	}
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	_, file, _, _ := runtime.Caller(0)
	source, err := sourceOf(file)
	if err != nil {
		return "", err
	}
	starting()
	return path, build(ctx, source, name, path)
}

// pathOf names a binary after the executable that builds it. The start of that file contains Go's build ID, which covers all its source.
func pathOf(dir, name, executable string) (string, error) {
	f, err := os.Open(executable) //nolint:gosec // this binary
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // read-only
	const headBytes = 64 << 10
	head, err := io.ReadAll(io.LimitReader(f, headBytes))
	sum := sha256.Sum256(head)
	return filepath.Join(dir, fmt.Sprintf("%s-built-%x", name, sum[:8])), err
}

// source locates the module and its module cache. cache is empty if the go command's default applies.
type source struct{ root, cache string }

// sourceOf finds the module's source from the compile-time path of this file.
func sourceOf(file string) (source, error) {
	root := file[:max(0, strings.LastIndex(file, "/internal/"))]
	if _, err := os.Stat(filepath.Join(root, "go.mod")); err != nil || !filepath.IsAbs(root) {
		return source{}, remedy(fmt.Errorf("its source is no longer in %s", root))
	}
	cache, _, found := strings.Cut(root, "/"+module+"@")
	if !found {
		cache = ""
	}
	return source{root: root, cache: cache}, nil
}

// remedy adds the alternatives to a build error.
func remedy(err error) error {
	return errdefs.Unsupportedf("this binary was built with cgo and cannot run in sandboxes (%v): "+
		"install it with `CGO_ENABLED=0 go install %s/cmd/cloister@latest`, or from a package", err, module)
}

func build(ctx context.Context, from source, name, path string) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o711); err != nil { //nolint:gosec // the sentry executes it as an unprivileged user
		return fmt.Errorf("build %s: %w", name, err)
	}
	work, err := os.MkdirTemp(dir, "build-")
	if err != nil {
		return fmt.Errorf("build %s: %w", name, err)
	}
	defer func() { _ = os.RemoveAll(work) }() // a temporary directory
	made := filepath.Join(work, name)
	const ldflags = "-ldflags=-s -w -R 0x80000" // docs/decisions/sentry-tuning.md explains -R

	cmd := exec.CommandContext(ctx, goCommand(), "build", "-trimpath", "-gcflags=all=-dwarf=false", ldflags, "-o", made, "./cmd/"+name) //nolint:gosec // the toolchain that built this binary
	cmd.Dir = from.root
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=-mod=readonly -buildvcs=false", "GOWORK=off")
	if from.cache != "" {
		cmd.Env = append(cmd.Env, "GOMODCACHE="+from.cache)
	}
	if os.Getenv("GOCACHE") == "" { //nolint:forbidigo // the go command's own setting
		cmd.Env = append(cmd.Env, "GOCACHE="+filepath.Join(work, "cache"))
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return remedy(fmt.Errorf("go build: %w: %s", err, strings.TrimSpace(string(out))))
	}
	if err := errors.Join(os.Chmod(made, 0o755), durable.Move(made, path)); err != nil { //nolint:gosec // an executable
		return fmt.Errorf("build %s: %w", name, err)
	}
	removeEarlier(name, path)
	return nil
}

// removeEarlier deletes what other builds of Cloister have built. Sentries stay: their store knows which ones checkpoints need.
func removeEarlier(name, path string) {
	entries, _ := os.ReadDir(filepath.Dir(path)) // the files only waste space
	for _, e := range entries {
		if name != Sentry && strings.HasPrefix(e.Name(), name+"-") && e.Name() != filepath.Base(path) {
			_ = os.Remove(filepath.Join(filepath.Dir(path), e.Name())) // likewise
		}
	}
}

// goCommand returns the go command that built this binary, which may not be in sudo's PATH.
func goCommand() string {
	if own := filepath.Join(runtime.GOROOT(), "bin", "go"); filepath.IsAbs(own) { //nolint:staticcheck // the build-time GOROOT is intended
		if _, err := os.Stat(own); err == nil {
			return own
		}
	}
	return "go"
}
