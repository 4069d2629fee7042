package vms

import (
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// slowNode takes a minute to receive an image, and stores each one except those of the project greedy.
type slowNode struct {
	mu  sync.Mutex
	got []string
}

func (n *slowNode) RoundTrip(r *http.Request) (*http.Response, error) {
	var image []byte
	if r.Method == http.MethodPut {
		image, _ = io.ReadAll(r.Body) // compared by the test
		_ = r.Body.Close()            // only read
		<-time.After(time.Minute)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	w := httptest.NewRecorder()
	switch {
	case r.URL.Query().Get("project") == "greedy":
		w.WriteHeader(http.StatusInsufficientStorage)
	case r.Method == http.MethodPut:
		n.got = append(n.got, string(image))
	case len(n.got) == 0:
		w.WriteHeader(http.StatusNotFound)
	}
	return w.Result(), nil
}

// TestImageIsSentOnce requests an image before, during and after its transfer to the nodes.
func TestImageIsSentOnce(t *testing.T) {
	dir, name := t.TempDir(), strings.Repeat("a", 64)
	if err := os.WriteFile(filepath.Join(dir, name), []byte("disk"), 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		nodes := map[types.NodeID]*slowNode{"aaaaaa": {}, "bbbbbb": {}}
		vs := New(nil, vmimages.New(nil, vmimages.Config{Dir: dir}), Config{
			HTTPClient: func(id types.NodeID) (*http.Client, error) { return &http.Client{Transport: nodes[id]}, nil },
		})
		var all sync.WaitGroup
		for range 20 {
			for id := range nodes {
				all.Go(func() {
					if err := vs.client.sendImage(t.Context(), id, "sha256:"+name, ""); err != nil {
						t.Error(err)
					}
				})
			}
			<-time.After(7 * time.Second)
		}
		all.Wait()
		for id, n := range nodes {
			if diff := cmp.Diff([]string{"disk"}, n.got); diff != "" {
				t.Errorf("node %s got (-want +got):\n%s", id, diff)
			}
		}
	})
}

func TestRefusedImageIsSentForTheNextProject(t *testing.T) {
	dir, name := t.TempDir(), strings.Repeat("a", 64)
	if err := os.WriteFile(filepath.Join(dir, name), []byte("disk"), 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		c, err := cluster.New(t.Context(), cluster.Config{Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		node := &slowNode{}
		vs := New(c, vmimages.New(nil, vmimages.Config{Dir: dir}), Config{
			HTTPClient: func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: node}, nil },
		})
		var all sync.WaitGroup
		var errs [2]error
		for i, p := range []types.Project{"greedy", "neighbor"} {
			all.Go(func() {
				errs[i] = vs.client.sendImages(t.Context(), "aaaaaa", &types.VM{Project: p, Image: "sha256:" + name}, true)
			})
			synctest.Wait()
		}
		if all.Wait(); !errors.Is(errs[0], errdefs.ErrExhausted) || errs[1] != nil || len(node.got) != 1 {
			t.Errorf("errors: %v; the node got %q", errs, node.got)
		}
	})
}
