package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// resumingBody is the content of a blob. After an interruption, it requests the rest. The caller verifies the digest of the whole.
type resumingBody struct {
	io.ReadCloser
	retrier *retrier
	req     *http.Request
	offset  int64
	// failures counts the attempts since the last byte.
	failures int
}

func (b *resumingBody) Read(p []byte) (int, error) {
	for {
		n, err := b.ReadCloser.Read(p)
		if n > 0 {
			b.offset, b.failures = b.offset+int64(n), 0
		}
		if err == nil || errors.Is(err, io.EOF) {
			return n, err
		}
		if err = b.resume(err); err != nil || n > 0 {
			return n, err
		}
	}
}

func (b *resumingBody) resume(cause error) error {
	ctx := b.req.Context()
	for b.failures < blobTries {
		_ = b.Close() // it has failed
		if !retry.Wait(ctx, retryDelay(b.failures)) {
			return context.Cause(ctx)
		}
		b.failures++
		b.retrier.spec.notify(fmt.Sprintf("resuming a download after %s: %v", types.FormatBytes(b.offset), cause))
		if cause = b.reopen(ctx); cause == nil {
			return nil
		}
		if _, refused := errors.AsType[*transport.Error](cause); refused && b.failures >= contactTries {
			break
		}
	}
	err := errdefs.Unavailablef("the download from %s was interrupted after %s: %v", b.req.URL.Host, types.FormatBytes(b.offset), cause)
	b.retrier.fail(err)
	return err
}

// reopen logs in again and starts at the registry, because tokens and the targets of redirects expire within minutes.
func (b *resumingBody) reopen(ctx context.Context) error {
	r := b.retrier
	via, err := transport.NewWithContext(ctx, r.repository.Registry, r.auth, transport.NewUserAgent(r, userAgent), []string{r.repository.Scope(transport.PullScope)})
	if err != nil {
		return err
	}
	req := b.req.Clone(ctx)
	req.Header = http.Header{"Range": {fmt.Sprintf("bytes=%d-", b.offset)}}
	resp, err := (&http.Client{Transport: via, CheckRedirect: checkRedirect}).Do(req) //nolint:bodyclose // it becomes b's
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err // the URL may be signed
	}
	if err != nil {
		return err
	}
	b.ReadCloser = resp.Body
	if err := transport.CheckError(resp, http.StatusOK, http.StatusPartialContent); err != nil {
		return err
	}
	var start int64 // a registry without ranges sends everything
	if got := resp.Header.Get("Content-Range"); resp.StatusCode == http.StatusPartialContent {
		if _, err := fmt.Sscanf(got, "bytes %d-", &start); err != nil || start < 0 || start > b.offset {
			return fmt.Errorf("the registry sent the range %.60q", got)
		}
	}
	_, err = io.CopyN(io.Discard, resp.Body, b.offset-start)
	return err
}

// checkRedirect applies the rule of a blob's first request: a registry cannot redirect to another host's private address.
func checkRedirect(req *http.Request, via []*http.Request) error {
	const maxRedirects = 10
	host := req.URL.Hostname()
	ip, err := netip.ParseAddr(host)
	if private := err == nil && (ip.IsPrivate() || !ip.IsGlobalUnicast()); private && host != via[0].URL.Hostname() || len(via) >= maxRedirects {
		return fmt.Errorf("redirect %d to %s is not allowed", len(via), host)
	}
	return nil
}
