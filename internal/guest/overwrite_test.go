package guest

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// slowUpload is an upload whose body the test writes.
type slowUpload struct {
	*io.PipeWriter
	done chan struct{}
}

// startUpload sends head to f in the home directory, and returns once the agent has written it somewhere there.
func (a *agent) startUpload(t *testing.T, head string) slowUpload {
	t.Helper()
	body, w := io.Pipe()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, a.url+"/files?path=f", body)
	must(t, err)
	r.Header.Set("Content-Type", "application/octet-stream")
	u := slowUpload{w, make(chan struct{})}
	go func() {
		defer close(u.done)
		if res, err := (&http.Client{Timeout: time.Minute}).Do(r); err == nil {
			_ = res.Body.Close()
		}
	}()
	_, err = io.WriteString(w, head)
	must(t, err)
	a.awaitFiles(t, func(files []os.DirEntry) bool {
		return slices.ContainsFunc(files, func(d os.DirEntry) bool {
			info, err := d.Info()
			return err == nil && info.Size() > int64(len(head)/2)
		})
	})
	return u
}

func (a *agent) awaitFiles(t *testing.T, ok func([]os.DirEntry) bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; <-time.After(5 * time.Millisecond) {
		files, err := os.ReadDir(a.home)
		must(t, err)
		if ok(files) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the home directory still has %v", files)
		}
	}
}

func TestBrokenUploadLeavesOldFile(t *testing.T) {
	a := newAgent(t)
	a.put(t, "f", "original")
	u := a.startUpload(t, strings.Repeat("x", 4<<20))
	if got := a.content(t, "f"); got != "original" {
		t.Errorf("during the upload, the file has %.20q", got)
	}
	must(t, u.CloseWithError(io.ErrUnexpectedEOF))
	<-u.done
	a.awaitFiles(t, func(files []os.DirEntry) bool { return len(files) == 1 })
	if got := a.content(t, "f"); got != "original" {
		t.Errorf("after the upload, the file has %.20q", got)
	}
}

func TestFullDiskLeavesOldFile(t *testing.T) {
	needRoot(t)
	a := newAgent(t)
	must(t, unix.Mount("tmpfs", a.home, "tmpfs", 0, "size=1m"))
	defer func() { must(t, unix.Unmount(a.home, 0)) }()
	// The sizes exceed the disk, fit only once, and fit into memory but not on the disk.
	for _, c := range []struct{ filler, size int }{{0, 4 << 20}, {0, 700 << 10}, {900 << 10, 200 << 10}} {
		must(t, os.WriteFile(filepath.Join(a.home, "filler"), make([]byte, c.filler), 0o644))
		a.put(t, "f", "original")
		text := strings.Repeat("x", c.size)
		status, body := a.put(t, "f", text)
		wantError(t, status, body, http.StatusInsufficientStorage, "not enough disk space available")
		parts, kind := form(t, `form-data; name="file"; filename="f"`, text)
		status, body, _ = a.do(t, http.MethodPost, "/files", parts, "Content-Type", kind)
		wantError(t, status, body, http.StatusInsufficientStorage, "not enough disk space available")
		if left, _ := os.ReadDir(a.home); a.content(t, "f") != "original" || len(left) != 2 {
			t.Errorf("%+v: the file has %.20q, and its directory %v", c, a.content(t, "f"), left)
		}
	}
}

func TestUploadDuringSlowUpload(t *testing.T) {
	for _, c := range []struct{ exists, breaks bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			a := newAgent(t)
			if c.exists {
				a.put(t, "f", "original")
			}
			half, second := strings.Repeat("a", 2<<20), strings.Repeat("b", 3<<20)
			u := a.startUpload(t, half)
			if status, body := a.put(t, "f", second); status != http.StatusOK {
				t.Fatalf("status %d: %s", status, body)
			}
			_, err := io.WriteString(u, half)
			must(t, err)
			if c.breaks {
				must(t, u.CloseWithError(io.ErrUnexpectedEOF))
			}
			must(t, u.Close())
			<-u.done
			a.awaitFiles(t, func(files []os.DirEntry) bool { return len(files) == 1 })
			if got := a.content(t, "f"); got != second && (c.breaks || got != half+half) {
				t.Errorf("the file has %d of a and %d of b", strings.Count(got, "a"), strings.Count(got, "b"))
			}
		})
	}
}

func TestConcurrentUploadsThroughLinks(t *testing.T) {
	a := newAgent(t)
	a.put(t, "f", "original")
	must(t, os.Link(filepath.Join(a.home, "f"), filepath.Join(a.home, "hard")))
	must(t, os.Symlink("f", filepath.Join(a.home, "soft")))
	for range 5 {
		var all sync.WaitGroup
		for i, name := range []string{"f", "hard", "soft", "f"} {
			all.Go(func() { a.put(t, name, strings.Repeat(string(rune('1'+i)), (1+i)<<20)) })
		}
		all.Wait()
		got := a.content(t, "hard")
		if want := int(got[0]-'0') << 20; len(got) != want || strings.Count(got, got[:1]) != want {
			t.Fatalf("the file has %d bytes, and %d of them are %q", len(got), strings.Count(got, got[:1]), got[0])
		}
	}
}

func TestOverwriteRetainsModeAndWatchEvents(t *testing.T) {
	a := newAgent(t)
	must(t, os.WriteFile(filepath.Join(a.home, "f"), []byte("original"), 0o700))
	w := a.watch(t, &filesystem.WatchDirRequest{Path: "."})
	for _, text := range []string{strings.Repeat("x", 2<<20), "short", ""} {
		a.put(t, "f", text)
		if info, err := os.Stat(filepath.Join(a.home, "f")); err != nil || info.Mode() != 0o700 || a.content(t, "f") != text {
			t.Errorf("after %d bytes: %v, %v", len(text), info, err)
		}
	}
	a.put(t, "end", "")
	w.until("WRITE f", "CREATE end")
	if slices.ContainsFunc(w.seen, func(s string) bool { return s != "WRITE f" && s != "CHMOD f" && s != "CREATE end" }) {
		t.Errorf("events: %q", w.seen)
	}
}

func TestFormOverwritesFiles(t *testing.T) {
	a := newAgent(t)
	for i, size := range []int{1, copyBuffer, copyBuffer + 1, 3 << 20, 0, 1 << 20} {
		f, g := strings.Repeat(string(rune('a'+i)), size), strings.Repeat(string(rune('A'+i)), size)
		parts, kind := form(t, `form-data; name="file"; filename="f"`, f, `form-data; name="file"; filename="g"`, g)
		status, body, _ := a.do(t, http.MethodPost, "/files", parts, "Content-Type", kind)
		if status != http.StatusOK || a.content(t, "f") != f || a.content(t, "g") != g {
			t.Fatalf("%d bytes: status %d, %s", size, status, body)
		}
	}
}
