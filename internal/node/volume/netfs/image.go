package netfs

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/ext4"
)

// image runs the rbd command for a pool. Each volume is a block device with its own file system. Ceph enforces a single writer with an
// exclusive lock, and blocklists a dead host before another one gets the lock.
type image struct {
	common []string
	pool   string
}

// imageFeatures are supported by every kernel.
const imageFeatures = "layering,exclusive-lock"

func (i *image) run(ctx context.Context, command string, args ...string) (string, error) {
	return run(ctx, "rbd", append(append([]string{command}, i.common...), args...)...)
}

// name returns an image's spec. It cannot be mistaken for a flag, because volume IDs never start with a dash.
func (i *image) name(id string) string { return i.pool + "/" + id }

// Images manages the volumes of a source that has one block device for each.
type Images struct {
	mounts *Mounts
	source *Source
}

// Images returns nil for a source of another kind.
func (m *Mounts) Images(s *Source) *Images {
	if s.image == nil {
		return nil
	}
	return &Images{mounts: m, source: s}
}

func (im *Images) mountPoint(id string) *mountPoint { return im.mounts.mountPoint("rbd-" + id) }

func (im *Images) within(ctx context.Context, id string, do func(context.Context, *mountPoint) error) error {
	return im.mounts.within(ctx, im.mountPoint(id), im.source.Name, func(ctx context.Context, p *mountPoint) error {
		if err := im.source.check(); err != nil {
			return err
		}
		return do(ctx, p)
	})
}

// Dir returns an image's mount point.
func (im *Images) Dir(id string) string { return im.mountPoint(id).dir }

// Create creates an image with an empty file system, unless it exists.
func (im *Images) Create(ctx context.Context, id string, size int64) error {
	return im.within(ctx, id, func(ctx context.Context, _ *mountPoint) error {
		i := im.source.image
		if _, err := i.run(ctx, "info", "--", i.name(id)); err == nil {
			return nil
		}
		fresh := i.name("new-" + id)
		_, _ = i.run(ctx, "rm", "--no-progress", "--", fresh) // left over from an interrupted attempt
		if _, err := i.run(ctx, "create", "--size", strconv.FormatInt(size>>20, 10)+"M", "--image-feature", imageFeatures, "--", fresh); err != nil {
			return errdefs.Conflictf("%s: %v", im.source.Name, err)
		}
		device, err := i.attach(ctx, "new-"+id)
		if err != nil {
			return err
		}
		_, err = run(ctx, "mkfs.ext4", "-q", "-F", "-m", "0", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", device)
		if gone := unmap(ctx, device); err == nil {
			err = gone
		}
		if err == nil {
			_, err = i.run(ctx, "rename", "--", fresh, i.name(id))
		}
		return err
	})
}

// attach maps an image, which takes its lock, and returns the device.
func (i *image) attach(ctx context.Context, name string) (string, error) {
	if device := deviceOf(i.pool, name); device != "" {
		return device, nil
	}
	out, err := i.run(ctx, "map", "--options", "noudev,exclusive", "--", i.name(name))
	if err != nil {
		return "", errdefs.Conflictf("block device %s cannot be mapped: %v; another host may still use it, or may have died within the last minute", i.name(name), err)
	}
	return strings.TrimSpace(out), nil
}

// deviceOf returns the device that an image is mapped to on this host, or "".
func deviceOf(pool, name string) string {
	devices, _ := filepath.Glob("/sys/bus/rbd/devices/*") // fails only for a bad pattern
	for _, dir := range devices {
		has := func(file, value string) bool {
			text, err := os.ReadFile(filepath.Join(dir, file)) //nolint:gosec // the kernel's
			return err == nil && strings.TrimSpace(string(text)) == value
		}
		if has("name", name) && has("pool", pool) {
			return "/dev/rbd" + filepath.Base(dir)
		}
	}
	return ""
}

// Open mounts an image, and runs do.
func (im *Images) Open(ctx context.Context, id string, do func(ctx context.Context, dir string) error) error {
	return im.within(ctx, id, func(ctx context.Context, p *mountPoint) error {
		present, err := isMounted(p.dir)
		if err == nil && !present {
			var device string
			if device, err = im.source.image.attach(ctx, id); err == nil {
				err = p.mount(ctx, im.source, device)
			}
		}
		if err != nil {
			return err
		}
		return do(ctx, p.dir)
	})
}

// Close unmounts and unmaps an image, so that another host can use it.
func (im *Images) Close(ctx context.Context, id string) error {
	return im.within(ctx, id, im.close(id))
}

func (im *Images) close(id string) func(context.Context, *mountPoint) error {
	return func(ctx context.Context, p *mountPoint) error {
		if err := p.unmount(ctx); err != nil {
			return errdefs.Conflictf("its files are in use on this host: %v", err)
		}
		return Detach(ctx, im.source.image.pool, id)
	}
}

// Detach unmaps an unmounted image, which releases its lock.
func Detach(ctx context.Context, pool, id string) error {
	device := deviceOf(pool, id)
	if device == "" {
		return nil
	}
	return unmap(ctx, device)
}

// unmap does not wait for udev, which would hang on a host without it.
func unmap(ctx context.Context, device string) error {
	_, err := run(ctx, "rbd", "unmap", "--conf", "/dev/null", "--options", "noudev", device)
	return err
}

// Remove deletes an image, or renames it if keptAs is set.
func (im *Images) Remove(ctx context.Context, id, keptAs string) error {
	return im.within(ctx, id, func(ctx context.Context, p *mountPoint) error {
		i := im.source.image
		if err := im.close(id)(ctx, p); err != nil {
			return err
		}
		if _, err := i.run(ctx, "info", "--", i.name(id)); err != nil {
			if strings.Contains(err.Error(), "No such file or directory") {
				return nil
			}
			return err
		}
		_, err := i.run(ctx, "rename", "--", i.name(id), i.name(cmp.Or(keptAs, removed+id)))
		if err == nil && keptAs == "" {
			im.mounts.Go(im.source, func() { i.sweep(context.WithoutCancel(ctx)) })
		}
		return err
	})
}

// removed prefixes the names of images that are being deleted. Deletion runs in the background, because it takes one request per 4 MiB of
// size, written or not.
const removed = "cloister-removed-"

// sweep deletes those images. The next removal retries failures.
func (i *image) sweep(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	names, _ := i.run(ctx, "ls", "--", i.pool) // see above
	for name := range strings.SplitSeq(names, "\n") {
		if strings.HasPrefix(name, removed) {
			_, _ = i.run(ctx, "rm", "--no-progress", "--", i.name(name)) // same as above
		}
	}
}

// Resize grows an image and its file system.
func (im *Images) Resize(ctx context.Context, id string, size int64) error {
	return im.within(ctx, id, func(ctx context.Context, p *mountPoint) error {
		i := im.source.image
		if err := im.close(id)(ctx, p); err != nil { // the kernel does not hand over its lock, even to rbd
			return err
		}
		if _, err := i.run(ctx, "resize", "--no-progress", "--size", strconv.FormatInt(size>>20, 10)+"M", "--", i.name(id)); err != nil {
			if strings.Contains(err.Error(), "allow-shrink") {
				return errdefs.Invalidf("size of %s: it is larger and cannot shrink", types.FormatBytes(size))
			}
			return err
		}
		device, err := i.attach(ctx, id)
		if err == nil {
			err = p.mount(ctx, im.source, device)
		}
		if err == nil {
			err = ext4.Grow(p.dir, size>>20<<20)
		}
		return err
	})
}

// Probe creates a temporary image, runs do in it, and deletes it.
func (im *Images) Probe(ctx context.Context, id string, do func(dir string) error) error {
	const size = 64 << 20
	err := im.Create(ctx, id, size)
	if err == nil {
		err = im.Open(ctx, id, func(_ context.Context, dir string) error { return do(filepath.Clean(dir)) })
	}
	if gone := im.Remove(context.WithoutCancel(ctx), id, ""); err == nil {
		err = gone
	}
	return err
}
