package replication

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	digestPrefix = "sha256:"
	// pullRetry is the delay before an image is requested again.
	pullRetry = 5 * time.Second
	// partialName is the file of the image that is being fetched.
	partialName = ".partial"
)

var imageName = regexp.MustCompile(`^[0-9a-f]{64}$`)

// Images is a server's directory of disk images, in which each file is named after its digest.
type Images struct {
	dir string
	// fetch returns an image from any other server. It returns ErrNotFound if no reachable server has it.
	fetch func(ctx context.Context, digest string) (io.ReadCloser, error)
	log   *slog.Logger
	wake  chan struct{}

	mu sync.Mutex
	// wanted are the images that every server must have. sweep means that all others are deleted.
	wanted []string
	sweep  bool
	// errs has the result of the last attempt to fetch each wanted image.
	errs map[string]error
	// offered has the paths of the files that this server is importing.
	offered map[string][]string
}

// NewImages returns the images in dir.
func NewImages(dir string, fetch func(ctx context.Context, digest string) (io.ReadCloser, error), log *slog.Logger) *Images {
	return &Images{dir: dir, fetch: fetch, log: log, wake: make(chan struct{}, 1), errs: make(map[string]error), offered: make(map[string][]string)}
}

func (im *Images) path(digest string) string {
	return filepath.Join(im.dir, strings.TrimPrefix(digest, digestPrefix))
}

// Want sets the images that this server must have. With sweep, it deletes all others, which the leader's image manager does itself.
func (im *Images) Want(digests []string, sweep bool) {
	im.mu.Lock()
	same := slices.Equal(im.wanted, digests) && im.sweep == sweep
	im.wanted, im.sweep = digests, sweep
	maps.DeleteFunc(im.errs, func(digest string, _ error) bool { return !slices.Contains(digests, digest) })
	im.mu.Unlock()
	if !same {
		select {
		case im.wake <- struct{}{}:
		default:
		}
	}
}

// Offer makes a file that is not in the directory yet available to the other servers, until withdraw is called.
func (im *Images) Offer(digest, path string) (withdraw func()) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.offered[digest] = append(im.offered[digest], path)
	return func() {
		im.mu.Lock()
		defer im.mu.Unlock()
		i := slices.Index(im.offered[digest], path)
		if im.offered[digest] = slices.Delete(im.offered[digest], i, i+1); len(im.offered[digest]) == 0 {
			delete(im.offered, digest)
		}
	}
}

// Offered returns the digests of the offered files.
func (im *Images) Offered() (digests []string) {
	im.mu.Lock()
	defer im.mu.Unlock()
	for digest := range im.offered {
		digests = append(digests, digest)
	}
	return digests
}

// Open opens an image or an offered file. Errors: ErrNotFound.
func (im *Images) Open(digest string) (*os.File, error) {
	im.mu.Lock()
	paths := append(slices.Clone(im.offered[digest]), im.path(digest))
	im.mu.Unlock()
	if imageName.MatchString(strings.TrimPrefix(digest, digestPrefix)) {
		for _, path := range paths {
			if f, err := os.Open(path); !errors.Is(err, os.ErrNotExist) { //nolint:gosec // a validated digest, or the server's own path
				return f, err
			}
		}
	}
	return nil, errdefs.NotFoundf("this server does not have image %.80s", digest)
}

// Inventory describes a server's copies of the wanted images.
type Inventory struct {
	// Present are those that it has. Failed are those that it could not fetch or store at the last attempt.
	Present, Failed []string
	// Missing is the number that it lacks, although another server has them.
	Missing int
}

// Inventory returns the state of the wanted images.
func (im *Images) Inventory() (in Inventory) {
	im.mu.Lock()
	wanted, errs, offered := im.wanted, maps.Clone(im.errs), maps.Clone(im.offered)
	im.mu.Unlock()
	for _, digest := range wanted {
		if _, err := os.Stat(im.path(digest)); err == nil || offered[digest] != nil {
			in.Present = append(in.Present, digest)
			continue
		}
		if errs[digest] != nil {
			in.Failed = append(in.Failed, digest)
		}
		if !errors.Is(errs[digest], errdefs.ErrNotFound) {
			in.Missing++
		}
	}
	return in
}

// Run fetches and deletes images until ctx is done. It calls fetched after each new image.
func (im *Images) Run(ctx context.Context, fetched func()) {
	for {
		var again <-chan time.Time
		if !im.sync(ctx, fetched) {
			again = time.After(pullRetry)
		}
		select {
		case <-ctx.Done():
			return
		case <-im.wake:
		case <-again:
		}
	}
}

// sync makes the directory match the wanted images, and reports whether it does.
func (im *Images) sync(ctx context.Context, fetched func()) (complete bool) {
	im.deleteUnwanted()
	im.mu.Lock()
	wanted := slices.DeleteFunc(slices.Clone(im.wanted), func(digest string) bool { return im.offered[digest] != nil })
	im.mu.Unlock()
	complete = true
	for _, digest := range wanted {
		if _, err := os.Stat(im.path(digest)); err == nil {
			continue
		}
		err := im.pull(ctx, digest)
		im.mu.Lock()
		im.errs[digest] = err
		im.mu.Unlock()
		if complete = complete && err == nil; err == nil {
			fetched()
		} else if ctx.Err() == nil && !errors.Is(err, errdefs.ErrNotFound) {
			im.log.LogAttrs(ctx, slog.LevelWarn, "disk image not copied from another server; retrying", slog.String("digest", digest), slog.Any("err", err))
		}
	}
	return complete
}

func (im *Images) deleteUnwanted() {
	files, _ := os.ReadDir(im.dir) // missing until the first image
	for _, f := range files {
		im.mu.Lock()
		unwanted := im.sweep && imageName.MatchString(f.Name()) && !slices.Contains(im.wanted, digestPrefix+f.Name())
		im.mu.Unlock()
		if unwanted {
			_ = os.Remove(filepath.Join(im.dir, f.Name())) // the next change tries again
		}
	}
}

func (im *Images) pull(ctx context.Context, digest string) error {
	if !imageName.MatchString(strings.TrimPrefix(digest, digestPrefix)) {
		return errdefs.NotFoundf("%.80q is not a digest", digest)
	}
	body, err := im.fetch(ctx, digest)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }() // only read
	if err := os.MkdirAll(im.dir, 0o700); err != nil {
		return err
	}
	partial, hash := filepath.Join(im.dir, partialName), sha256.New()
	defer func() { _ = os.Remove(partial) }() // missing after a success
	if err := writeFile(partial, io.TeeReader(body, hash)); err != nil {
		return err
	}
	if got := digestPrefix + hex.EncodeToString(hash.Sum(nil)); got != digest {
		return fmt.Errorf("the other server's file is damaged: its digest is %s", got)
	}
	return durable.Move(partial, im.path(digest))
}
