package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// inputHashes returns a hash of each slow suite's input files, by suite name. Outside a git checkout it returns none.
func inputHashes(ctx context.Context, root string, all []part) (map[string]string, error) {
	hashes := map[string]string{}
	if _, err := os.Stat(filepath.Join(root, ".git")); errors.Is(err, fs.ErrNotExist) {
		return hashes, nil
	}
	for _, s := range all {
		if s.tier != tierSlow {
			continue
		}
		files, err := sourceFiles(ctx, root, s.inputs...)
		if err != nil {
			return nil, err
		}
		sum := sha256.New()
		_, _ = fmt.Fprintln(sum, s.paths, s.tests, s.tag)
		for _, name := range files {
			content, err := os.ReadFile(filepath.Join(root, name)) //nolint:gosec // a file of the repository
			if errors.Is(err, fs.ErrNotExist) {
				continue // deleted, and not yet committed
			}
			if err != nil {
				return nil, fmt.Errorf("hash the inputs of suite %s: %w", s.suite, err)
			}
			_, _ = fmt.Fprintf(sum, "%q %x\n", name, sha256.Sum256(content))
		}
		hashes[s.suite] = hex.EncodeToString(sum.Sum(nil))
	}
	return hashes, nil
}

// sourceFiles returns the files below paths that git does not ignore, sorted.
func sourceFiles(ctx context.Context, root string, paths ...string) ([]string, error) {
	files, err := gitPaths(ctx, root, append([]string{"ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"}, paths...)...)
	slices.Sort(files)
	return slices.Compact(files), err
}

// gitPaths runs a git command that prints NUL-terminated paths.
func gitPaths(ctx context.Context, root string, args ...string) ([]string, error) {
	out, err := output(ctx, root, "git", args...)
	return strings.FieldsFunc(out, func(r rune) bool { return r == 0 }), err
}

// output runs a command in dir and returns its standard output.
func output(ctx context.Context, dir, name string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...) //nolint:gosec // the runner's own commands
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, out, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}

// passRecords stores, for each slow suite, the input hash of its last pass on this host.
type passRecords struct {
	dir string
	// hashes are the current input hashes, by suite name.
	hashes map[string]string
}

// due reports whether the suite has not passed with its current inputs.
func (p passRecords) due(s part) bool {
	last, err := os.ReadFile(filepath.Join(p.dir, s.suite))
	return err != nil || p.hashes[s.suite] == "" || string(last) != p.hashes[s.suite]
}

// record stores the result of a slow suite. A failure deletes the record, so that the suite stays due.
func (p passRecords) record(s part, passed bool) error {
	path := filepath.Join(p.dir, s.suite)
	if !passed {
		return os.RemoveAll(path)
	}
	if err := os.MkdirAll(p.dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(p.hashes[s.suite]), 0o600)
}
