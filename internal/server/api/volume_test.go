package api_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/volume"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// handlerTransport serves a client's requests without a connection.
type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Result(), nil
}

// TestVolumeContent accesses a volume's files with its token, both unmounted and mounted.
func TestVolumeContent(t *testing.T) {
	keeper := volume.New(volume.Config{Dir: t.TempDir(), Disk: pressure.NewDisk(pressure.DiskConfig{}), Log: slog.New(slog.DiscardHandler)})
	files := keeper.Content(func(context.Context) bool { return true })
	c := servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: handlerTransport{files}}, nil }
	})
	a := &caller{handler: c.Handler(), key: c.Key(t)}
	a.do("POST", "/v1/volumes", `{"name":"data"}`) // for one writer
	made := decode[struct{ VolumeID, Token string }](t, a.do("GET", "/volumes/data", ""))
	if _, err := keeper.PutVolume(t.Context(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: made.VolumeID}}); err != nil {
		t.Fatal(err)
	}
	ask := func(token, method, target, body string) *httptest.ResponseRecorder {
		r := httptest.NewRequestWithContext(t.Context(), method, "/volumecontent/"+made.VolumeID+"/"+target, strings.NewReader(body))
		r.Header.Set("Authorization", "Bearer "+token)
		w := httptest.NewRecorder()
		c.Handler().ServeHTTP(w, r)
		return w
	}
	check := func(what string, w *httptest.ResponseRecorder, status int, want string) {
		t.Helper()
		if w.Code != status || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s; want %d %s", what, w.Code, w.Body, status, want)
		}
	}
	check("write", ask(made.Token, "PUT", "file?path=/a/b", "hello"), 201, `"path":"/a/b"`)
	check("read", ask(made.Token, "GET", "file?path=/a/b", ""), 200, "hello")
	check("read what is not there", ask(made.Token, "GET", "file?path=/c", ""), 404, `"code":404`)
	check("with the API key", ask(a.key, "GET", "file?path=/a/b", ""), 403, "token")
	check("without a token", ask("", "GET", "file?path=/a/b", ""), 403, "token")

	box := a.create(t, `{"templateID":"base","volumeMounts":[{"name":"data","path":"/data"}]}`)
	check("write beside a sandbox", ask(made.Token, "PUT", "file?path=/a/b", "x"), 409, box)
	check("read beside a sandbox", ask(made.Token, "GET", "file?path=/a/b", ""), 200, "hello")
	check("end the sandbox", a.do("DELETE", "/sandboxes/"+box, ""), 204, "")
	check("write again", ask(made.Token, "DELETE", "path?path=/a", ""), 204, "")
	check("remove the volume", a.do("DELETE", "/volumes/data", ""), 204, "")
	check("of a volume that is gone", ask(made.Token, "GET", "dir?path=/", ""), 404, "does not exist")
	viewer := &caller{handler: c.Handler(), key: c.KeyAs(t, types.KeyViewer)}
	check("another volume", a.do("POST", "/volumes", `{"name":"next"}`), 201, "")
	for range 2 { // the SDK's volumes are shared
		a.create(t, `{"templateID":"base","volumeMounts":[{"name":"next","path":"/data"}]}`)
	}
	if w := viewer.do("GET", "/v1/volumes/next", ""); w.Code != 200 || strings.Contains(w.Body.String(), "token") {
		t.Errorf("a viewer must see the volume without its token: %d %s", w.Code, w.Body)
	}
}

// BenchmarkListVolumes lists 10,000 volumes of one project, as `cloister volume ls` does.
func BenchmarkListVolumes(b *testing.B) {
	c := servertest.NewCluster(b, nil)
	for i := range 10_000 {
		v := types.Volume{ID: types.NewVolumeID(), Name: fmt.Sprintf("volume-%d", i), Class: "local", Node: c.Node.ID}
		if err := c.Records.CreateVolume(b.Context(), v); err != nil {
			b.Fatal(err)
		}
	}
	a := &caller{handler: c.Handler(), key: c.Key(b)}
	for b.Loop() {
		if w := a.do("GET", "/v1/volumes", ""); w.Code != http.StatusOK {
			b.Fatal(w.Body)
		}
	}
}
