package api_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/guest"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// newClusterWithGuest returns a cluster whose sandboxes are served by a real guest agent in this process.
func newClusterWithGuest(tb testing.TB) *servertest.Cluster {
	tb.Helper()
	path := filepath.Join(tb.TempDir(), "agent.sock")
	ln, err := (&net.ListenConfig{}).Listen(tb.Context(), "unix", path)
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(tb.Context()))
	ended := make(chan error, 1)
	go func() { ended <- guest.New(guest.Config{DefaultUser: "root"}).Serve(ctx, ln) }()
	tb.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			tb.Error(err)
		}
	})
	return servertest.NewCluster(tb, func(cfg *server.Config) {
		cfg.DialGuest = func(ctx context.Context, _ types.NodeID, _ types.SandboxID, _ uint16) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", path)
		}
	})
}

// readUntil reads from a terminal until the text appears.
func readUntil(t *testing.T, term *client.Terminal, want string) {
	t.Helper()
	seen, buf := "", make([]byte, 4096)
	for !strings.Contains(seen, want) {
		n, err := term.Read(buf)
		if err != nil {
			t.Fatalf("%v after %q, want %q", err, seen, want)
		}
		seen += string(buf[:n])
	}
}

// TestTerminal types, disconnects, reattaches through another handler, and exits the shell.
func TestTerminal(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the guest agent switches to a host user")
	}
	c := newClusterWithGuest(t)
	base, key := c.Serve(t)
	api := client.New(base, key)
	defer api.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	box, err := api.CreateSandbox(ctx, client.CreateSandboxRequest{})
	if err != nil {
		t.Fatal(err)
	}
	term, err := api.OpenTerminal(ctx, box.ID, 0, client.TerminalSize{Columns: 91, Rows: 31})
	if err != nil {
		t.Fatal(err)
	}
	typed := func(text string) {
		t.Helper()
		if _, err := io.WriteString(term, text); err != nil {
			t.Fatal(err)
		}
	}
	typed("PS1='at> '; stty size; kept=here\n")
	readUntil(t, term, "31 91")
	if open, _, _ := c.Routing.Activity(types.SandboxID(box.ID)); open != 1 {
		t.Errorf("the sandbox has %d open connections, want 1", open)
	}
	if err := term.Resize(client.TerminalSize{Columns: 100, Rows: 30}); err != nil {
		t.Fatal(err)
	}
	typed("stty size\n")
	readUntil(t, term, "30 100")
	if err := term.Detach(); err != nil {
		t.Fatal(err)
	}
	again, _ := c.Serve(t) // as after a restart
	other := client.New(again, key)
	defer other.Close()
	if term, err = other.OpenTerminal(ctx, box.ID, term.Process, client.TerminalSize{Columns: 100, Rows: 30}); err != nil {
		t.Fatal(err)
	}
	readUntil(t, term, "at> ") // the terminal is redrawn
	typed("echo $kept-$((40+2)); exit 7\n")
	readUntil(t, term, "here-42")
	_, err = io.Copy(io.Discard, term)
	if end, ok := errors.AsType[*client.TerminalExitError](err); !ok || end.Code != 7 {
		t.Errorf("got %v, want exit code 7", err)
	}
	if _, err := api.OpenTerminal(ctx, box.ID, 1<<30, client.TerminalSize{}); err == nil || !strings.Contains(err.Error(), "has exited") {
		t.Errorf("attach to a nonexistent process: %v", err)
	}
	// A sandbox's page cannot open a terminal with its visitor's cookie, and a plain HTTP request opens none.
	_, resp, err := websocket.Dial(ctx, base+"/v1/sandboxes/"+box.ID+"/terminal", &websocket.DialOptions{HTTPHeader: http.Header{"Origin": {"http://elsewhere.test"}, "X-Api-Key": {key}}}) //nolint:bodyclose // the library has closed it
	if err == nil || resp.StatusCode != http.StatusForbidden {
		t.Errorf("from another origin: %v", err)
	}
	if w := (&caller{handler: c.Handler(), key: key}).do("GET", "/v1/sandboxes/"+box.ID+"/terminal", ""); w.Code != http.StatusBadRequest {
		t.Errorf("no WebSocket: %d %s", w.Code, w.Body)
	}
}

// TestSandboxFiles writes, lists, reads and deletes files with untrusted names and contents.
func TestSandboxFiles(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the guest agent switches to a host user")
	}
	c := newClusterWithGuest(t)
	base, key := c.Serve(t)
	api := client.New(base, key)
	defer api.Close()
	box, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	page := `<script>alert("ä")</script>`
	name := dir + `/new/a "page" ä&b.html`
	if err := errors.Join(api.WriteFile(t.Context(), box.ID, name, strings.NewReader(page)), api.WriteFile(t.Context(), box.ID, dir+"/folder/", nil), os.Symlink("new", dir+"/link")); err != nil {
		t.Fatal(err)
	}
	found, err := api.ReadDir(t.Context(), box.ID, dir)
	if err != nil || found.Path != dir || len(found.Entries) != 3 || found.Entries[0].Kind != "directory" || found.Entries[1].Kind != "link" || found.Entries[1].Target == "" {
		t.Errorf("%+v, %v", found, err)
	}
	who := &caller{handler: c.Handler(), key: key}
	target := "/v1/sandboxes/" + box.ID + "/files?path=" + url.QueryEscape(name)
	w := who.do("GET", target, "")
	if h := w.Header(); w.Body.String() != page || !strings.HasPrefix(h.Get("Content-Disposition"), "attachment;") || h.Get("Content-Type") != "application/octet-stream" || h.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("%d %v %q", w.Code, w.Header(), w.Body)
	}
	if w := who.do("GET", target, "", "Range", "bytes=1-6"); w.Code != http.StatusPartialContent || w.Body.String() != "script" {
		t.Errorf("range request: %d %q", w.Code, w.Body)
	}
	for method, want := range map[string]int{"GET " + dir: 400, "GET " + dir + "/none": 404, "DELETE " + dir + "/none": 404, "GET ": 400} {
		method, path, _ := strings.Cut(method, " ")
		if w := who.do(method, "/v1/sandboxes/"+box.ID+"/files?path="+url.QueryEscape(path), ""); w.Code != want {
			t.Errorf("%s %s: %d %s, want %d", method, path, w.Code, w.Body, want)
		}
	}
	if err := api.MoveFile(t.Context(), box.ID, name, dir+"/folder"); !client.IsConflict(err) {
		t.Errorf("move to an existing path: %v, want a conflict", err)
	}
	moved := dir + "/other/page"
	if err := errors.Join(api.MoveFile(t.Context(), box.ID, name, moved), api.MoveFile(t.Context(), box.ID, moved, name)); err != nil {
		t.Error(err)
	}
	if err := api.DeleteFile(t.Context(), box.ID, dir+"/new"); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(name); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stat after delete: %v", err)
	}
	viewer := &caller{handler: c.Handler(), key: c.KeyAs(t, types.KeyViewer)}
	if w := viewer.do("GET", target, ""); w.Code != http.StatusForbidden {
		t.Errorf("read as a viewer: %d, want 403", w.Code)
	}
}

// TestViewParticipantTerminal checks that a workshop's organizer sees a participant's terminal and can type in it.
func TestViewParticipantTerminal(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the guest agent switches to a host user")
	}
	c := newClusterWithGuest(t)
	base, key := c.Serve(t)
	host := client.New(base, key)
	defer host.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	made, err := host.CreateWorkshop(ctx, client.CreateWorkshopRequest{Name: "python", Deadline: time.Now().Add(time.Hour), People: []client.RosterEntry{{Name: "Ada"}}})
	if err != nil {
		t.Fatal(err)
	}
	id, token := parseWorkshopLink(made.Invitations[0].Link)
	ada := client.New(base, token)
	defer ada.Close()
	place, err := ada.JoinWorkshop(ctx, id, client.JoinWorkshopRequest{Token: token})
	if err != nil {
		t.Fatal(err)
	}
	term, err := ada.OpenTerminal(ctx, place.Machine, 0, client.TerminalSize{Columns: 91, Rows: 31})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = term.Close() }() // the server may have closed it
	if _, err := io.WriteString(term, "PS1='at> '; echo hers-$((40+2))\n"); err != nil {
		t.Fatal(err)
	}
	readUntil(t, term, "hers-42")
	look, err := host.AttachParticipantTerminal(ctx, "python", "1")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = look.Close() }() // the server may have closed it
	readUntil(t, look, "hers-42")       // earlier output
	if _, err := io.WriteString(look, "echo his-$((40+3))\n"); err != nil {
		t.Fatal(err)
	}
	readUntil(t, term, "his-43")
	all, err := host.GetWorkshopScreens(ctx, "python", 0)
	if err != nil || len(all.Screens) != 1 || all.Screens[0].Columns != 91 || !strings.Contains(string(all.Screens[0].Shown), "hers-42") {
		t.Errorf("%+v, %v", all, err)
	}
	if _, err := ada.AttachParticipantTerminal(ctx, "python", "1"); !client.IsDenied(err) {
		t.Errorf("attach as a participant: %v, want a denial", err)
	}
	if err := host.RemoveParticipant(ctx, "python", "1"); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, look); err == nil {
		t.Error("the terminal returned no error after the participant was removed")
	}
}
