package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem/filesystemconnect"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

func (r *rig) agentURL() string { return "http://" + r.addr + "/sandbox/" + string(testID) + "/49983" }

// transfer uploads a file, or downloads it if content is nil. It returns the body of the response.
func (r *rig) transfer(t *testing.T, c *http.Client, path string, content []byte) ([]byte, error) {
	t.Helper()
	method := http.MethodPost
	if content == nil {
		method = http.MethodGet
	}
	req, _ := http.NewRequestWithContext(t.Context(), method, r.agentURL()+"/files?path="+url.QueryEscape(path), bytes.NewReader(content))
	req.Header.Set("Content-Type", "application/octet-stream")
	if len(content) > 0 && content[0]%2 == 0 { // the JavaScript SDK sends no length
		req.ContentLength = -1
	}
	res, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode != http.StatusOK {
		t.Fatalf("%s %s: %s", method, path, res.Status)
	}
	return io.ReadAll(res.Body)
}

func randomBytes(seed byte, n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

func TestFileCallsSurviveBrokenConnections(t *testing.T) {
	d := &breakingDialer{rand: rand.New(rand.NewPCG(3, 4))}
	r := newRig(t, func(c *Config) { d.dialer, c.Dialer, c.Logger = c.Dialer, d, nil })
	r.serveAgent(t)
	c, dir := client(t), t.TempDir()
	files := filesystemconnect.NewFilesystemClient(c, r.agentURL(), connect.WithProtoJSON())
	for i := range 16 {
		data, path := randomBytes(byte(i), []int{1, 3000, 100_000, 3 << 20}[i%4]), fmt.Sprint(dir, "/", i)
		d.most.Store(int64(2*len(data) + 2500))
		if _, err := r.transfer(t, c, path, data); err != nil {
			t.Fatalf("upload %d: %v", i, err)
		}
		if _, err := files.MakeDir(t.Context(), &filesystem.MakeDirRequest{Path: path + ".d"}); err != nil {
			t.Fatal(err)
		}
		if _, err := files.Move(t.Context(), &filesystem.MoveRequest{Source: path, Destination: path + ".d/file"}); err != nil {
			t.Fatal(err)
		}
		d.most.Store(int64(len(data)/2 + 2500))
		if got, err := r.transfer(t, c, path+".d/file", nil); err != nil || !bytes.Equal(got, data) {
			t.Fatalf("download %d: %d of %d bytes, %v", i, len(got), len(data), err)
		}
	}
}

func TestDownloadOfAChangedFileIsNotContinued(t *testing.T) {
	d := &breakingDialer{rand: rand.New(rand.NewPCG(5, 6))}
	path, dials := filepath.Join(t.TempDir(), "file"), atomic.Int64{}
	r := newRig(t, func(c *Config) { d.dialer, c.Dialer, c.Logger = c.Dialer, d, nil })
	r.serveAgent(t)
	d.most.Store(1 << 20)
	r.mu.Lock()
	r.onDial = func() { _ = os.WriteFile(path, randomBytes(1, 2<<20+int(dials.Add(1))), 0o600) }
	r.mu.Unlock()
	if got, err := r.transfer(t, client(t), path, nil); err == nil {
		t.Errorf("got %d bytes of %d versions", len(got), dials.Load())
	}
}

// TestFinishedUploadIsNotRepeated loses the response of an upload, whose file a process then changes.
func TestFinishedUploadIsNotRepeated(t *testing.T) {
	a, path := newRig(t, nil).serveAgent(t), filepath.Join(t.TempDir(), "file")
	for _, prefix := range []string{"", resume.Prefix} {
		req := httptest.NewRequestWithContext(t.Context(), http.MethodPost, prefix+"/files?path="+path, strings.NewReader("uploaded"))
		req.Header = http.Header{"Content-Type": {"application/octet-stream"}, resume.CallHeader: {"call"}, resume.AgeHeader: {"0"}}
		res := httptest.NewRecorder()
		a.ServeHTTP(res, req)
		if text, _ := os.ReadFile(path); !strings.Contains(res.Body.String(), `"name":"file"`) || (string(text) == "uploaded") != (prefix == "") {
			t.Errorf("%s/files: %s, and the file has %q", prefix, res.Body, text)
		}
		if err := os.WriteFile(path, []byte("changed"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// TestUnbufferedUploadsArrive sends one that exceeds the buffer, and one whose client waits until the guest has its start.
func TestUnbufferedUploadsArrive(t *testing.T) {
	r, path := newRig(t, nil), filepath.Join(t.TempDir(), "file")
	r.serveAgent(t)
	for _, size := range []int{resume.MaxUpload + 1<<20, 1 << 20} {
		data := randomBytes(7, size)
		body, send := io.Pipe()
		go func() {
			_, _ = send.Write(data[:size-1])
			for info, err := os.Stat(path); (err != nil || info.Size() == 0) && t.Context().Err() == nil; info, err = os.Stat(path) {
				<-time.After(10 * time.Millisecond)
			}
			_, _ = send.Write(data[size-1:])
			_ = send.Close()
		}()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, r.agentURL()+"/files?path="+path, body)
		req.Header.Set("Content-Type", "application/octet-stream")
		res, err := client(t).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
		if got, err := os.ReadFile(path); errors.Join(err, os.Remove(path)) != nil || !bytes.Equal(got, data) {
			t.Errorf("%s: the file has %d of %d bytes, %v", res.Status, len(got), size, err)
		}
	}
	if !r.proxy.forwarder.uploads.TryAcquire(uploadBudget - resume.MaxUpload/2) { // the last request may not have returned
		t.Error("the buffers were not released")
	}
}
