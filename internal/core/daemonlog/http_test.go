package daemonlog

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func serve(t *testing.T, h http.Handler) (Remote, *httptest.Server) {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close) // waits for handlers, so a follower that outlives its client hangs the test
	return Remote{Name: "node n1", Client: s.Client(), BaseURL: s.URL}, s
}

func TestRemote(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	ring := new(Ring)
	for source, log := range map[Source]io.Writer{ring: ring, Location{File: file.Name()}: file} {
		write := func(line string) {
			if _, err := fmt.Fprintln(log, line); err != nil {
				t.Fatal(err)
			}
		}
		write("one")
		write("two")
		remote, _ := serve(t, Handler(source))
		for lines, want := range map[int]string{0: "one\ntwo\n", 1: "two\n", 9: "one\ntwo\n"} {
			var got strings.Builder
			if err := remote.Copy(t.Context(), Query{Lines: lines}, &got); err != nil || got.String() != want {
				t.Errorf("%T, %d lines: %q, %v; want %q", source, lines, got.String(), err, want)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		r, w := io.Pipe()
		go func() { _ = w.CloseWithError(remote.Copy(ctx, Query{Lines: 1, Follow: true}, w)) }()
		lines := bufio.NewScanner(r)
		for _, want := range []string{"two", "three"} {
			if !lines.Scan() || lines.Text() != want {
				t.Errorf("%T: followed %q, %v; want %s", source, lines.Text(), lines.Err(), want)
			}
			write("three")
		}
		cancel()
		if _, err := io.ReadAll(r); err != nil {
			t.Errorf("%T: canceled: %v", source, err)
		}
	}
}

type failingSource string

func (f failingSource) Copy(_ context.Context, _ Query, to io.Writer) error {
	_, err := io.WriteString(to, string(f))
	return errors.Join(err, errors.New("disk error"))
}

func TestRemoteErrors(t *testing.T) {
	for want, tc := range map[string]struct {
		handler http.Handler
		kind    error
	}{
		"cannot open":             {Handler(Location{File: filepath.Join(t.TempDir(), "none")}), errdefs.ErrUnavailable},
		"read the log of node n1": {Handler(failingSource("one\n")), errdefs.ErrUnavailable},
		"-i hosts.ini":            {nil, errdefs.ErrUnavailable},
	} {
		remote, server := serve(t, tc.handler)
		if tc.handler == nil {
			server.Close()
		}
		if err := remote.Copy(t.Context(), Query{}, io.Discard); !errors.Is(err, tc.kind) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestRingWithSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ring Ring
		write := func(line string) { _, _ = ring.Write([]byte(line + "\n")) }
		write("first")
		r, w := io.Pipe()
		ctx, cancel := context.WithCancel(t.Context())
		go func() { _ = w.CloseWithError(ring.Copy(ctx, Query{Follow: true}, w)) }()
		synctest.Wait()
		for range 5 {
			write(strings.Repeat("x", ringBytes/2-1))
		}
		lines := bufio.NewReader(r)
		for _, want := range []string{"first\n", "(3 lines skipped)\n"} {
			if got, err := lines.ReadString('\n'); got != want {
				t.Errorf("%.20q, %v; want %q", got, err, want)
			}
		}
		cancel()
		if rest, err := io.ReadAll(lines); len(rest) != ringBytes || err != nil {
			t.Errorf("%d more bytes, %v; want %d", len(rest), err, ringBytes)
		}
	})
}
