package sentry

import (
	"bytes"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	gvisorModule  = "gvisor.dev/gvisor"
	mappedPackage = "/internal/engine/gvisor/mapped."
)

// Store is the directory of a node's sentry binaries: the current one, and one for each other gVisor version that is still needed.
//
// Only root can write to the directory, so every binary in it is trusted. A binary from elsewhere enters only through Add.
// The directory is the only index: a binary that an operator copies into it is used immediately. A Store is safe for concurrent use.
type Store struct {
	dir, current string
	// unpacking is held while the embedded sentry of types.FirstGVisor is written.
	unpacking sync.Mutex
	// obsolete caches isObsolete, by path. A binary's content never changes.
	obsolete sync.Map

	mu      sync.Mutex
	trusted []string
	unused  map[string]bool // binaries that the last Sweep found unused, by path
}

// NewStore returns the store in dir. current is the path of this release's sentry.
func NewStore(dir, current string) *Store { return &Store{dir: dir, current: current} }

// binary is a file in the store.
type binary struct {
	path, version string
	added         time.Time
	// obsolete means that the daemon cannot start this sentry.
	obsolete bool
}

// list returns the binaries, the preferred ones first: the embedded ones, then the most recently added. Obsolete ones come last.
func (s *Store) list() ([]binary, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list sentries: %w", err)
	}
	var all []binary
	for _, e := range entries {
		info, err := e.Info()
		if err != nil || !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		b := binary{path: filepath.Join(s.dir, e.Name()), added: info.ModTime()}
		if build, err := buildinfo.ReadFile(b.path); err == nil { // an unreadable file is neither used nor deleted
			b.version = versionOf(build)
			b.obsolete = b.version == types.FirstGVisor && s.isObsolete(b.path)
			all = append(all, b)
		}
	}
	slices.SortFunc(all, func(a, b binary) int {
		switch {
		case s.embeds(a) && !s.embeds(b), b.obsolete && !a.obsolete:
			return -1
		case s.embeds(b) && !s.embeds(a), a.obsolete && !b.obsolete:
			return 1
		}
		return b.added.Compare(a.added)
	})
	return all, nil
}

// isObsolete reports whether a sentry of types.FirstGVisor is from 0.1 or 0.2, and so lacks calls that the daemon needs. Those binaries
// name no release, but the names of their functions show that they lack package mapped.
func (s *Store) isObsolete(path string) bool {
	if known, ok := s.obsolete.Load(path); ok {
		return known == true
	}
	raw, err := os.ReadFile(path) //nolint:gosec // a file of the store
	if err != nil {
		return false // the start reports the error
	}
	obsolete := !bytes.Contains(raw, []byte(mappedPackage))
	s.obsolete.Store(path, obsolete)
	return obsolete
}

// Has reports whether the directory has any sentry of a gVisor version, even an obsolete one. It changes nothing.
func (s *Store) Has(version string) bool {
	all, _ := s.list() // an unreadable directory has none
	return slices.ContainsFunc(all, func(b binary) bool { return b.version == version })
}

func (s *Store) embeds(b binary) bool {
	first := FirstDigest()
	return b.path == s.current || first != "" && b.path == pathOf(s.dir, first)
}

// versionOf returns the gVisor version of a binary, or "" if it is not a sentry for this architecture.
func versionOf(build *debug.BuildInfo) string {
	i := slices.IndexFunc(build.Deps, func(m *debug.Module) bool { return m.Path == gvisorModule })
	if i < 0 || !slices.Contains(build.Settings, debug.BuildSetting{Key: "GOARCH", Value: runtime.GOARCH}) {
		return ""
	}
	return build.Deps[i].Version
}

// Path returns the sentry of a gVisor version. The next Sweep does not delete it. Errors: ErrNotFound.
func (s *Store) Path(version string) (string, error) {
	if version == types.FirstGVisor {
		s.unpacking.Lock()
		_, err := install(s.dir, embeddedFirst)
		s.unpacking.Unlock()
		if err != nil {
			return "", err
		}
	}
	all, err := s.list()
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(all, func(b binary) bool { return b.version == version && !b.obsolete })
	if i < 0 || version == "" {
		return "", errdefs.NotFoundf("%s has no sentry of gVisor %.80s", s.dir, version)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.unused, all[i].path)
	return all[i].path, nil
}

// Trust sets the SHA-256 digests, in hex, of the binaries that Add accepts.
func (s *Store) Trust(digests []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trusted = digests
}

// Add stores the sentry of a gVisor version from an untrusted source. Nothing is parsed or written before the digest is verified.
// Errors: ErrConflict for a binary that is damaged, not trusted, or of another version or architecture.
func (s *Store) Add(version string, r io.Reader) error {
	raw, err := io.ReadAll(io.LimitReader(r, maxSize))
	if err != nil {
		return fmt.Errorf("read sentry: %w", err)
	}
	digest := fmt.Sprintf("%x", sha256.Sum256(raw))
	s.mu.Lock()
	trusted := slices.Contains(s.trusted, digest)
	s.mu.Unlock()
	if !trusted {
		return errdefs.Conflictf("sentry %s is not trusted: it is damaged, or belongs to no release that a server of this cluster has run", digest)
	}
	if build, err := buildinfo.Read(bytes.NewReader(raw)); err != nil || versionOf(build) != version {
		return errdefs.Conflictf("sentry %s is not gVisor %.80s for %s", digest, version, runtime.GOARCH)
	}
	if err := write(pathOf(s.dir, digest), bytes.NewReader(raw)); err != nil {
		return fmt.Errorf("store sentry %s: %w", digest, err)
	}
	return nil
}

// Sweep deletes the binaries that this call and the previous one both found unused, and returns their paths. A single pass could
// miss a sandbox that is between a checkpoint and a running guest. Running sentries are not affected.
func (s *Store) Sweep(needed func(version string) bool) (deleted []string, err error) {
	all, err := s.list()
	unused, seen := map[string]bool{}, map[string]bool{}
	for _, b := range all {
		if b.path != s.current && (seen[b.version] || !needed(b.version)) {
			unused[b.path] = true
		}
		seen[b.version] = true
	}
	s.mu.Lock()
	for path := range unused {
		if s.unused[path] {
			deleted = append(deleted, path)
			delete(unused, path)
		}
	}
	s.unused = unused
	s.mu.Unlock()
	for _, path := range deleted {
		err = errors.Join(err, os.Remove(path))
	}
	return deleted, err
}
