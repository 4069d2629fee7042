package gvisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/urpc"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"
	"gvisor.dev/gvisor/runsc/specutils"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/inotifylimit"
	"github.com/cloister-dev/cloister/internal/lib/origin"
)

// addMounts adds host directories to an OCI spec. Mount hints stop gVisor from caching shared directories.
func addMounts(oci *specs.Spec, list []engine.Mount) {
	oci.Annotations = map[string]string{}
	for i, m := range list {
		mount := specs.Mount{Destination: m.Path, Type: "bind", Source: m.Path}
		if m.ReadOnly {
			mount.Options = []string{"ro"}
		}
		oci.Mounts = append(oci.Mounts, mount)
		hint, share := sentryapi.MountPrefix+"m"+strconv.Itoa(i)+".", "container"
		if m.Shared {
			share = sentryproto.SharedMount
		}
		oci.Annotations[hint+"source"], oci.Annotations[hint+"type"], oci.Annotations[hint+"share"] = m.Path, "bind", share
	}
}

// mountConfs returns gVisor's configuration of the guest's root and mounts.
func (s *startOp) mountConfs() specutils.GoferMountConfFlags {
	out := specutils.GoferMountConfFlags{rootMount(s.spec.Limits)}
	for range s.spec.Mounts {
		out = append(out, specutils.GoferMountConf{Lower: specutils.Lisafs, Upper: specutils.NoOverlay})
	}
	return out
}

// mountServer is the sentry's connection to its mount server: one socket per mount, in order. The server may still be starting.
type mountServer struct {
	ends  []*os.File
	ready chan error // nil without mounts
}

// wait returns once the server is ready or has failed.
func (d *mountServer) wait() error {
	if d.ready == nil {
		return nil
	}
	ready := d.ready
	d.ready = nil
	return <-ready
}

// serveMounts serves the directories that a guest starts with.
func (s *startOp) serveMounts() (mountServer, error) {
	common := mounts.Dir{SavedAt: s.from.SavedAt, StandIn: s.loadOnly}
	if slices.ContainsFunc(s.substitutes, func(in *substitutes) bool { return len(in.placed) > 0 }) {
		common.Substitutes = string(s.spec.ID)
	}
	return s.e.serveMounts(s.spec.ID, s.spec.Mounts, common, s.locks)
}

// serveMounts starts a mount server in the guest's cgroup. common has the settings for all directories. The caller closes the returned
// sockets, also after an error.
func (e *Engine) serveMounts(id types.SandboxID, list []engine.Mount, common mounts.Dir, locks []*os.File) (out mountServer, err error) {
	if len(list) == 0 {
		return out, nil
	}
	e.allowWatches(list)
	r := &mounts.Request{Dirs: make([]mounts.Dir, len(list)), Locks: locks}
	defer func() {
		if err != nil {
			r.Close()
		}
	}()
	for i, m := range list {
		common.Path, common.Sub, common.ReadOnly = m.Dir, m.Sub, m.ReadOnly
		if r.Dirs[i] = common; m.Foreign {
			r.Dirs[i].Foreign = new(mounts.Owner(m.Owner))
		}
		if common.Substitutes != "" {
			r.Dirs[i].Substitutes += m.Path // two mounts can show the same directory
		}
		r.Dirs[i].SavedAt = origin.UnchangedUntil(m.Dir, common.SavedAt)
		if st, err := os.Stat(m.Dir); errors.Is(err, os.ErrNotExist) || err == nil && !st.IsDir() {
			return out, errdefs.Invalidf("sandbox %s: %s, to be mounted at %s, is not a directory", id, m.Dir, m.Path)
		} else if err != nil {
			return out, fmt.Errorf("mount %s: %w", m.Dir, err)
		}
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return out, fmt.Errorf("create socket pair: %w", err)
		}
		out.ends, r.Socks = append(out.ends, os.NewFile(uintptr(pair[0]), "sentry")), append(r.Socks, os.NewFile(uintptr(pair[1]), "server"))
	}
	if r.Tasks, err = e.cgroups.OpenJoinFiles(id); err != nil {
		return out, err
	}
	ready := make(chan error, 1)
	out.ready = ready
	go func() {
		defer r.Close() // the server has duplicates
		pid, err := e.launcher.serve(r)
		if err == nil {
			err = recordServer(e.bundle(id), pid, list)
		}
		ready <- err
	}()
	return out, nil
}

// allowWatches raises the host's inotify limits before the first shared mount, whose server watches files for the guest.
func (e *Engine) allowWatches(list []engine.Mount) {
	if !slices.ContainsFunc(list, func(m engine.Mount) bool { return m.Shared }) {
		return
	}
	e.inotifyRaised.Do(func() {
		if err := inotifylimit.Raise(); err != nil {
			e.log.Warn("inotify limits not raised, so watches in shared volumes can exhaust those of root", slog.Any("err", err))
		}
	})
}

// serverRecord is the name of a file in the guest's directory that records the PID and start time of a mount server. It is needed because the
// server joins the guest's cgroup late, and holds the guest's locks until it exits. The file lists the mounts' paths, each followed by NUL.
const serverRecord = "server-%d-%d"

func recordServer(bundle string, pid int, list []engine.Mount) error {
	p, err := openProcess(pid, 0)
	if err != nil {
		return nil // it exited with its guest, which reports the reason
	}
	defer p.Close()
	var paths []byte
	for _, m := range list {
		paths = append(paths, m.Path+"\x00"...)
	}
	return os.WriteFile(filepath.Join(bundle, fmt.Sprintf(serverRecord, pid, p.Start)), paths, fileMode)
}

// recordedServers returns the PIDs of a guest's live mount servers.
func recordedServers(bundle string) (pids []int) {
	entries, _ := os.ReadDir(bundle) // without a directory there are none
	for _, entry := range entries {
		var pid int
		var start uint64
		if _, err := fmt.Sscanf(entry.Name(), serverRecord, &pid, &start); err != nil || start == 0 {
			continue
		}
		if p, err := openProcess(pid, start); err == nil {
			p.Close()
			pids = append(pids, pid)
		}
	}
	return pids
}

// Mount implements engine.Mounter.
func (e *Engine) Mount(ctx context.Context, id types.SandboxID, m engine.Mount) error {
	if err := m.Check(); err != nil {
		return err
	}
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if !g.running() {
		return engine.NotRunning(id)
	}
	return e.mount(ctx, g, m)
}

func (e *Engine) mount(ctx context.Context, g *guest, m engine.Mount) error {
	served, err := e.serveMounts(g.id, []engine.Mount{m}, mounts.Dir{}, nil)
	defer closefds.All(served.ends) // the sentry has duplicates; the server exits without them
	if err != nil {
		return fmt.Errorf("mount in %s: %w", g.id, err)
	}
	args := &mounts.MountArgs{FilePayload: urpc.FilePayload{Files: served.ends}, Path: m.Path, ReadOnly: m.ReadOnly, Shared: m.Shared}
	var out mounts.Mounted
	err = e.callWith(ctx, g, mounts.CallMount, args, &out) // blocks until the server responds to the sentry
	if err := cmp.Or(served.wait(), err); err != nil {
		return fmt.Errorf("mount in %s: %w", g.id, err)
	}
	if out.OnFile {
		return &engine.MountPointError{Path: m.Path}
	}
	if out.Taken {
		return errdefs.Conflictf("sandbox %s already has a mount at %s", g.id, m.Path)
	}
	return nil
}

// PrepareHome looks up a user of a guest. See engine.Chowner.
func (e *Engine) PrepareHome(ctx context.Context, id types.SandboxID, user string, paths []string) (engine.Owner, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Owner{}, err
	}
	var out mounts.Owner
	err = e.callWith(ctx, g, mounts.CallPrepareHome, &mounts.PrepareHomeArgs{User: user, Paths: paths}, &out)
	return engine.Owner(out), err
}

// ChownMount changes the owner of a mount's top directory. See engine.Chowner.
func (e *Engine) ChownMount(ctx context.Context, id types.SandboxID, path string, to engine.Owner) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	return e.callWith(ctx, g, mounts.CallChown, &mounts.ChownArgs{Owner: mounts.Owner(to), Path: path}, nil)
}

// mountLate adds the mounts that the guest's checkpoint lacks.
func (s *startOp) mountLate() error {
	for _, m := range s.late {
		ctx, cancel := context.WithTimeout(context.Background(), undoTimeout)
		err := s.e.mount(ctx, &guest{id: s.spec.ID, bundle: s.bundle}, m)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// checkOpenFiles returns ErrMountChanged if a file that the checkpoint's guest had open was replaced.
func checkOpenFiles(spec *engine.Spec, files []mounts.OpenFile) error {
	for _, f := range files {
		i := slices.IndexFunc(spec.Mounts, func(m engine.Mount) bool { return m.Path == f.Mount })
		if i < 0 {
			continue
		}
		inDir := f
		inDir.Name = filepath.Join(spec.Mounts[i].Sub, f.Name)
		replaced, err := inDir.Replaced(spec.Mounts[i].Dir)
		if err != nil {
			return fmt.Errorf("check the open files of sandbox %s: %w", spec.ID, err)
		}
		if replaced {
			return fmt.Errorf("%w: %q, which the sandbox has open, was replaced by another file", engine.ErrMountChanged, f.Mount+"/"+f.Name)
		}
	}
	return nil
}

// mountOnFile returns a MountPointError if a start's error message shows that a mount path is a file, and otherwise nil.
func (s *startOp) mountOnFile(message string) error {
	for _, m := range s.spec.Mounts {
		_, why, found := strings.Cut(message, "creating mount point "+strconv.Quote(m.Path))
		if found && (strings.Contains(why, "isn't a directory") || strings.Contains(why, "not a directory")) {
			return &engine.MountPointError{Path: m.Path}
		}
	}
	return nil
}

// vanishedFile returns the quoted name of an open file if a save's error message shows that it was deleted or replaced, and otherwise "".
func vanishedFile(message string) string {
	before, _, found := strings.Cut(message, ").prepareSaveDead: invalidated")
	_, name, named := strings.Cut(before, "gofer.dentry(")
	if !found || !named {
		return ""
	}
	return name
}

// changedMount returns an explanation if a restore's error message shows that a mount has changed since the checkpoint, and otherwise "".
func changedMount(message string) string {
	if _, text, lost := strings.Cut(message, mounts.LostLock); lost {
		return text
	}
	_, text, gone := strings.Cut(message, "failed to walk ")
	if strings.Contains(message, "file type validation failed") {
		_, text, gone = strings.Cut(message, "gofer.dentry(")
	}
	if !gone {
		return ""
	}
	name, err := strconv.QuotedPrefix(text)
	_, where, found := strings.Cut(text, ":/") // after the container's name
	if err != nil || !found {
		return sentryproto.OneLine([]byte("a file that was open is gone: " + text))
	}
	where, _, _ = strings.Cut(where, `"`)
	name, _ = strconv.Unquote(name) // QuotedPrefix has checked it
	return fmt.Sprintf("%q, which the sandbox has open, is gone: put it back to resume the sandbox", filepath.Join("/", where, name))
}
