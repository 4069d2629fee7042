package transfer

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"path"
	"strings"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// The bucket has each shared file once, as shared/HEX/frames, with an empty uses/ID for each checkpoint that needs it.
const (
	bucketShared = "shared/"
	bucketFrames = "frames"
)

// object returns the object with a checkpoint's file, and its key. For a shared file, both derive from the image's key and the file's
// random name. Only the encrypted headers of its checkpoints reveal that name.
func (b *bucketOrigin) object(m *checkpoint.Manifest, file string) (name string, key []byte) {
	if !engine.IsShared(file) {
		return bucketSave(m.ID, "files/"+file), b.keys[m.ID]
	}
	name, key = b.derive(m, file)
	return bucketShared + name + "/" + bucketFrames, key
}

// derive returns an object's name and key for a secret that identifies its content.
func (b *bucketOrigin) derive(m *checkpoint.Manifest, secret string) (name string, key []byte) {
	derive := func(purpose string) []byte {
		mac := hmac.New(sha256.New, b.keys[m.ImageDigest])
		mac.Write([]byte(purpose + " " + secret))
		return mac.Sum(nil)
	}
	if len(b.keys[m.ImageDigest]) > 0 {
		key = derive("key")
	}
	return hex.EncodeToString(derive("name")), key
}

// putShared references a checkpoint's shared files, and writes those that the bucket lacks.
func (b *bucketOrigin) putShared(ctx context.Context, held *checkpoint.Held) (moved int64, err error) {
	for file := range held.Manifest.SharedBytes {
		name, _ := b.object(&held.Manifest, file)
		if err := b.store.Put(ctx, path.Dir(name)+"/uses/"+held.Manifest.ID, strings.NewReader(""), 0, nil); err != nil {
			return moved, err
		}
		found, err := b.store.List(ctx, name)
		if err == nil && len(found) == 0 {
			var n int64
			n, err = b.putFile(ctx, held, file)
			moved += n
		}
		if err != nil {
			return moved, err
		}
	}
	return moved, nil
}
