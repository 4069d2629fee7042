package resume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// download is the body of a file. After a broken connection it requests the rest, which the agent sends if the file is unchanged.
type download struct {
	call         *call
	ctx          context.Context //nolint:containedctx // lives as long as the body
	cancel       context.CancelFunc
	version      string
	offset, size int64

	mu   sync.Mutex
	body io.ReadCloser // only Read replaces it
}

// continueDownload replaces the body of a response that has a whole file.
func continueDownload(ctx context.Context, c *call, res *http.Response) {
	if version := res.Header.Get("ETag"); version != "" && res.ContentLength > 0 {
		d := &download{call: c, version: version, size: res.ContentLength, body: res.Body}
		d.ctx, d.cancel = context.WithCancel(ctx)
		res.Body = d
	}
}

// Read blocks while the download is interrupted.
func (d *download) Read(p []byte) (int, error) {
	for {
		n, err := d.body.Read(p)
		d.offset += int64(n)
		switch {
		case d.offset == d.size:
			return n, io.EOF
		case err == nil || n > 0: // the next Read repeats the error
			return n, nil
		case !d.reconnect():
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return 0, err
		}
	}
}

func (d *download) reconnect() bool {
	d.call.began = time.Now()                                // the version decides, however long the download has taken
	res, err := d.call.persist(d.ctx, func() *http.Request { //nolint:bodyclose // it becomes d.body
		r := d.call.repetition(d.ctx, nil)
		r.Header.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
		r.Header.Set("If-Range", d.version)
		return r
	})
	if err != nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = d.body.Close() // it is broken
	d.body = res.Body
	return res.StatusCode == http.StatusPartialContent && res.ContentLength == d.size-d.offset &&
		strings.HasPrefix(res.Header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset))
}

// Close may interrupt a Read.
func (d *download) Close() error {
	d.cancel()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.body.Close()
}
