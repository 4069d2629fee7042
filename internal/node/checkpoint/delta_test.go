package checkpoint

import (
	"bytes"
	"io"
	"log/slog"
	"slices"
	"testing"
	"testing/iotest"
)

func TestDelta(t *testing.T) {
	s, err := New(t.TempDir(), slog.New(slog.DiscardHandler))
	check(t, err)
	old := slices.Concat(noise(1, minChunked/2), make([]byte, 5*blockBytes), noise(2, minChunked/2))
	m := manifest()
	m.SandboxID = "own"
	addPages(t, s, "seed", m, old)
	r := s.NewDeltaReader(t.Context(), &m, 0)
	defer r.Close()
	decode := func(delta []byte) ([]byte, error) {
		return io.ReadAll(&DeltaReader{seed: r.seed, From: iotest.DataErrReader(bytes.NewReader(delta))})
	}

	want := slices.Concat(make([]byte, 2*blockBytes), noise(3, 3*blockBytes), old, noise(4, 100))
	var delta bytes.Buffer
	w, err := NewDeltaWriter(&delta, bytes.NewReader(r.Hints()))
	check(t, err)
	for part := range slices.Chunk(want, 10_000) {
		_, err := w.Write(part)
		check(t, err)
	}
	check(t, w.Flush())
	if got, err := decode(delta.Bytes()); err != nil || !bytes.Equal(got, want) || delta.Len() > len(want)/3 {
		t.Errorf("a delta of %d bytes restores %d of %d: %v", delta.Len(), len(got), len(want), err)
	}

	for name, bad := range map[string][]byte{
		"truncated length": {0, 0},
		"truncated data":   {0, 0, 0, 2, 1},
		"missing hash":     {0, 0, 0, 0},
		"only a hint":      slices.Concat(make([]byte, 4), r.Hints()[:sumBytes]),
	} {
		if _, err := decode(bad); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}
