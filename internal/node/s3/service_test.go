package s3

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// openBehind returns a bucket of a service on loopback. front sees each request first, and reports whether it has handled it.
func openBehind(t *testing.T, front func(http.ResponseWriter, *http.Request) bool, change func(*Config)) *Bucket {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket("kept"); err != nil {
		t.Fatal(err)
	}
	service := gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !front(w, r) {
			service.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(srv.Close)
	cfg := Config{Endpoint: srv.URL, Bucket: "kept", AccessKey: "key", SecretKey: secret, Transport: srv.Client().Transport}
	change(&cfg)
	b, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func put(t *testing.T, b *Bucket) {
	t.Helper()
	if err := b.Put(t.Context(), "a", io.MultiReader(strings.NewReader("text")), 4, nil); err != nil {
		t.Error(err)
	}
}

func TestSignsWithBucketRegion(t *testing.T) {
	for name, tc := range map[string]struct {
		status       int
		answer, want string
	}{
		"told":          {http.StatusOK, "<LocationConstraint>eu-west-3</LocationConstraint>", "/eu-west-3/s3/"},
		"not permitted": {http.StatusForbidden, "<Error><Code>AccessDenied</Code></Error>", "/us-east-1/s3/"},
		"not known":     {http.StatusNotImplemented, "<Error><Code>NotImplemented</Code></Error>", "/us-east-1/s3/"},
		"no such page":  {http.StatusNotFound, "", "/us-east-1/s3/"},
	} {
		t.Run(name, func(t *testing.T) {
			var signed atomic.Value
			put(t, openBehind(t, func(w http.ResponseWriter, r *http.Request) bool {
				if r.URL.Query().Has("location") {
					w.WriteHeader(tc.status)
					_, _ = io.WriteString(w, tc.answer)
					return true
				}
				signed.Store(r.Header.Get("Authorization"))
				return false
			}, func(*Config) {}))
			if got := fmt.Sprint(signed.Load()); !strings.Contains(got, tc.want) {
				t.Errorf("signed with %s, want region %s", got, tc.want)
			}
		})
	}
}

func TestBusyServiceIsRetried(t *testing.T) {
	var asked atomic.Int32
	b := openBehind(t, func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodPut || asked.Add(1) > 1 {
			return false
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, "<Error><Code>SlowDown</Code></Error>")
		return true
	}, func(*Config) {})
	put(t, b)
	if got := read(t, b, "a", 0); got != "text" || asked.Load() != 2 {
		t.Errorf("after %d requests the file is %q", asked.Load(), got)
	}
}

func TestTemporaryKeys(t *testing.T) {
	var token atomic.Value
	put(t, openBehind(t, func(_ http.ResponseWriter, r *http.Request) bool {
		token.Store(r.Header.Get("X-Amz-Security-Token"))
		return false
	}, func(c *Config) { c.SessionToken = "for-an-hour" }))
	if token.Load() != "for-an-hour" {
		t.Errorf("session token %v", token.Load())
	}
}

func TestHostRole(t *testing.T) {
	for _, name := range []string{
		"AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI",
	} {
		t.Setenv(name, "")
	}
	roles := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPut:
			_, _ = io.WriteString(w, "session")
		case strings.HasSuffix(r.URL.Path, "/node"):
			_, _ = fmt.Fprintf(w, `{"Code":"Success","AccessKeyId":"of-the-role","SecretAccessKey":"s","Token":"t","Expiration":%q}`,
				time.Now().Add(time.Hour).Format(time.RFC3339))
		default:
			_, _ = io.WriteString(w, "node\n")
		}
	}))
	t.Cleanup(roles.Close)
	var signed atomic.Value
	put(t, openBehind(t, func(_ http.ResponseWriter, r *http.Request) bool {
		signed.Store(r.Header.Get("Authorization"))
		return false
	}, func(c *Config) { c.AccessKey, c.SecretKey, c.RoleEndpoint = "", "", roles.URL }))
	if got := fmt.Sprint(signed.Load()); !strings.Contains(got, "Credential=of-the-role/") {
		t.Errorf("signed with %s", got)
	}
}

func TestAddressing(t *testing.T) {
	for addressing, want := range map[Addressing]string{AddressVirtual: "kept.s3.test/a", AddressPath: "s3.test/kept/a", AddressAuto: "s3.test/kept/a"} {
		var asked atomic.Value
		put(t, openBehind(t, func(_ http.ResponseWriter, r *http.Request) bool {
			asked.Store(r.Host + r.URL.Path)
			return r.Method == http.MethodPut
		}, func(c *Config) {
			at := strings.TrimPrefix(c.Endpoint, "http://")
			transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", at)
			}}
			t.Cleanup(transport.CloseIdleConnections)
			c.Endpoint, c.Region, c.Addressing, c.Transport = "http://s3.test", "us-east-1", addressing, transport
		}))
		if asked.Load() != want {
			t.Errorf("%s requests %v, want %s", addressing, asked.Load(), want)
		}
	}
}

// A bucket with Object Lock rejects objects and parts without a checksum.
func TestUploadsHaveChecksums(t *testing.T) {
	b := openBehind(t, func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPut && r.Header.Get("Content-MD5") == "" { // the service verifies its value
			t.Errorf("PUT %s has no checksum", r.URL)
		}
		return false
	}, func(*Config) {})
	for _, size := range []int{-1, 1, partBytes + 1} {
		if err := b.Put(t.Context(), "a", strings.NewReader(strings.Repeat("x", max(size, 1))), int64(size), nil); err != nil {
			t.Errorf("size %d: %v", size, err)
		}
	}
}

// lastChecksum is a transport that accepts every upload.
type lastChecksum struct{ value string }

func (l *lastChecksum) RoundTrip(r *http.Request) (*http.Response, error) {
	l.value = r.Header.Get("Content-MD5")
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody, Request: r}, r.Body.Close()
}

func TestLargeUploadsToGoogleAreStreamed(t *testing.T) {
	var last lastChecksum
	b := open(t, func(c *Config) { c.Endpoint, c.Transport = "https://storage.googleapis.com", &last })
	for size, buffered := range map[int64]bool{-1: false, 1: true, partBytes + 1: false} {
		if err := b.Put(t.Context(), "a", io.MultiReader(strings.NewReader("x")), size, nil); err != nil || (last.value != "") != buffered {
			t.Errorf("size %d: checksum %q, %v", size, last.value, err)
		}
	}
}
