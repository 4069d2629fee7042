package image

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
)

// randomLayer returns files, links and whiteouts. Most files are the same in all layers.
func randomLayer(t *testing.T, random *rand.Rand) []byte {
	t.Helper()
	const chunkAlign, minShare, maxChunk = 4096, 32 << 10, 1 << 20 // the sizes at which a store.ChunkWriter changes its behavior
	var buf bytes.Buffer
	w, last := tar.NewWriter(&buf), ""
	sizes := []int{0, 1, chunkAlign - 1, chunkAlign, chunkAlign + 1, 9000, minShare - chunkAlign, minShare, 70000}
	for i := random.IntN(20); i < 60; i += 1 + random.IntN(8)/7 {
		dir, body := fmt.Sprintf("d%d/", i/10), noise(byte(i), sizes[i%len(sizes)])
		h := tar.Header{Name: dir + strconv.Itoa(i), Mode: random.Int64N(0o10000), Uid: random.IntN(3), ModTime: time.Unix(random.Int64N(1<<30), 0)}
		switch kind := random.IntN(40); {
		case kind == 0:
			h.Name, body = dir+".wh..wh..opq", ""
		case kind < 3:
			h.Name, body = dir+".wh."+strconv.Itoa(i), ""
		case kind < 5:
			h.Typeflag, h.Linkname, body = tar.TypeSymlink, "target", ""
		case kind < 7 && last != "":
			h.Typeflag, h.Linkname, body = tar.TypeLink, last, ""
		case kind < 9:
			body += string(make([]byte, random.IntN(2*minShare)))
		case kind < 12:
			body = noise(byte(random.Int()), random.IntN(minShare))
		case i == 30:
			body = noise(0, maxChunk-1+random.IntN(3))
		default:
			last = h.Name
		}
		h.Size = int64(len(body))
		must(t, w.WriteHeader(&h))
		_, err := w.Write([]byte(body))
		must(t, err)
	}
	must(t, w.Close())
	return buf.Bytes()
}

// randomSet pushes related images. It returns their names, and their files after a plain extraction, which uses no cache, chunk or EROFS.
func randomSet(t *testing.T, random *rand.Rand) (refs []string, want map[string]map[string]string) {
	t.Helper()
	host, common := serve(t, quietRegistry()), [][]byte{randomLayer(t, random), randomLayer(t, random), randomLayer(t, random)}
	spool, err := tree.NewSpool(t.TempDir())
	must(t, err)
	defer closeTest(t, spool)
	want = map[string]map[string]string{}
	for i := range 8 {
		plain := tree.New(tree.DefaultLimits())
		var layers []v1.Layer
		for _, raw := range [][]byte{common[0], common[random.IntN(3)], randomLayer(t, random)} {
			must(t, plain.ApplyLayer(t.Context(), bytes.NewReader(raw), spool))
			layers = append(layers, newZstdLayer(t, raw))
		}
		refs = append(refs, push(t, host, fmt.Sprint("task", i), testImage(t, layers...)))
		want[refs[i]] = describeTree(t, plain)
	}
	return refs, want
}

// churn pulls images concurrently, and evicts every other one. It returns the digests of the others.
func churn(ctx context.Context, s *Store, refs []string, report func(Progress)) ([]string, error) {
	var g errgroup.Group
	g.SetLimit(4)
	digests := make([]string, len(refs))
	for i, ref := range refs {
		g.Go(func() error {
			img, err := s.Build(ctx, Request{Sources: []string{ref}, Unmodified: true}, report)
			if err != nil || i%2 == 1 {
				digests[i] = img.Digest
				return err
			}
			defer s.FreePulled(ctx)
			return exhaustedIfFull(s.Remove(ctx, img.Digest))
		})
	}
	err := g.Wait()
	return digests, err
}

func churnForever(s *Store, refs []string) {
	for {
		_, _ = churn(context.Background(), s, refs, func(p Progress) {
			if p.Message != "" {
				_, _ = fmt.Fprintln(os.Stdout, p.Message)
			}
		})
	}
}

// TestPullsEqualPlainExtraction pulls a random set under eviction, a full disk and a killed process.
func TestPullsEqualPlainExtraction(t *testing.T) {
	seed := seedtest.Seed(t, "TEST_SEED")
	random := rand.New(rand.NewPCG(seed, 0))
	refs, want := randomSet(t, random)
	for _, disk := range []string{reflinkDisk(t), smallDisk(t, "80m")} {
		s, ballast := chunkedStore(t, disk), filepath.Join(disk, "ballast")
		for _, fault := range []string{"full", "kill", "full", "none", "kill", "kill"} {
			random.Shuffle(len(refs), func(i, j int) { refs[i], refs[j] = refs[j], refs[i] })
			switch fault {
			case "kill":
				cmd, out := startHelper(t, "-helper.dir="+s.cfg.Dir, "-helper.churn="+strings.Join(refs, ","))
				for range 1 + random.IntN(50) {
					out.Scan()
				}
				kill(t, cmd)
				s = chunkedStore(t, disk)
				must(t, s.Recover(t.Context()))
			case "full":
				allocateAllBut(t, ballast, 1<<20+random.Int64N(4<<20))
			}
			digests, err := churn(t.Context(), s, refs, nil)
			if err != nil && (fault != "full" || !errors.Is(err, errdefs.ErrExhausted)) {
				t.Fatalf("fault %s: %v", fault, err)
			}
			_ = os.Truncate(ballast, 0) // unlike a removal, this frees the space at once
			for i, digest := range digests {
				if digest == "" {
					continue
				}
				if diff := cmp.Diff(want[refs[i]], describe(t, s, digest)); diff != "" {
					t.Fatalf("fault %s: %s (-extracted +composed):\n%s", fault, refs[i], diff)
				}
			}
			for _, img := range s.Records(t.Context()) {
				must(t, s.Verify(t.Context(), img.Digest))
			}
			assertNoLeftovers(t, s)
		}
	}
}

func allocateAllBut(t *testing.T, file string, left int64) {
	t.Helper()
	var st unix.Statfs_t
	f, err := os.Create(file)
	must(t, errors.Join(err, unix.Statfs(file, &st)))
	must(t, errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*st.Bsize-left), f.Close()))
}
