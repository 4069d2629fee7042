package transfer

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/rpc/grant"
)

// dialTimeout limits connecting to a peer.
const dialTimeout = 10 * time.Second

// maxSmallHead limits a header that is empty or has a few names.
const maxSmallHead = 1 << 10

// peer is another node as a source of artifacts.
type peer struct {
	Peer
	peers Peers
	// checkpoint is the one whose grant also covers its image, if any.
	checkpoint string
}

func (p *peer) String() string { return "node " + string(p.Node) }

func (p *peer) openImage(ctx context.Context, digest string, from int64) (*store.Image, io.ReadCloser, error) {
	return p.getImage(ctx, "/images/"+digest, url.Values{"from": {strconv.FormatInt(from, 10)}}, nil)
}

func (p *peer) openIndex(ctx context.Context, digest string) (*store.Image, io.ReadCloser, error) {
	return p.getImage(ctx, "/images/"+digest+"/index", nil, nil)
}

func (p *peer) openRanges(ctx context.Context, digest string, ranges []store.Range) (io.ReadCloser, error) {
	list, err := binary.Append([]byte{}, binary.BigEndian, ranges)
	if err != nil {
		return nil, err
	}
	_, body, err := p.getImage(ctx, "/images/"+digest+"/ranges", nil, bytes.NewReader(list))
	return body, err
}

// getImage sends a request whose response has an image's record as its header.
func (p *peer) getImage(ctx context.Context, path string, query url.Values, post io.Reader) (*store.Image, io.ReadCloser, error) {
	raw, body, err := p.request(ctx, path, query, post, store.MaxRecord)
	if err != nil {
		return nil, nil, err
	}
	im, err := store.ParseRecord(raw)
	if err != nil {
		_ = body.Close() // not needed
		return nil, nil, err
	}
	return &im, body, nil
}

func (p *peer) openCheckpoint(ctx context.Context, id string, at checkpoint.Position) (*checkpoint.Head, io.ReadCloser, error) {
	query := url.Values{"file": {at.File}, "from": {strconv.FormatInt(at.Offset, 10)}}
	raw, body, err := p.get(ctx, "/checkpoints/"+id, query, checkpoint.MaxHead)
	if err != nil {
		return nil, nil, err
	}
	head, err := checkpoint.ParseHead(raw)
	if err != nil {
		_ = body.Close() // not needed
		return nil, nil, err
	}
	return head, body, nil
}

// get requests an artifact, and returns its header and the rest of the response. The request fails if the peer stalls.
func (p *peer) get(ctx context.Context, path string, query url.Values, limit int) (head []byte, body *stallReader, err error) {
	return p.request(ctx, path, query, nil, limit)
}

// request is get with an optional request body, which makes it a POST.
func (p *peer) request(ctx context.Context, path string, query url.Values, post io.Reader, limit int) (head []byte, body *stallReader, err error) {
	method := http.MethodGet
	if post != nil {
		method = http.MethodPost
	}
	ctx, cancel := context.WithCancelCause(ctx)
	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			return p.peers.DialPeer(ctx, p.Node, p.Address)
		},
		DisableKeepAlives: true, DisableCompression: true, ResponseHeaderTimeout: stallTimeout, ReadBufferSize: 64 << 10,
	}
	answer := &stallReader{cancel: cancel}
	defer func() {
		if err != nil {
			_ = answer.Close() // not needed
		}
	}()
	req, err := http.NewRequestWithContext(ctx, method, "http://node"+path+"?"+query.Encode(), post)
	if err != nil {
		return nil, nil, errdefs.Invalidf("build the request to %s for %.200q: %v", p, path, err)
	}
	req.Header.Set(grant.Header, p.Grant)
	req.Header.Set(checkpointHeader, p.checkpoint)
	resp, err := transport.RoundTrip(req) //nolint:bodyclose // closed by the returned reader
	if err != nil {
		return nil, nil, p.connError(err)
	}
	answer.watch(ctx, p, resp.Body)
	if resp.StatusCode != http.StatusOK {
		return nil, nil, responseError(resp.StatusCode, answer)
	}
	if head, err = readHead(answer, limit); err != nil {
		return nil, nil, err
	}
	return head, answer, nil
}

// connError turns a connection error into ErrUnavailable.
func (p *peer) connError(err error) error {
	if isNotFound(err) {
		err = fmt.Errorf("%v", err) //nolint:errorlint // the node is unknown, not the artifact
	}
	return fmt.Errorf("%w: %w", errdefs.ErrUnavailable, err)
}

// responseError converts a peer's error response to an error.
func responseError(status int, body io.Reader) error {
	text, err := io.ReadAll(io.LimitReader(body, 1<<10))
	if err != nil {
		return errdefs.Unavailablef("the peer responded with status %d and closed the connection", status)
	}
	output := strings.TrimSpace(string(text))
	for _, s := range statuses {
		if s.status == status {
			return fmt.Errorf("%w: the peer responded: %.500s", s.kind, output)
		}
	}
	return errdefs.Unavailablef("the peer responded with status %d: %.500s", status, output)
}

// stallReader is a response body that fails if a Read stalls.
type stallReader struct {
	body   io.ReadCloser
	ctx    context.Context //nolint:containedctx // the request's context, which has the cause of a cancellation
	timer  *time.Timer
	cancel context.CancelCauseFunc
	// timeout limits one Read.
	timeout time.Duration
}

// newStallReader wraps a body from a source in a stall timeout.
func newStallReader(ctx context.Context, o origin, body io.ReadCloser) *stallReader {
	ctx, cancel := context.WithCancelCause(ctx)
	b := &stallReader{cancel: cancel}
	b.watch(ctx, o, body)
	return b
}

// watch starts the stall timer, which closes the body when it fires.
func (b *stallReader) watch(ctx context.Context, o origin, body io.ReadCloser) {
	b.body, b.ctx, b.timeout = body, ctx, stallTimeout
	b.timer = time.AfterFunc(stallTimeout, func() {
		b.cancel(errdefs.Unavailablef("%s stalled: no data received in time", o))
		_ = body.Close() // unblocks the pending Read
	})
}

func (b *stallReader) Read(p []byte) (int, error) {
	b.timer.Reset(b.timeout)
	n, err := b.body.Read(p)
	b.timer.Stop() // the caller's processing time is not a stall
	if err != nil && b.ctx.Err() != nil {
		err = context.Cause(b.ctx)
	}
	return n, err
}

func (b *stallReader) Close() error {
	var err error
	if b.body != nil {
		b.timer.Stop()
		err = b.body.Close()
	}
	b.cancel(nil)
	return err
}
