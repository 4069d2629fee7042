// Package binary embeds the compiled guest agent and SSH server, so that Cloister installs as one file.
//
// The build writes the agent into bin before it compiles this package. A binary from `go install` embeds no agent and acts as the agent
// itself. The package is safe for concurrent use.
package binary

import (
	"bytes"
	"compress/gzip"
	"embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"runtime"
)

//go:embed all:bin
var files embed.FS

// Bytes returns the agent binary for the current architecture. Every call decompresses it, so callers should cache it, preferably in a
// file.
func Bytes() ([]byte, error) {
	agent, err := read(files, runtime.GOARCH)
	if errors.Is(err, fs.ErrNotExist) {
		return self("/proc/self/exe")
	}
	return agent, err
}

// SSHServer returns the binary of the SSH server that runs in sandboxes, or this binary if none is embedded.
func SSHServer() ([]byte, error) {
	if server, err := files.ReadFile("bin/cloister-sshd-" + runtime.GOARCH); err == nil {
		return server, nil
	}
	return self("/proc/self/exe")
}

// Embedded reports whether this binary embeds the agent. If not, Bytes returns this binary itself.
func Embedded() bool {
	_, err := read(files, runtime.GOARCH)
	return err == nil
}

// read returns the embedded agent, which may be gzipped.
func read(from fs.FS, arch string) ([]byte, error) {
	name := "bin/cloister-guest-" + arch
	if plain, err := fs.ReadFile(from, name); err == nil {
		return plain, nil
	}
	packed, err := fs.ReadFile(from, name+".gz")
	if err != nil {
		return nil, fmt.Errorf("read the sandbox agent: %w", err)
	}
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, fmt.Errorf("unpack the sandbox agent: %w", err)
	}
	plain, err := io.ReadAll(z)
	if err != nil {
		return nil, fmt.Errorf("unpack the sandbox agent: %w", err)
	}
	return plain, nil
}
