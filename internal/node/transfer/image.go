package transfer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// Image fetches an image and returns the bytes transferred, which is 0 if the node had it. It records the image as needed by the template.
// Without a template, the image stays while a sandbox or checkpoint needs it.
func (t *Transfers) Image(ctx context.Context, digest string, template types.TemplateID, from Sources) (moved int64, err error) {
	t.cfg.Holds.Hold(digest)
	defer t.cfg.Holds.Release(digest)
	im, err := t.cfg.Images.Get(ctx, digest)
	if isNotFound(err) || im.Damaged {
		moved, err = t.once(ctx, "image "+digest, func(ctx context.Context) (int64, error) {
			moved, err := t.getImage(ctx, digest, from, true)
			if errors.Is(err, errdefs.ErrConflict) { // an earlier partial download or the seed was corrupt; the data has been discarded
				var n int64
				n, err = t.getImage(ctx, digest, from, false)
				moved += n
			}
			return moved, err
		})
		if err == nil {
			im, err = t.cfg.Images.Get(ctx, digest)
		}
	}
	if err == nil {
		err = t.cfg.Needed(ctx, &im, template)
	}
	if err != nil {
		return moved, fmt.Errorf("fetch image %s: %w", digest, err)
	}
	return moved, nil
}

// getImage downloads an image from the first source that has it. With reuse, it downloads only what a related local image lacks.
func (t *Transfers) getImage(ctx context.Context, digest string, from Sources, reuse bool) (moved int64, err error) {
	startedAt := time.Now()
	if local, err := t.cfg.Images.Get(ctx, digest); err == nil && !local.Damaged {
		return 0, nil // fetched concurrently
	}
	im, err := t.cfg.Images.Import(ctx, digest)
	if err != nil {
		return 0, err
	}
	defer im.Close()
	defer t.unseeded.finish(digest)
	var record *store.Image
	moved, err = t.fromAny(ctx, "image "+digest, from, func(ctx context.Context, o origin) (int64, error) {
		d, err := t.openDownload(ctx, o, im, digest, reuse)
		if err != nil {
			return 0, err
		}
		defer func() { _ = d.body.Close() }() // read-only
		record = d.record
		n, err := im.Receive(ctx, d.record, d.body)
		if err == nil { // after a failure, the index is no progress
			n += d.indexBytes
		}
		return n, err
	})
	if err != nil {
		return moved, errors.Join(err, discardIf(isDiskFull(err), im.Discard))
	}
	if _, err := im.Commit(record); err != nil {
		return moved, err
	}
	t.log.InfoContext(ctx, "image fetched", slog.String("op", "fetch"), slog.String("image", digest), slog.Int64("bytes", moved),
		slog.Duration("after", time.Since(startedAt)))
	return moved, nil
}

// download is an open stream of the bytes that an import needs.
type download struct {
	record *store.Image
	body   io.ReadCloser
	// indexBytes is the size of the index that was downloaded for it.
	indexBytes int64
}

// openDownload requests the ranges that no local image provides. Without reuse, an index or a seed, it requests the rest of the image.
func (t *Transfers) openDownload(ctx context.Context, o origin, im *store.Import, digest string, reuse bool) (d download, err error) {
	if !reuse {
		d.record, d.body, err = o.openImage(ctx, digest, im.Have())
		return d, err
	}
	record, index, err := o.openIndex(ctx, digest)
	if errors.Is(err, errdefs.ErrUnavailable) {
		return d, err
	}
	if err == nil && record.Digest == digest { // an image that 0.2 has stored in the bucket has no index
		if d, err = openMissing(ctx, o, im, record, index); d.body != nil {
			return d, nil
		}
		if im.DropSeed(); err != nil {
			t.log.WarnContext(ctx, "local data not reused, fetching the whole image", slog.String("image", digest), slog.Any("err", err))
		} else if ahead := t.unseeded.add(record); ahead != nil {
			select {
			case <-ahead:
				return t.openDownload(ctx, o, im, digest, true)
			case <-ctx.Done():
				return d, context.Cause(ctx)
			}
		}
	}
	return t.openDownload(ctx, o, im, digest, false)
}

// openMissing reads and closes an image's index, and requests the ranges that its seed lacks. Without a seed, the download has no body.
func openMissing(ctx context.Context, o origin, im *store.Import, record *store.Image, encoded io.ReadCloser) (d download, err error) {
	var index store.Index
	seed, err := im.Seed(ctx, record)
	if seed != "" {
		index, err = store.ReadIndex(bufio.NewReader(encoded), record.Bytes)
	}
	_ = encoded.Close() // read-only
	if err != nil || seed == "" {
		return d, err
	}
	missing, err := im.Reuse(ctx, seed, index)
	if err != nil {
		return d, err
	}
	body, err := o.openRanges(ctx, record.Digest, missing)
	return download{record: record, body: body, indexBytes: index.Bytes()}, err
}
