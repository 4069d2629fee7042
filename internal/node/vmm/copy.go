package vmm

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/vmm/cloudinit"
	"github.com/cloister-dev/cloister/internal/rpc/vmstream"
)

// Export writes a stopped VM as a tar stream: its record, its cloud-init seed and its disk. With Leave, the VM cannot start until Settle.
// With Running as well, a running VM is stopped and its memory is appended. begin is called before the first byte. Errors: ErrNotFound,
// ErrConflict if the VM is running.
func (ms *Manager) Export(ctx context.Context, id types.VMID, how ExportOptions, begin func() io.Writer) error {
	m, err := ms.find(id)
	if err != nil {
		return err
	}
	release, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	if rec, r := m.current(); r != nil && how.Leave && how.Running {
		if err := m.hibernate(ctx, r, &rec); err != nil {
			return err
		}
	}
	look := m.requireIdleDisk
	if how.Leave {
		look = m.requireStopped
	}
	rec, err := look()
	if err != nil {
		return err
	}
	if how.Leave {
		if err := m.update(func(r *record) { r.Moving, r.Status = true, status(types.VMStopped, movingReason) }); err != nil {
			return err
		}
	}
	files := filesOf(rec, false)
	if m.hasMemory() {
		files = append(files, memoryFile)
	}
	return m.exportAll(ctx, rec, files, begin())
}

// filesOf returns the files that follow a VM's record. QEMU copies the disk of a running VM, so its file is needed only for the snapshots.
func filesOf(rec *record, runs bool) []string {
	files := rec.hardwareFiles()
	if rec.Seeded {
		files = append(files, seedFile)
	}
	if !runs || len(rec.Snapshots) > 0 {
		files = append(files, diskFile)
	}
	return files
}

// ExportOptions holds the options of Export.
type ExportOptions struct{ Leave, Running bool }

// exported is the record in a stream.
type exported struct {
	record

	// UsedBytes is the space that the VM's files take on their source. Nodes before 0.5 omit it.
	UsedBytes int64 `json:"used_bytes,omitempty"`
}

func (m *instance) exportAll(ctx context.Context, rec *record, files []string, out io.Writer) error {
	raw, err := json.Marshal(exported{record: *rec, UsedBytes: m.usedBytes()})
	if err != nil {
		return err
	}
	to := tar.NewWriter(out)
	if err := addToTar(to, recordFile, int64(len(raw)), bytes.NewReader(raw)); err != nil {
		return err
	}
	for _, name := range files {
		if err := m.export(ctx, to, name); err != nil {
			return err
		}
	}
	return to.Close()
}

const movingReason = "it is being moved to another node"

func addToTar(to *tar.Writer, name string, size int64, from io.Reader) error {
	if err := to.WriteHeader(&tar.Header{Name: name, Size: size, Mode: fileMode, Format: tar.FormatPAX}); err != nil {
		return err
	}
	_, err := io.CopyN(to, from, size) // the disk of a running VM may grow during the copy
	return err
}

func (m *instance) export(ctx context.Context, to *tar.Writer, name string) error {
	f, err := os.Open(filepath.Join(m.dir, name)) //nolint:gosec // one of the VM's files, with a fixed name
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	info, err := f.Stat()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = f.Close() })() // aborts the copy if the caller cancels
	return addToTar(to, name, info.Size(), f)
}

// Settle completes or cancels a move, and makes this node the VM's owner. A VM that was running is resumed.
func (ms *Manager) Settle(ctx context.Context, id types.VMID) (Info, error) {
	m, err := ms.find(id)
	if err != nil {
		return Info{}, err
	}
	release, err := m.lock(ctx)
	if err != nil {
		return Info{}, err
	}
	defer release()
	rec, r := m.current()
	if !rec.Moving {
		return m.info(), nil
	}
	next := status(types.VMRunning, "it was resumed after a move or a canceled move") // if this process exits now, the next one resumes the VM because of this state
	if r == nil {
		next.State, next.Since = rec.Status.State, rec.Status.Since
	}
	if err := m.update(func(r *record) { r.Moving, r.Status = false, next }); err != nil {
		_ = m.update(func(r *record) { *r = rec }) // so that the server retries
		return m.info(), err
	}
	if r == nil && !m.hasMemory() {
		return m.info(), nil
	}
	if err := m.resumeAfterMove(ctx, r); err != nil {
		m.log.WarnContext(ctx, "VM not resumed after a move", slog.String("vm_id", string(m.id)), slog.Any("err", err))
		err = m.update(func(r *record) { r.Status.Reason = fmt.Sprintf("it could not be resumed after a move: %v", err) })
		return m.info(), err
	}
	return m.info(), nil
}

// Import creates a VM from the output of Export. The node must have its image. The context's diskclaim admits its files. Errors: those of
// Put, and ErrConflict if the VM already exists here.
func (ms *Manager) Import(ctx context.Context, c *types.VMCopy, from io.Reader) (Info, error) {
	return ms.admit(ctx, c, from, nil)
}

// admit creates a VM from its files and, in a live move, from the arriving streams.
func (ms *Manager) admit(ctx context.Context, c *types.VMCopy, from io.Reader, arriving *vmstream.Streams) (Info, error) {
	if !c.VM.ID.Valid() || !IsDigest(c.VM.Image) || !c.VM.Format.Valid() {
		return Info{}, errdefs.Invalidf("VM %.40q: invalid definition", c.VM.ID)
	}
	if _, err := ms.Tools(); err != nil {
		return Info{}, err
	}
	m := ms.newInstance(&record{VM: c.VM, Moving: c.Moving, MachineType: ms.tools.MachineType, Status: status(types.VMCreating, "its disk is being transferred")})
	m.opLock <- struct{}{} // cannot block, because m is not published yet
	m.arriving = arriving
	defer func() { m.arriving = nil; <-m.opLock }()
	ms.mu.Lock()
	present := ms.instances[c.VM.ID] != nil
	if !present {
		ms.instances[c.VM.ID] = m
	}
	ms.mu.Unlock()
	if present {
		return Info{}, errdefs.Conflictf("VM %s is already on node %s", c.VM.Name, ms.cfg.Node)
	}
	if err := m.receive(ctx, c, tar.NewReader(from)); err != nil {
		return Info{}, errors.Join(fmt.Errorf("import VM %s: %w", c.VM.Name, err), m.destroy())
	}
	return m.info(), nil
}

// receive writes the VM's files, and starts QEMU for a VM that was running. The caller holds opLock.
func (m *instance) receive(ctx context.Context, c *types.VMCopy, from *tar.Reader) error {
	if err := m.requireImages(&c.VM); err != nil {
		return err
	}
	was := &exported{}
	head, err := from.Next()
	if err != nil || head.Name != recordFile {
		return fmt.Errorf("the stream does not start with a VM record: %w", err)
	}
	if err := json.NewDecoder(io.LimitReader(from, maxRecord)).Decode(was); err != nil {
		return err
	}
	if newerMachineType(was.MachineType, m.tools.MachineType) {
		return errdefs.Unsupportedf("it uses the machine type %s, which QEMU %s on node %s does not support: upgrade QEMU there", was.MachineType, m.tools.Version, m.cfg.Node)
	}
	rec, _ := m.current()
	rec.MachineType, rec.CPU, rec.Snapshots, rec.Seeded, rec.AgentToken = was.MachineType, was.CPU, was.Snapshots, was.Seeded, was.AgentToken
	if err := diskclaim.From(ctx).Reserve(was.UsedBytes); err != nil {
		return err
	}
	held := heldDisk(&rec)
	if err := m.cfg.Capacity.Allocate(ctx, "VM "+rec.Name, held); err != nil {
		return err
	}
	if err = m.receiveFiles(c, &rec, from); err == nil {
		err = m.complete(ctx, &rec)
	}
	if err == nil {
		return nil
	}
	if _, r := m.current(); r != nil {
		r.quit(context.WithoutCancel(ctx))
		err = errors.Join(err, m.reap(ctx, r))
	}
	return errors.Join(err, m.cfg.Capacity.Adjust(context.WithoutCancel(ctx), types.Resources{}.Sub(held)))
}

// complete commits a VM whose files have arrived. The caller holds opLock.
func (m *instance) complete(ctx context.Context, rec *record) error {
	if m.arriving != nil {
		if err := m.blankDisk(ctx, *rec); err != nil {
			return err
		}
	}
	if err := m.update(func(r *record) { *r = *rec }); err != nil {
		return err
	}
	state, reason := types.VMStopped, "it has not been started yet"
	if rec.Moving {
		reason = movingReason
	}
	if m.restoresMemory() { // load it now, so that the source node learns of a failure
		if err := m.turnOn(ctx); err != nil {
			return err
		}
		state = types.VMPaused
	}
	return m.update(func(r *record) { r.Created, r.Status = true, status(state, reason) })
}

// maxRecord limits a VM's record, in bytes.
const maxRecord = 1 << 20

func (m *instance) receiveFiles(c *types.VMCopy, rec *record, from *tar.Reader) error {
	if err := os.Mkdir(m.dir, dirMode); err != nil {
		return err
	}
	if err := rec.write(m.dir); err != nil {
		return err
	}
	for _, name := range filesOf(rec, m.arriving != nil) {
		head, err := from.Next()
		if err != nil || head.Name != name {
			return fmt.Errorf("its %s is missing from the stream: %w", name, err)
		}
		if limit := heldDisk(rec).DiskBytes; head.Size > limit+limit/tablesPart+tablesMinBytes {
			return errdefs.Invalidf("its %s has %d bytes, which exceeds the limit for its disk size", name, head.Size)
		}
		if err := writeSparse(filepath.Join(m.dir, name), from); err != nil {
			return err
		}
		if name != seedFile {
			if err := os.Chown(filepath.Join(m.dir, name), jail.Nobody, jail.Nobody); err != nil {
				return err
			}
		}
	}
	if err := m.receiveMemory(rec, from); err != nil || !rec.Seeded {
		return err
	}
	return m.settleSeed(c, rec)
}

// settleSeed keeps the cloud-init seed of a moved VM, and gives the seed of a duplicate a new identity.
func (m *instance) settleSeed(c *types.VMCopy, rec *record) error {
	at := filepath.Join(m.dir, seedFile)
	if c.Moving { // QEMU reads it as an unprivileged user
		return os.Chmod(at, 0o444) //nolint:gosec // its directory blocks other users
	}
	return cloudinit.Renew(at, seedIdentity(rec), c.SSHKeys)
}

// receiveMemory stores the memory of a VM that was running, which is the last file in the stream.
func (m *instance) receiveMemory(rec *record, from *tar.Reader) error {
	head, err := from.Next()
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	case head.Name != memoryFile || !rec.Moving || head.Size > maxMemoryFile(rec.MemoryBytes):
		return errdefs.Invalidf("unexpected file %.40q of %d bytes after the disk: only the memory of a moving VM may follow", head.Name, head.Size)
	}
	return writeSparse(m.memoryPath(), from)
}

// writeSparse writes a file with holes in place of zeros.
func writeSparse(path string, from io.Reader) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, fileMode) //nolint:gosec // one of the VM's files
	if err != nil {
		return err
	}
	if err = sparse.Copy(f, from); err == nil {
		err = errors.Join(f.Chmod(fileMode), f.Sync())
	}
	return errors.Join(err, f.Close())
}
