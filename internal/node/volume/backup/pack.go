package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// packBytes is the size of one upload. chunkBytes is the unit of change: a changed chunk is stored again in full.
	packBytes  = 8 << 20
	chunkBytes = 1 << 20
	// heldPacks is how many packs are cached during a restore.
	heldPacks = 4
)

// packer batches chunks into packs.
type packer struct {
	repo  *Repository
	zip   *zstd.Encoder
	name  string
	buf   []byte
	sizes map[string]int64
	moved int64
}

func newPacker(v *Repository) (*packer, error) {
	zip, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	return &packer{repo: v, zip: zip, sizes: make(map[string]int64)}, err
}

func (p *packer) add(ctx context.Context, data []byte, sum []byte) (chunk, error) {
	if len(p.buf)+len(data) > packBytes {
		if err := p.flush(ctx); err != nil {
			return chunk{}, err
		}
	}
	if p.name == "" {
		p.name = fmt.Sprintf("%012d-%s", p.repo.Generation, rand.Text())
	}
	at := len(p.buf)
	p.buf = p.zip.EncodeAll(data, p.buf)
	if len(p.buf)-at >= len(data) {
		p.buf = append(p.buf[:at], data...)
	}
	return chunk{Pack: p.name, At: int64(at), Length: int64(len(p.buf) - at), Size: int64(len(data)), Sum: sum}, nil
}

func (p *packer) flush(ctx context.Context) error {
	if len(p.buf) == 0 {
		return nil
	}
	if err := p.repo.Store.Put(ctx, p.repo.Prefix+"packs/"+p.name, bytes.NewReader(p.buf), int64(len(p.buf)), p.repo.Key); err != nil {
		return err
	}
	p.sizes[p.name] = int64(len(p.buf))
	p.moved += int64(len(p.buf))
	p.name, p.buf = "", p.buf[:0]
	return nil
}

// unpacker reads chunks.
type unpacker struct {
	repo  *Repository
	zip   *zstd.Decoder
	packs []openPack // most recently used first
}

type openPack struct {
	name string
	data []byte
}

func newUnpacker(v *Repository) (*unpacker, error) {
	zip, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(2*chunkBytes))
	return &unpacker{repo: v, zip: zip}, err
}

func (u *unpacker) close() { u.zip.Close() }

func (u *unpacker) pack(ctx context.Context, name string) ([]byte, error) {
	for i, p := range u.packs {
		if p.name == name {
			copy(u.packs[1:i+1], u.packs[:i])
			u.packs[0] = p
			return p.data, nil
		}
	}
	body, err := u.repo.Store.GetSealed(ctx, u.repo.Prefix+"packs/"+name, 0, u.repo.Key)
	if err != nil {
		return nil, err
	}
	defer func() { _ = body.Close() }() // read-only
	data, err := io.ReadAll(io.LimitReader(body, 2*packBytes))
	if err != nil {
		return nil, errdefs.Unavailablef("read pack %s: %v", name, err)
	}
	if len(u.packs) == heldPacks {
		u.packs = u.packs[:heldPacks-1]
	}
	u.packs = append([]openPack{{name, data}}, u.packs...)
	return data, nil
}

// read returns the contents of a chunk that is not a hole.
func (u *unpacker) read(ctx context.Context, p *chunk) ([]byte, error) {
	pack, err := u.pack(ctx, p.Pack)
	if err != nil {
		return nil, err
	}
	if p.At < 0 || p.Length < 0 || p.At > int64(len(pack)) || p.Length > int64(len(pack))-p.At {
		return nil, errdefs.Unavailablef("pack %s is damaged: it has %d bytes", p.Pack, len(pack))
	}
	data := pack[p.At : p.At+p.Length]
	if p.Length < p.Size {
		if data, err = u.zip.DecodeAll(data, nil); err != nil {
			return nil, errdefs.Unavailablef("pack %s is damaged: %v", p.Pack, err)
		}
	}
	if sum := sha256.Sum256(data); !bytes.Equal(sum[:], p.Sum) {
		return nil, errdefs.Unavailablef("pack %s is damaged: checksum mismatch", p.Pack)
	}
	return data, nil
}
