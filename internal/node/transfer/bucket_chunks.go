package transfer

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/s3"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// With checkpoint format 2, the bucket has a large file as checkpoints/ID/files/NAME.index and packed chunks. The pauses of a sandbox share
// the chunks in chunks/SANDBOX/HEX.content. chunks/SANDBOX/uses/ID/NAME lists those of a file. It is not encrypted, because Unstore has no
// keys.
const (
	// parallelChunks limits the concurrent requests of a transfer.
	parallelChunks = 4
	// maxUses limits the size of a list of chunks.
	maxUses = 256 << 20
)

// chunkDir returns the prefix of a checkpoint's chunks.
func chunkDir(id string) string {
	sandbox, _ := wire.ParsePauseID(id)
	return "chunks/" + string(sandbox) + "/"
}

// chunkObject returns the object with a chunk, and its key.
func (b *bucketOrigin) chunkObject(m *checkpoint.Manifest, c checkpoint.Chunk) (name string, key []byte) {
	name, key = b.derive(m, "chunk "+m.Project+" "+hex.EncodeToString(c.Sum[:]))
	return chunkDir(m.ID) + name + s3.ContentSuffix, key
}

func (b *bucketOrigin) openChunkIndex(ctx context.Context, m *checkpoint.Manifest, name string) (io.ReadCloser, error) {
	body, err := b.open(ctx, bucketSave(m.ID, "files/"+name+".index"), 0, b.keys[m.ID])
	if err != nil {
		return nil, err
	}
	return newStallReader(ctx, b, body), nil
}

// openChunks downloads several chunks concurrently, and passes them on in order. Closing the result stops it.
func (b *bucketOrigin) openChunks(ctx context.Context, m *checkpoint.Manifest, _ string, chunks []checkpoint.Chunk) (io.ReadCloser, error) {
	r, w := io.Pipe()
	go func() {
		var err error
		for batch := range slices.Chunk(chunks, parallelChunks) {
			if err == nil {
				err = b.copyChunks(ctx, w, m, batch)
			}
		}
		_ = w.CloseWithError(err) // never fails
	}()
	return r, nil
}

func (b *bucketOrigin) copyChunks(ctx context.Context, w io.Writer, m *checkpoint.Manifest, chunks []checkpoint.Chunk) error {
	group, ctx := errgroup.WithContext(ctx)
	packed := make([][]byte, len(chunks))
	for i, c := range chunks {
		group.Go(func() (err error) {
			name, key := b.chunkObject(m, c)
			if packed[i], err = b.read(ctx, name, key, checkpoint.MaxPacked); isNotFound(err) { // the first layout has names per sandbox
				name, key = b.derive(m, chunkDir(m.ID)+hex.EncodeToString(c.Sum[:]))
				packed[i], err = b.read(ctx, chunkDir(m.ID)+name, key, checkpoint.MaxPacked)
			}
			return err
		})
	}
	err := group.Wait()
	for i := 0; i < len(packed) && err == nil; i++ {
		_, err = w.Write(packed[i])
	}
	return err
}

// putChunked references the chunks of a file, writes those that the bucket lacks, and then writes the index.
func (b *bucketOrigin) putChunked(ctx context.Context, held *checkpoint.Held, name string) (moved int64, err error) {
	f, err := held.Open(name)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	m, index, objects := &held.Manifest, []checkpoint.Chunk(nil), map[string]checkpoint.Chunk{}
	err = f.Scan(ctx, func(c checkpoint.Chunk) error {
		object, _ := b.chunkObject(m, c)
		index, objects[path.Base(object)] = append(index, c), c
		return nil
	})
	if err != nil {
		return 0, err
	}
	uses := strings.NewReader(strings.Join(slices.Sorted(maps.Keys(objects)), "\n"))
	if err := b.store.Put(ctx, chunkDir(m.ID)+"uses/"+m.ID+"/"+name, uses, uses.Size(), nil); err != nil {
		return 0, err
	}
	for range 2 { // the Unstore of a former leader may have deleted chunks without seeing this checkpoint
		n, err := b.putMissing(ctx, m, f, maps.Clone(objects))
		if moved += n; err != nil {
			return moved, err
		}
	}
	if err := b.putLineage(ctx, m); err != nil {
		return moved, err
	}
	raw := bytes.NewReader(checkpoint.EncodeIndex(index))
	return moved + raw.Size(), b.store.Put(ctx, bucketSave(m.ID, "files/"+name+".index"), raw, raw.Size(), b.keys[m.ID])
}

func (b *bucketOrigin) putMissing(ctx context.Context, m *checkpoint.Manifest, f *checkpoint.ChunkedFile, objects map[string]checkpoint.Chunk) (int64, error) {
	stored, err := b.store.List(ctx, chunkDir(m.ID))
	if err != nil {
		return 0, err
	}
	for _, name := range stored {
		delete(objects, path.Base(name))
	}
	sources, err := b.findInRelatives(ctx, m, objects)
	if err != nil {
		return 0, err
	}
	var moved atomic.Int64
	err = inParallel(ctx, slices.Collect(maps.Values(objects)), func(ctx context.Context, c checkpoint.Chunk) error {
		name, key := b.chunkObject(m, c)
		if from, ok := sources[path.Base(name)]; ok && b.store.Copy(ctx, from, name, key) == nil { // the relative may be deleted at any time
			return nil
		}
		packed, err := f.Pack(c)
		if err != nil {
			return err
		}
		moved.Add(int64(len(packed)))
		return b.store.Put(ctx, name, bytes.NewReader(packed), int64(len(packed)), key)
	})
	return moved.Load(), err
}

// unstoreChunks drops a checkpoint's references, and deletes the chunks of its group that have none left.
func (t *Transfers) unstoreChunks(ctx context.Context, id string) error {
	b, dir := &bucketOrigin{store: t.cfg.Bucket}, chunkDir(id)
	if err := t.removeAll(ctx, dir+"uses/"+id+"/"); err != nil {
		return err
	}
	names, err := b.store.List(ctx, dir)
	if err != nil {
		return err
	}
	used := map[string]bool{}
	for _, name := range names {
		if !strings.HasPrefix(name, dir+"uses/") {
			continue
		}
		list, err := b.read(ctx, name, nil, maxUses)
		if err != nil {
			return err
		}
		used[name] = true
		for chunk := range strings.FieldsSeq(string(list)) {
			used[dir+chunk] = true
		}
	}
	return inParallel(ctx, slices.DeleteFunc(names, func(name string) bool { return used[name] }), b.store.Remove)
}

// inParallel calls do for each item, until the first error.
func inParallel[T any](ctx context.Context, items []T, do func(context.Context, T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelChunks)
	for _, item := range items {
		group.Go(func() error {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return do(ctx, item)
		})
	}
	return group.Wait()
}
