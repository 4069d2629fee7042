package transfer

import (
	"context"
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// bucketCopies is the prefix of evicted images. A copy has the objects of a directory below images/, but shares none with it: Unstore
// checks for users and then deletes, so it could delete a last copy.
const bucketCopies = "templates/"

// copyName matches the results of wire.ImageCopy and wire.HiddenImageCopy.
var copyName = regexp.MustCompile(`^[0-9a-f]{64}/([0-9a-f]{16}|x[0-9a-f]{64})/[\w-]{1,128}$`)

func (t *Transfers) checkCopy(name string) error {
	if !copyName.MatchString(name) {
		return errdefs.Invalidf("image copy %.220q: expected HEX/KEY-ID/BUILD", name)
	}
	return t.needBucket()
}

// StoreCopy writes a build's copy of an image to the bucket, unless it is complete.
func (t *Transfers) StoreCopy(ctx context.Context, digest, name string, key []byte) error {
	if complete, err := t.HasCopy(ctx, name); err != nil || complete {
		return err
	}
	b := &bucketOrigin{store: t.cfg.Bucket, keys: map[string][]byte{digest: key}}
	_, err := t.putImage(ctx, b, digest, bucketCopies+name+"/")
	return err
}

// HasCopy reports whether the bucket has all objects of a copy.
func (t *Transfers) HasCopy(ctx context.Context, name string) (bool, error) {
	if err := t.checkCopy(name); err != nil {
		return false, err
	}
	copies, err := listCopies(ctx, t.cfg.Bucket, name+"/")
	return copies[name], err
}

// ListCopies returns the copies in the bucket, and whether each is complete.
func (t *Transfers) ListCopies(ctx context.Context) (map[string]bool, error) {
	if err := t.needBucket(); err != nil {
		return nil, err
	}
	return listCopies(ctx, t.cfg.Bucket, "")
}

func listCopies(ctx context.Context, b Bucket, prefix string) (map[string]bool, error) {
	objects, err := b.List(ctx, bucketCopies+prefix)
	parts := []string{bucketRecord, bucketRootfs, bucketIndex}
	found, complete := map[string]int{}, map[string]bool{}
	for _, o := range objects {
		if name := path.Dir(strings.TrimPrefix(o, bucketCopies)); copyName.MatchString(name) && slices.Contains(parts, path.Base(o)) {
			found[name]++
			complete[name] = found[name] == len(parts)
		}
	}
	return complete, err
}

// RemoveCopy deletes a copy from the bucket. It is idempotent.
func (t *Transfers) RemoveCopy(ctx context.Context, name string) error {
	if err := t.checkCopy(name); err != nil {
		return err
	}
	return t.removeAll(ctx, bucketCopies+name+"/")
}

// imageDir returns the directory to read an image from: a complete copy, or else the one that checkpoints share.
func (b *bucketOrigin) imageDir(ctx context.Context, digest string) (string, error) {
	key := b.keys[digest]
	var errs []error
	for _, prefix := range []string{wire.ImageAlias(key) + "/", wire.ImageCopy(digest, key, "")} {
		copies, err := listCopies(ctx, b.store, prefix)
		for name, complete := range copies {
			if complete {
				return bucketCopies + name + "/", nil
			}
		}
		errs = append(errs, err)
	}
	dir := b.sharedImageDir(digest, true)
	found, err := b.store.List(ctx, dir+bucketRecord)
	if len(found) == 0 {
		dir = b.sharedImageDir(digest, false)
	}
	return dir, errors.Join(append(errs, err)...)
}
