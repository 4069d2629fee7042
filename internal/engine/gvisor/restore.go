package gvisor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"gvisor.dev/gvisor/pkg/sentry/state/checkpointfiles"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/fileserver"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// checkpointOf reads the manifest of spec.Checkpoint, checks it against the spec, and sets the fields of spec that the checkpoint
// determines. Without a checkpoint it returns the zero manifest.
func checkpointOf(spec *engine.Spec) (manifest, error) {
	if spec.Stream != nil { // the manifest is in the stream
		spec.Args, spec.Env = []string{"checkpoint"}, nil // gVisor requires a command, but does not run it
		return manifest{Kind: engine.SaveMemory, Version: spec.StreamVersion, Limits: spec.Limits}, nil
	}
	if spec.Checkpoint == "" {
		return manifest{}, nil
	}
	m, err := readManifest(spec.Checkpoint)
	if err != nil {
		return m, err
	}
	if m.Kind == engine.SaveFiles {
		if len(spec.Args) == 0 {
			return m, errdefs.Invalidf("checkpoint %s contains only files: a command to run is required", spec.Checkpoint)
		}
		return m, nil
	}
	if m.Limits != spec.Limits {
		return manifest{}, errdefs.Invalidf("checkpoint %s: it was saved with limits %+v and cannot be restored with %+v",
			spec.Checkpoint, m.Limits, spec.Limits)
	}
	spec.Args, spec.Env, spec.Hostname = []string{"checkpoint"}, nil, m.Hostname // gVisor requires a command, but does not run it
	return m, checkSavedDriver(&m, spec.GPUs)
}

// restore makes the sentry load a memory checkpoint and run it.
func (s *startOp) restore(ctx context.Context) error {
	if err := s.offerBases(ctx); err != nil {
		return err
	}
	opts := &sentryapi.RestoreOpts{UseCheckpointGofer: s.share, HavePagesFile: !s.share, HaveDeviceFile: s.usesKVM()}
	defer func() { closefds.All(opts.Files) }() // the sentry has duplicates
	if s.share {
		if err := s.startFileServer(); err != nil {
			return err
		}
		opts.Files = append(opts.Files, s.files.Sock)
	} else {
		files, err := s.checkpointFiles()
		for _, name := range kindFiles(engine.SaveMemory) {
			opts.Files = append(opts.Files, files[name])
		}
		if err != nil {
			return fmt.Errorf("open checkpoint: %w", err)
		}
	}
	if opts.HaveDeviceFile {
		device, err := os.OpenFile(sentryproto.KVMDevice, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		opts.Files = append(opts.Files, device)
	}
	return s.call(sentryapi.ContMgrRestore, opts)
}

// prepareShare decides whether a file server provides the checkpoint. That pays off if it can reflink blocks into the guest's new disk.
// Streams need one too, and so do files-only checkpoints, because the sentry would never close their files.
func (s *startOp) prepareShare(disk *os.File) error {
	switch {
	case s.from.Kind == engine.SaveFiles, s.receiver != nil:
		s.share = true
	case s.from.Kind == engine.SaveMemory && s.from.DiskBytes >= minShared:
		pages, err := os.Open(filepath.Join(s.spec.Checkpoint, checkpointfiles.PagesFileName))
		if err != nil {
			return fmt.Errorf("open checkpoint: %w", err)
		}
		s.share = clonable(pages, disk)
		_ = pages.Close() // read-only
	}
	return nil
}

// startFileServer starts the checkpoint's file server in the guest's cgroup, because a page is charged to the process that first touches it.
func (s *startOp) startFileServer() error {
	files, err := s.checkpointFiles()
	defer func() {
		for _, f := range files {
			_ = f.Close() // the server has a duplicate
		}
	}()
	if err != nil {
		return fmt.Errorf("open checkpoint: %w", err)
	}
	dir, tasks, err := s.e.cgroups.OpenForStart(s.spec.ID)
	if err != nil {
		return err
	}
	defer closefds.All(tasks)
	defer func() { _ = dir.Close() }() // may be nil
	s.files, err = fileserver.Provide(s.program, files, fileserver.Cgroup{Dir: dir, Tasks: tasks})
	return err
}

// checkpointFiles opens the files to serve.
func (s *startOp) checkpointFiles() (map[string]*os.File, error) {
	if s.receiver != nil {
		return s.receiver.take(), nil
	}
	files := map[string]*os.File{}
	for _, name := range kindFiles(s.from.Kind) {
		f, err := os.Open(filepath.Join(s.spec.Checkpoint, name)) //nolint:gosec // the node chose the path
		if err != nil {
			return files, err
		}
		files[name] = f
	}
	return files, nil
}

// stopFileServer stops the file server, if there is one.
func (s *startOp) stopFileServer() error {
	if s.receiver != nil {
		s.receiver.close()
	}
	if s.files == nil {
		return nil
	}
	if s.from.Kind == engine.SaveFiles {
		return s.files.Kill() // the sentry never disconnects
	}
	_, err := s.files.Wait()
	return err
}
