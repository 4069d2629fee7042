package transfer

import (
	"context"
	"encoding/hex"
	"io"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// firstLayout has one chunk, under the name and key of commit 58e6a484.
type firstLayout struct{ Bucket }

func (firstLayout) Get(_ context.Context, name string, _ int64, key []byte) (io.ReadCloser, error) {
	if name != "chunks/s/068fc3346cbaa6d75df97b2db3885297ae19a99c7b70702edf95de240ad0e51c" ||
		hex.EncodeToString(key) != "e719ffebbd6185d8ea03878fe4b50325de776b297df0756dae91d8ce354bd9d3" {
		return nil, errdefs.NotFoundf("%s does not exist", name)
	}
	return io.NopCloser(strings.NewReader("packed")), nil
}

func TestChunksOfTheFirstLayoutOpen(t *testing.T) {
	b := &bucketOrigin{store: firstLayout{}, keys: map[string][]byte{"digest": []byte("image")}}
	var got strings.Builder
	err := b.copyChunks(t.Context(), &got, &checkpoint.Manifest{ID: "pause-s-1-a", ImageDigest: "digest"}, []checkpoint.Chunk{{}})
	if err != nil || got.String() != "packed" {
		t.Errorf("got %q, %v", got.String(), err)
	}
}
