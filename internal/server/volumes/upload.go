package volumes

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// uploadWithinQuota uploads a file to a volume without a size, and charges it to the project. Errors: ErrExhausted, and those of Files.
func (s *Manager) uploadWithinQuota(ctx context.Context, v *types.Volume, req *FileRequest) (*http.Response, error) {
	body := &chargedBody{body: req.Body, charged: max(1, req.Length)}
	body.charge = func(bytes int64) error { return s.cluster.Quotas.ChargeDisk(v.Project, bytes) }
	if err := body.charge(body.charged); err != nil {
		return nil, err
	}
	metered := *req
	metered.Body = body
	resp, err := s.requestFiles(ctx, v, &metered)
	charged, exceeded := body.finish()
	if err != nil {
		s.cluster.Quotas.RefundDisk(v.Project, charged)
		return nil, cmp.Or(exceeded, err)
	}
	s.addUpload(v, charged)
	return resp, nil
}

// chargedBody charges the bytes of a request body before it passes them on.
type chargedBody struct {
	body   io.Reader
	charge func(bytes int64) error

	// mu is needed because net/http may read the body after it has returned the response.
	mu            sync.Mutex
	read, charged int64
	err           error
}

func (b *chargedBody) Read(p []byte) (int, error) {
	n, err := b.body.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.read += int64(n); b.err == nil && b.read > b.charged {
		if b.err = b.charge(b.read - b.charged); b.err == nil {
			b.charged = b.read
		}
	}
	if b.err != nil {
		return 0, b.err
	}
	return n, err
}

// finish makes later reads fail. It returns the charged bytes, and the error of a rejected charge.
func (b *chargedBody) finish() (charged int64, rejected error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	rejected, b.err = b.err, http.ErrBodyReadAfterClose
	return b.charged, rejected
}
