// Package fetch downloads a file for ADD in a Dockerfile. It runs in the build's sandbox, whose image may have neither a download tool nor CA
// certificates. It has no state.
package fetch

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/crypto/x509roots/fallback/bundle"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// Command is the agent's argument that selects Run. It has the form of a flag, so that an agent without it fails.
const Command = "--fetch"

const (
	attempts = 3
	// localCertificates are those that a build step has added. Without update-ca-certificates, they are in no bundle.
	localCertificates = "/usr/local/share/ca-certificates/*.crt"
)

// Run takes pairs of a URL and the file to write.
func Run(ctx context.Context, args []string) error {
	for ; len(args) >= 2; args = args[2:] {
		if err := download(ctx, newClient(localCertificates), args[0], args[1], retry.Backoff{Min: time.Second, Max: time.Minute}); err != nil {
			return err
		}
	}
	if len(args) > 0 {
		return errors.New("expected a URL and a file")
	}
	return nil
}

// newClient returns a client that trusts the image's CAs, Mozilla's, and those in the files that match a pattern.
func newClient(pattern string) *http.Client {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	for root := range bundle.Roots() {
		if cert, err := x509.ParseCertificate(root.Certificate); err == nil {
			roots.AddCertWithConstraint(cert, root.Constraint)
		}
	}
	names, _ := filepath.Glob(pattern) // it is well-formed
	for _, name := range names {
		text, _ := os.ReadFile(name) //nolint:gosec // The image's own file. One that is unreadable adds nothing.
		roots.AppendCertsFromPEM(text)
	}
	return &http.Client{Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}}
}

func download(ctx context.Context, c *http.Client, url, file string, delay retry.Backoff) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil) //nolint:gosec // The Dockerfile names it, and the sandbox's rules apply.
	if err != nil {
		return err
	}
	for failures := 0; ; failures++ {
		temporary, err := attempt(c, req, file)
		if !temporary || failures == attempts-1 || !retry.Wait(ctx, delay.After(failures)) {
			return err
		}
	}
}

// attempt writes the response to the file. As in Docker, the file gets the time of Last-Modified.
func attempt(c *http.Client, req *http.Request, file string) (temporary bool, err error) {
	resp, err := c.Do(req) //nolint:gosec // As above.
	if err != nil {
		return true, err
	}
	defer func() { _ = resp.Body.Close() }() // it was only read
	if code := resp.StatusCode; code >= http.StatusMultipleChoices {
		return code >= http.StatusInternalServerError || code == http.StatusTooManyRequests, fmt.Errorf("get %s: %s", req.URL.Redacted(), resp.Status)
	}
	f, err := os.Create(file) //nolint:gosec // The step chooses it.
	if err != nil {
		return false, err
	}
	_, err = io.Copy(f, resp.Body)
	if err := errors.Join(err, f.Close()); err != nil {
		return true, fmt.Errorf("get %s: %w", req.URL.Redacted(), err)
	}
	modified, _ := http.ParseTime(resp.Header.Get("Last-Modified")) // the zero time changes nothing
	return false, os.Chtimes(file, modified, modified)              //nolint:gosec // As above.
}
