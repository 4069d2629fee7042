package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// A checkpoint of memory loads only in the gVisor version that wrote it, so that version's sentry binary travels with it: once per
// node, and only to nodes that lack it. Peers serve it at GET /sentries/KEY. The bucket has it below sentries/KEY/, unencrypted, for
// as long as a checkpoint there has the empty file files/.sentry-KEY. Nodes of 0.2 delete that marker with the checkpoint's files.
const (
	bucketSentries = "sentries/"
	sentryMarker   = "/files/.sentry-"
	maxSentryHead  = 1 << 10
)

// Sentries stores sentry binaries by gVisor version.
type Sentries interface {
	// Path returns ErrNotFound if the node has none of the version.
	Path(version string) (string, error)
	// Add verifies a binary and stores it. It returns ErrConflict for one that must not be executed.
	Add(version string, r io.Reader) error
}

// sentryKey names a sentry in URLs and in the bucket.
func sentryKey(version string) string { return runtime.GOARCH + "-" + url.PathEscape(version) }

// Sentry fetches the sentry of a gVisor version, unless the node has it or version is empty. It returns the bytes transferred.
func (t *Transfers) Sentry(ctx context.Context, version string, from Sources) (moved int64, err error) {
	if t.cfg.Sentries == nil || version == "" {
		return 0, nil
	}
	return t.once(ctx, "sentry "+version, func(ctx context.Context) (int64, error) {
		if _, err := t.cfg.Sentries.Path(version); !isNotFound(err) {
			return 0, err
		}
		moved, err := t.fromAny(ctx, "the sentry of gVisor "+version, from, func(ctx context.Context, o origin) (n int64, err error) {
			err = o.readSentry(ctx, sentryKey(version), func(r io.Reader) error {
				counted := &Counter{Reader: r}
				defer func() { n += counted.Bytes }()
				return t.cfg.Sentries.Add(version, counted)
			})
			return n, err
		})
		if isNotFound(err) && version == types.FirstGVisor { // 0.1 and 0.2 send none
			err = fmt.Errorf("%w; on this node, %s", err, types.FirstSentryRemedy)
		}
		if isNotFound(err) { // callers would conclude that the checkpoint is gone
			return moved, errdefs.Unavailablef("%v", err)
		}
		if err == nil {
			t.log.InfoContext(ctx, "sentry fetched", slog.String("op", "fetch"), slog.String("gvisor", version), slog.Int64("bytes", moved))
		}
		return moved, err
	})
}

// sentryFor fetches the sentry for a checkpoint whose files have arrived.
func (t *Transfers) sentryFor(ctx context.Context, im *checkpoint.Import, from Sources) (moved int64, err error) {
	dir, err := im.Dir()
	if err != nil {
		return 0, nil //nolint:nilerr // Commit reports it, and discards the import
	}
	version, err := t.cfg.SentryOf(dir)
	if err != nil {
		return 0, err
	}
	return t.Sentry(ctx, version, from)
}

func (t *Transfers) openSentry(version string) (*os.File, error) {
	if t.cfg.Sentries == nil {
		return nil, errdefs.NotFoundf("node %s has no sentries", t.cfg.Node)
	}
	file, err := t.cfg.Sentries.Path(version)
	if err != nil {
		return nil, err
	}
	return os.Open(file) //nolint:gosec // a path from the store
}

func (t *Transfers) sendSentry(w http.ResponseWriter, r *http.Request, from int64) error {
	version, ok := strings.CutPrefix(r.PathValue("key"), runtime.GOARCH+"-")
	if !ok {
		return errdefs.NotFoundf("node %s has only sentries for %s", t.cfg.Node, runtime.GOARCH)
	}
	f, err := t.openSentry(version)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened for reading
	if err := writeHead(w, struct{}{}); err != nil {
		return err
	}
	_, err = io.Copy(onlyWriter{w}, io.NewSectionReader(f, from, math.MaxInt64-from))
	return err
}

func (p *peer) readSentry(ctx context.Context, key string, add func(io.Reader) error) error {
	_, body, err := p.get(ctx, "/sentries/"+key, url.Values{"from": {"0"}}, maxSentryHead)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }() // add has verified what it read
	return add(body)
}

// readSentry tries each build of the version, because the node may not trust all of them.
func (b *bucketOrigin) readSentry(ctx context.Context, key string, add func(io.Reader) error) error {
	names, err := b.store.List(ctx, bucketSentries+key+"/")
	if err != nil {
		return err
	}
	err = errdefs.NotFoundf("it has no sentry %s", key)
	for _, name := range names {
		var body io.ReadCloser
		if body, err = b.store.Get(ctx, name, 0, nil); err != nil {
			continue
		}
		body = newStallReader(ctx, b, body)
		err = add(body)
		_ = body.Close() // add has verified what it read
		if err == nil {
			break
		}
	}
	return err
}

// storeSentry writes the sentry that a checkpoint needs to the bucket, unless it exists, and marks it as used.
func (t *Transfers) storeSentry(ctx context.Context, held *checkpoint.Held) (moved int64, err error) {
	version, err := t.cfg.SentryOf(held.Dir)
	if err != nil || version == "" {
		return 0, err
	}
	key := sentryKey(version)
	if err := t.cfg.Bucket.Put(ctx, "checkpoints/"+held.Manifest.ID+sentryMarker+key, strings.NewReader(""), 0, nil); err != nil {
		return 0, err
	}
	return t.once(ctx, "store sentry "+version, func(ctx context.Context) (int64, error) {
		f, err := t.openSentry(version)
		if isNotFound(err) {
			return 0, nil // the checkpoint is still of use to a node that has the sentry
		}
		if err != nil {
			return 0, err
		}
		defer func() { _ = f.Close() }() // opened for reading
		name := bucketSentries + key + "/" + filepath.Base(f.Name())
		if have, err := t.cfg.Bucket.List(ctx, bucketSentries+key+"/"); err != nil || slices.Contains(have, name) {
			return 0, err
		}
		info, err := f.Stat()
		if err != nil {
			return 0, err
		}
		return info.Size(), t.cfg.Bucket.Put(ctx, name, f, info.Size(), nil)
	})
}

// unstoreSentries removes the sentries that no checkpoint in the bucket needs.
func (t *Transfers) unstoreSentries(ctx context.Context) error {
	sentries, err := t.cfg.Bucket.List(ctx, bucketSentries)
	if err != nil || len(sentries) == 0 {
		return err
	}
	names, err := t.cfg.Bucket.List(ctx, "checkpoints/")
	if err != nil {
		return err
	}
	for _, sentry := range sentries {
		marker := sentryMarker + path.Base(path.Dir(sentry))
		if !slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, marker) }) {
			err = errors.Join(err, t.cfg.Bucket.Remove(ctx, sentry))
		}
	}
	return err
}
