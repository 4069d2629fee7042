package vmimages

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
	"github.com/cloister-dev/cloister/internal/server/vms/catalog"
)

// TestCatalogImagesAreVerified imports each catalog image from a local server that has the publisher's paths.
func TestCatalogImagesAreVerified(t *testing.T) {
	c, err := cluster.New(t.Context(), cluster.Config{Log: slog.New(slog.DiscardHandler), History: &onCreated{do: func() {}}})
	if err != nil {
		t.Fatal(err)
	}
	disk := make([]byte, 1<<20)
	copy(disk[510:], "\x55\xaa")
	mux := http.NewServeMux()
	publisher := httptest.NewServer(mux)
	defer publisher.Close()
	serve := func(prefix, url string, content []byte) string {
		at := prefix + strings.TrimPrefix(url, "https://")
		mux.HandleFunc(at, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(content) })
		return publisher.URL + at
	}
	for _, e := range catalog.All() {
		for prefix, sum := range map[string][32]byte{"/good/": sha256.Sum256(disk), "/bad/": {}} {
			found := Request{Catalog: e.Name}
			if err := found.resolveSource(); err != nil || found.Checksums == "" {
				t.Fatalf("%+v, %v; want a list of checksums", found, err)
			}
			sums := fmt.Appendf(nil, "%x  %s\n", sum, path.Base(e.URL))
			im := New(c, Config{Records: storetest.Open(t), Dir: t.TempDir(), Outbound: safedial.Rules{Allowed: []string{publisher.Listener.Addr().String()}}})
			if _, err := im.Create(t.Context(), Request{Name: e.Name, URL: serve(prefix, found.URL, disk), Checksums: serve(prefix, found.Checksums, sums)}); err != nil {
				t.Fatal(err)
			}
			im.imports.running.Wait()
			if got := im.List(t.Context())[0]; (got.State == Ready) != (prefix == "/good/") {
				t.Errorf("%s%s: %s, %s", prefix, e.Name, got.State, got.Reason)
			}
		}
	}
}
