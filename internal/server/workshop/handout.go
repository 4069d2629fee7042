package workshop

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/guestio"
)

// The limits of a workshop's files. maxHandOut and maxPath are in bytes.
const (
	maxHandOut = 256 << 20
	maxPath    = 1024
	maxFiles   = 100
)

// HandOut writes a file to the machine of every participant, and stores it for the machines that are created later. The Delivery of a
// participant without a machine has no error. Errors: ErrNotFound, ErrInvalid, ErrExhausted.
func (ws *Manager) HandOut(ctx context.Context, ref, target string, content io.Reader) ([]Delivery, error) {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return nil, err
	}
	file := types.WorkshopFile{Path: cleanPath(target)}
	if file.Path == "." || file.Path == "~" || strings.HasSuffix(target, "/") || len(target) > maxPath {
		return nil, errdefs.Invalidf("path %.200q: expected the path of a file, such as task.md, of at most %d bytes", target, maxPath)
	}
	ctx = types.InProject(ctx, w.Project)
	release, err := ws.uploads.Acquire(ctx, w.Project)
	if err != nil {
		return nil, errdefs.Unavailablef("timed out waiting for another upload in project %s", w.Project)
	}
	defer release()
	if err := ws.storeFile(ctx, &w, &file, content); err != nil {
		return nil, err
	}
	all := ws.eachGuest(ctx, &w, func(p *types.Participant, g *guestio.Guest) error {
		// Earlier files go first, so that none of them overwrites this one.
		if err := ws.writeMissing(ctx, w.ID, p, g); err != nil {
			return err
		}
		return ws.writeFile(ctx, g, file)
	})
	for i := range all {
		if all[i].Participant.Machine == "" {
			all[i].Err = nil
		}
	}
	return all, nil
}

// Withdraw deletes the stored files at or below a path. Participants retain the copies that they have. Errors: ErrNotFound.
func (ws *Manager) Withdraw(ctx context.Context, ref, target string) error {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return err
	}
	var before []types.WorkshopFile
	err = ws.update(types.InProject(ctx, w.Project), &w, func(w *types.Workshop) error {
		before = w.Files
		w.Files = slices.DeleteFunc(slices.Clone(before), func(f types.WorkshopFile) bool { return within(f.Path, cleanPath(target)) })
		if len(w.Files) < len(before) {
			return nil
		}
		paths := make([]string, len(before))
		for i, f := range before {
			paths[i] = f.Path
		}
		return errdefs.NotFoundf("workshop %s has no file %.200q; its files: %.1000s", w.Name, target, cmp.Or(strings.Join(paths, ", "), "none"))
	})
	if err != nil {
		return err
	}
	return ws.deleteUnused(before)
}

// OpenFile returns the content of a file that was handed out. Errors: ErrNotFound.
func (ws *Manager) OpenFile(w *types.Workshop, target string) (io.ReadCloser, error) {
	for _, f := range w.Files {
		if f.Path == cleanPath(target) {
			return ws.cfg.Files.Open(f.Digest)
		}
	}
	return nil, errdefs.NotFoundf("workshop %s has no file %.200q", w.Name, target)
}

// cleanPath returns one spelling for task.md, ./task.md and ~/task.md.
func cleanPath(file string) string {
	if rest, ok := strings.CutPrefix(file, "~/"); ok {
		file = "./" + rest
	}
	return path.Clean(file)
}

// within reports whether file is dir or is below it.
func within(file, dir string) bool { return strings.HasPrefix(file+"/", dir+"/") }

// storeFile adds a file to a workshop, and deletes the one that it replaces. It sets the file's digest and size.
func (ws *Manager) storeFile(ctx context.Context, w *types.Workshop, file *types.WorkshopFile, content io.Reader) error {
	var before []types.WorkshopFile
	err := ws.cfg.Files.StoreFile(ctx, io.LimitReader(content, maxHandOut+1), func(digest string, size int64) error {
		if file.Digest, file.Bytes = digest, size; size > maxHandOut {
			return errdefs.Invalidf("the file is larger than %s; put it in the image or template instead", types.FormatBytes(maxHandOut))
		}
		return ws.update(ctx, w, func(w *types.Workshop) error {
			before = w.Files
			// A file in the place of a parent directory would block the new one, so it is replaced too.
			others := slices.DeleteFunc(slices.Clone(before), func(f types.WorkshopFile) bool { return within(file.Path, f.Path) })
			if i := slices.IndexFunc(others, func(f types.WorkshopFile) bool { return within(f.Path, file.Path) }); i >= 0 {
				return errdefs.Invalidf("path %q is the directory of %s; add a slash and the file's name", file.Path, others[i].Path)
			}
			w.Files = slices.Concat(others, []types.WorkshopFile{*file})
			if len(w.Files) > maxFiles {
				return errdefs.Invalidf("workshop %s has reached the limit of %d files; replace one of them with an archive", w.Name, maxFiles)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	return ws.deleteUnused(before)
}

func (ws *Manager) deleteUnused(files []types.WorkshopFile) error {
	if len(files) == 0 {
		return nil
	}
	digests := make([]string, len(files))
	for i, f := range files {
		digests[i] = f.Digest
	}
	return ws.cfg.Files.DeleteIfUnused(digests...)
}

// errFileMissing means that the server lacks a file's content, as after a restore without disk images.
var errFileMissing = errors.New("the file is missing on the server; hand it out again")

func (ws *Manager) writeFile(ctx context.Context, g *guestio.Guest, f types.WorkshopFile) error {
	content, err := ws.cfg.Files.Open(f.Digest)
	if errors.Is(err, errdefs.ErrNotFound) {
		return errFileMissing
	} else if err != nil {
		return err
	}
	defer func() { _ = content.Close() }() // only read
	ctx, cancel := context.WithTimeout(ctx, guestTimeout)
	defer cancel()
	// Browsers and Windows report no file modes, so the content identifies a program.
	buffered := bufio.NewReader(content)
	magic, err := buffered.Peek(4)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	isProgram := strings.HasPrefix(string(magic), "#!") || string(magic) == "\x7fELF"
	if err := g.Write(ctx, f.Path, buffered, f.Bytes); err != nil || !isProgram {
		return err
	}
	return g.MakeExecutable(ctx, f.Path)
}

// writeMissing writes all files of a workshop to a machine that needs them. It skips a file for which a retry would not help.
func (ws *Manager) writeMissing(ctx context.Context, workshop string, to *types.Participant, g *guestio.Guest) error {
	release, err := ws.deliveries.Acquire(ctx, to.Machine)
	if err != nil {
		return errdefs.Unavailablef("timed out waiting for another delivery of files to participant %s", to.ID)
	}
	defer release()
	w, p, err := ws.find(ctx, workshop, to.ID)
	if err != nil || !p.NeedsFiles || p.Machine != to.Machine {
		return err
	}
	for _, f := range w.Files {
		if err := ws.writeFile(ctx, g, f); guestio.IsRejected(err) || errors.Is(err, errFileMissing) {
			ws.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "workshop file not delivered", slog.String("workshop", w.Name), slog.String("participant", p.ID),
				slog.String("path", f.Path), cluster.ErrAttr(err))
		} else if err != nil {
			return err
		}
	}
	return ws.update(ctx, &w, func(w *types.Workshop) error {
		i, err := indexOf(w, p.ID)
		if err == nil && w.Participants[i].Machine == p.Machine {
			w.Participants[i].NeedsFiles = false
		}
		return err
	})
}

// deliver writes the workshop's files to a new machine, if its guest agent is ready. After a failure, DeliverFiles retries.
func (ws *Manager) deliver(ctx context.Context, w *types.Workshop, p *types.Participant) {
	if ready, _ := ws.backend(w).ready(ctx, p); !ready { // an error means that it is off or has no agent
		return
	}
	g, err := ws.cfg.Guests.Open(ctx, types.SandboxID(p.Machine), "")
	if err == nil {
		defer g.Close()
		err = ws.writeMissing(ctx, w.ID, p, g)
	}
	if err != nil {
		ws.cluster.Log.LogAttrs(ctx, slog.LevelDebug, "workshop files not delivered; will retry", slog.String("workshop", w.Name), cluster.ErrAttr(err))
	}
}

// DeliverFiles starts a delivery in running for each machine that still needs its workshop's files. A slow guest delays no other.
func (ws *Manager) DeliverFiles(ctx context.Context, running *sync.WaitGroup) {
	for _, w := range ws.all() {
		for _, p := range w.Participants {
			if !p.NeedsFiles || !time.Now().Before(w.Deadline) {
				continue
			}
			if _, busy := ws.delivering.LoadOrStore(p.Machine, true); !busy {
				running.Go(func() {
					defer ws.delivering.Delete(p.Machine)
					ws.deliver(types.InProject(ctx, w.Project), &w, &p)
				})
			}
		}
	}
}
