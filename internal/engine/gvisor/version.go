package gvisor

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// Sentries finds the sentry binaries of other gVisor versions.
type Sentries interface {
	// Path returns ErrNotFound if the node has none of the version.
	Path(version string) (string, error)
}

// GuestVersion returns the gVisor version that runs a guest. See engine.Versioner.
func (e *Engine) GuestVersion(id types.SandboxID) string {
	g, err := e.guests.Find(id)
	if err != nil {
		return ""
	}
	return g.version()
}

func (g *guest) version() string { return cmp.Or(g.rec.Version, types.FirstGVisor) }

// CheckpointVersion returns the gVisor version that a checkpoint needs. See engine.Versioner.
func (*Engine) CheckpointVersion(dir string) (string, error) {
	m, err := readManifest(dir)
	if unusable(err) {
		return "", nil
	}
	return m.needs(), err
}

// unusable reports whether err means that no gVisor version can load a checkpoint.
func unusable(err error) bool {
	return errors.Is(err, errdefs.ErrInvalid) || errors.Is(err, errdefs.ErrUnsupported)
}

// needs returns the only gVisor version that can load a checkpoint, or "" if any can. A memory checkpoint is a dump of gVisor's structs. A
// files-only checkpoint has a versioned format that gVisor checks.
func (m manifest) needs() string {
	if m.Kind != engine.SaveMemory {
		return ""
	}
	return m.Version
}

// programOf returns the sentry binary of a gVisor version. Errors: ErrUnsupported if the node lacks it.
func (e *Engine) programOf(version string) (string, error) {
	if version == moduleVersion() {
		return e.program, nil
	}
	if e.cfg.Sentries != nil {
		if path, err := e.cfg.Sentries.Path(version); !errors.Is(err, errdefs.ErrNotFound) {
			return path, err
		}
	}
	return "", errdefs.Unsupportedf("the checkpoint needs gVisor %.80s, and this node has no sentry of that version: "+
		"copy cloister-sentry-* from node/bin in the data directory of a host that has one", version)
}

// fileServerProgram returns the binary that receives the files of a save. It speaks gVisor's protocol, so the guest's version is preferred.
func (s *saveOp) fileServerProgram() string {
	program, _ := s.e.programOf(s.g.version()) // a missing binary must not prevent a save of the files
	return cmp.Or(program, s.e.program)
}

// chooseSentry picks the binary for a start: the current one, unless the checkpoint needs another version.
func (s *startOp) chooseSentry() (err error) {
	s.version = cmp.Or(s.from.needs(), moduleVersion())
	if s.program, err = s.e.programOf(s.version); err != nil {
		return fmt.Errorf("start sandbox %s: %w", s.spec.ID, err)
	}
	return nil
}

// launcher returns the process that starts the guest's sentry, and the function to call afterwards. gVisor's command line differs
// between versions, so another version's sentry is started by its own binary. That process runs as root and exits after one start.
// Its sentry is then like one that an earlier daemon started.
func (s *startOp) launcher() (st *launcher, done func()) {
	if s.version == moduleVersion() {
		return s.e.launcher, func() {}
	}
	st = &launcher{program: s.program, log: s.e.log}
	return st, st.stop
}

// flags returns gVisor's configuration for the sentry's version. A launcher rejects flags that its version does not know.
func (s *startOp) flags() []string {
	if s.version == types.FirstGVisor {
		return append(s.conf.ToFlags(), sentryproto.SidecarFlag)
	}
	return s.conf.ToFlags()
}
