package transfer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// In the bucket, checkpoints/ID/ has head.json, and files/NAME with the frames of each file. images/HEX/ has image.json, rootfs.erofs, index,
// and an empty uses/ID for each checkpoint that needs the image. The two JSON files commit their objects, so they are written last and
// deleted first.
const (
	bucketHead   = "head.json"
	bucketRecord = "image.json"
	bucketRootfs = "rootfs.erofs"
	bucketIndex  = "index"
	// smallFile is the largest file that is buffered and written in one request.
	smallFile = 4 << 20
)

func bucketSave(id, name string) string { return "checkpoints/" + id + "/" + name }

// bucketOrigin is the bucket as a source of artifacts.
type bucketOrigin struct {
	store Bucket
	keys  map[string][]byte
	// sealed is Sources.Sealed.
	sealed bool
}

func (b *bucketOrigin) String() string { return "the bucket" }

// sharedImageDir returns the directory of an image that checkpoints share, by its alias or by its digest. Without a key it has no alias.
func (b *bucketOrigin) sharedImageDir(digest string, alias bool) string {
	if key := b.keys[digest]; alias && len(key) > 0 {
		return "images/" + wire.ImageAlias(key) + "/"
	}
	return "images/" + strings.TrimPrefix(digest, "sha256:") + "/"
}

// document reads a small metadata file of a checkpoint or an image.
func (b *bucketOrigin) document(ctx context.Context, of, name string, limit int) ([]byte, error) {
	return b.read(ctx, name, b.keys[of], limit)
}

// open opens an object. Images and chunks are verified by their digests, and the files of a checkpoint only by their encryption.
func (b *bucketOrigin) open(ctx context.Context, name string, from int64, key []byte) (io.ReadCloser, error) {
	if b.sealed && (strings.HasPrefix(name, "checkpoints/") || strings.HasPrefix(name, bucketShared)) {
		return b.store.GetSealed(ctx, name, from, key)
	}
	return b.store.Get(ctx, name, from, key)
}

// read returns a whole object.
func (b *bucketOrigin) read(ctx context.Context, name string, key []byte, limit int) ([]byte, error) {
	body, err := b.open(ctx, name, 0, key)
	if err != nil {
		return nil, err
	}
	body = newStallReader(ctx, b, body)
	raw, err := io.ReadAll(io.LimitReader(body, int64(limit)+1))
	if err := errors.Join(err, body.Close()); err != nil {
		return nil, errdefs.Unavailablef("read %s: %v", name, err)
	}
	if len(raw) > limit {
		return nil, errdefs.Invalidf("%s in the bucket has more than %d bytes", name, limit)
	}
	return raw, nil
}

func (b *bucketOrigin) openCheckpoint(ctx context.Context, id string, at checkpoint.Position) (*checkpoint.Head, io.ReadCloser, error) {
	head, err := b.head(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	c := &chain{from: at.Frames, open: func(name string, from int64) (io.ReadCloser, error) {
		object, key := b.object(&head.Manifest, name)
		body, err := b.open(ctx, object, from, key)
		if err != nil {
			return nil, err
		}
		return newStallReader(ctx, b, body), nil
	}}
	for _, name := range head.Manifest.Names() {
		if name >= at.File {
			c.names = append(c.names, name)
		}
	}
	return head, c, nil
}

func (b *bucketOrigin) head(ctx context.Context, id string) (*checkpoint.Head, error) {
	raw, err := b.document(ctx, id, bucketSave(id, bucketHead), checkpoint.MaxHead)
	if err != nil {
		return nil, err
	}
	return checkpoint.ParseHead(raw)
}

// chain concatenates files, starting at an offset in the first.
type chain struct {
	names []string
	from  int64
	open  func(name string, from int64) (io.ReadCloser, error)
	body  io.ReadCloser
}

func (c *chain) Read(p []byte) (int, error) {
	for {
		if c.body == nil {
			if len(c.names) == 0 {
				return 0, io.EOF
			}
			body, err := c.open(c.names[0], c.from)
			if err != nil {
				return 0, err
			}
			c.body, c.names, c.from = body, c.names[1:], 0
		}
		n, err := c.body.Read(p)
		if !errors.Is(err, io.EOF) {
			return n, err
		}
		err = c.Close()
		if n > 0 || err != nil {
			return n, err
		}
	}
}

func (c *chain) Close() error {
	if c.body == nil {
		return nil
	}
	err := c.body.Close()
	c.body = nil
	return err
}

// Store writes a checkpoint and its image to the bucket, each encrypted with its key, and returns the bytes transferred.
func (t *Transfers) Store(ctx context.Context, id string, keys map[string][]byte) (moved int64, err error) {
	if err := checkpoint.CheckID(id); err != nil {
		return 0, err
	}
	if err := t.needBucket(); err != nil {
		return 0, err
	}
	startedAt := time.Now()
	moved, err = t.once(ctx, "store "+id, func(ctx context.Context) (int64, error) { return t.store(ctx, id, keys) })
	if err != nil {
		return moved, fmt.Errorf("store checkpoint %s: %w", id, err)
	}
	t.log.InfoContext(ctx, "checkpoint stored", slog.String("op", "store"), slog.String("checkpoint_id", id), slog.Int64("bytes", moved),
		slog.Duration("after", time.Since(startedAt)))
	return moved, nil
}

func (t *Transfers) needBucket() error {
	if t.cfg.Bucket == nil {
		return errdefs.Unsupportedf("node %s has no bucket: set s3-bucket", t.cfg.Node)
	}
	return nil
}

func (t *Transfers) store(ctx context.Context, id string, keys map[string][]byte) (moved int64, err error) {
	held, err := t.cfg.Checkpoints.Hold(id)
	if err != nil {
		return 0, err
	}
	defer held.Release()
	if lineage := held.Manifest.Lineage(); len(lineage) > 0 { // concurrent relatives would each upload their common chunks
		release, err := t.storing.Acquire(ctx, held.Manifest.Project+" "+lineage[len(lineage)-1])
		if err != nil {
			return 0, err
		}
		defer release()
	}
	b := &bucketOrigin{store: t.cfg.Bucket, keys: keys, sealed: len(keys[id]) > 0}
	old, err := b.head(ctx, id)
	switch {
	case err == nil && old.Manifest.CreatedAt.Equal(held.Manifest.CreatedAt):
		return 0, nil
	case err != nil && !isNotFound(err):
		return 0, err
	}
	settings, err := t.cfg.Settings(id)
	if err != nil {
		return 0, err
	}
	digest := held.Manifest.ImageDigest
	if err := t.cfg.Bucket.Put(ctx, b.sharedImageDir(digest, true)+"uses/"+id, strings.NewReader(""), 0, nil); err != nil {
		return 0, err
	}
	moved, err = t.storeShared(ctx, b, held)
	if err != nil {
		return moved, err
	}
	for _, name := range slices.DeleteFunc(held.Manifest.Names(), engine.IsShared) {
		put := b.putFile
		if held.Manifest.IsChunked(name) {
			put = b.putChunked
		}
		n, err := put(ctx, held, name)
		moved += n
		if err != nil {
			return moved, err
		}
	}
	// A concurrent Unstore may have deleted a shared object without seeing this checkpoint.
	n, err := t.storeShared(ctx, b, held)
	moved += n
	if err != nil {
		return moved, err
	}
	return moved, b.putHead(ctx, held, settings)
}

func (b *bucketOrigin) putHead(ctx context.Context, held *checkpoint.Held, settings []byte) error {
	digests, err := held.SharedDigests(ctx)
	if err != nil {
		return err
	}
	id := held.Manifest.ID
	return b.putDocument(ctx, id, bucketSave(id, bucketHead), &checkpoint.Head{Manifest: held.Manifest, Parcel: settings, Checksums: held.Checksums(), Digests: digests})
}

func (b *bucketOrigin) putDocument(ctx context.Context, of, name string, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return b.store.Put(ctx, name, bytes.NewReader(raw), int64(len(raw)), b.keys[of])
}

// storeShared writes a checkpoint's image, sentry and shared files to the bucket. Other checkpoints may share them.
func (t *Transfers) storeShared(ctx context.Context, b *bucketOrigin, held *checkpoint.Held) (moved int64, err error) {
	if moved, err = t.storeImage(ctx, b, held.Manifest.ImageDigest); err != nil {
		return moved, err
	}
	n, err := t.storeSentry(ctx, held)
	if moved += n; err != nil {
		return moved, err
	}
	n, err = b.putShared(ctx, held)
	return moved + n, err
}

// putFile writes the frames of a checkpoint's file to the bucket.
func (b *bucketOrigin) putFile(ctx context.Context, held *checkpoint.Held, name string) (moved int64, err error) {
	to, key := b.object(&held.Manifest, name)
	if held.Manifest.Files[name] <= smallFile {
		var buf bytes.Buffer
		if err := held.Send(ctx, &buf, name, 0); err != nil {
			return 0, err
		}
		n := int64(buf.Len())
		return n, b.store.Put(ctx, to, bytes.NewReader(buf.Bytes()), n, key) // seekable, so it can be retried
	}
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := held.Send(ctx, w, name, 0)
		_ = w.CloseWithError(err) // never fails
		sent <- err
	}()
	count := &Counter{Reader: r}
	err = b.store.Put(ctx, to, count, -1, key)
	_ = r.CloseWithError(io.ErrClosedPipe) // never fails; stops the sender
	if serr := <-sent; err == nil {
		err = serr
	}
	return count.Bytes, err
}

// Counter counts the bytes read.
type Counter struct {
	io.Reader
	Bytes int64
}

func (c *Counter) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.Bytes += int64(n)
	return n, err
}

// Unstore deletes a checkpoint from the bucket, and its shared objects if no other checkpoint needs them. It is idempotent, so a failed
// call can be retried.
func (t *Transfers) Unstore(ctx context.Context, id string) error {
	if err := t.needBucket(); err != nil {
		return err
	}
	if err := t.cfg.Bucket.Remove(ctx, bucketSave(id, bucketHead)); err != nil {
		return err
	}
	if err := t.removeAll(ctx, bucketSave(id, "files/")); err != nil {
		return err
	}
	if err := errors.Join(t.unuseAll(ctx, id, bucketShared, bucketFrames), t.unuseAll(ctx, id, "images/", bucketRecord, bucketRootfs, bucketIndex)); err != nil {
		return err
	}
	return errors.Join(t.unuseAll(ctx, id, bucketRelatives), t.unstoreChunks(ctx, id), t.unstoreSentries(ctx))
}

// unuseAll drops a checkpoint's references below a prefix.
func (t *Transfers) unuseAll(ctx context.Context, id, prefix string, objects ...string) error {
	names, err := t.cfg.Bucket.List(ctx, prefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		if dir, ok := strings.CutSuffix(name, "/uses/"+id); ok {
			if err := t.unuse(ctx, dir, name, objects); err != nil {
				return err
			}
		}
	}
	return nil
}

// unuse drops a checkpoint's reference to a directory, and deletes its objects in order after the last one.
func (t *Transfers) unuse(ctx context.Context, dir, use string, objects []string) error {
	if err := t.cfg.Bucket.Remove(ctx, use); err != nil {
		return err
	}
	users, err := t.cfg.Bucket.List(ctx, dir+"/uses/")
	if err != nil || len(users) > 0 {
		return err
	}
	for _, name := range objects {
		if err := t.cfg.Bucket.Remove(ctx, dir+"/"+name); err != nil {
			return err
		}
	}
	return nil
}

func (t *Transfers) removeAll(ctx context.Context, prefix string) error {
	names, err := t.cfg.Bucket.List(ctx, prefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := t.cfg.Bucket.Remove(ctx, name); err != nil {
			return err
		}
	}
	return nil
}
