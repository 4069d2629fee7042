package sandboxes

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// idempotencyTTL is how long an idempotency key is remembered.
const idempotencyTTL = time.Hour

// pinOf returns the idempotency record of a request: the hashes of its key and its content.
func pinOf(req *CreateRequest) (types.Pin, error) {
	asked := *req
	asked.IdempotencyKey = ""
	text, err := json.Marshal(asked)
	if err != nil {
		return types.Pin{}, fmt.Errorf("encode request: %w", err)
	}
	return types.Pin{Key: digest([]byte(req.IdempotencyKey)), Request: digest(text)}, nil
}

func digest(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// maxKeyLen is the maximum length of an idempotency key, in bytes.
const maxKeyLen = 255

// scopeKey scopes the idempotency key to the caller and project. Errors: ErrInvalid if it is too long.
func (r *CreateRequest) scopeKey(in types.Project) error {
	if len(r.IdempotencyKey) > maxKeyLen {
		return errdefs.Invalidf("idempotency key of %d bytes: the limit is %d", len(r.IdempotencyKey), maxKeyLen)
	}
	if r.IdempotencyKey != "" && r.Caller != "" {
		r.IdempotencyKey = r.Caller + "/" + r.IdempotencyKey
		if in != "" {
			r.IdempotencyKey = in.NameKey(r.IdempotencyKey)
		}
	}
	if len(r.IdempotencyKey) > maxKeyLen { // longer than nodes accept
		r.IdempotencyKey = digest([]byte(r.IdempotencyKey))
	}
	return nil
}

// idempotency stores the node and the result of each create with an idempotency key. It is safe for concurrent use.
type idempotency struct {
	cluster *cluster.Cluster
	pins    Pins
	counts  pinCounts
}

// pinned is the record of a request in progress.
type pinned struct {
	types.Pin
	// repeated means that an earlier request has stored the record. sent means that this request has called a node.
	repeated, sent bool
}

// mayHaveReached reports whether an earlier request may have created the sandbox on a node. p may be nil.
func (p *pinned) mayHaveReached(node types.NodeID) bool {
	return p != nil && p.repeated && p.Node == node
}

// isKnown reports whether a key, which may be empty, has a record.
func (k *idempotency) isKnown(ctx context.Context, key string) bool {
	if key == "" {
		return false
	}
	_, err := k.pins.GetPin(ctx, digest([]byte(key)))
	return err == nil
}

// begin returns the record of a request's key. A new record gets the first candidate and the result.
// Errors: ErrConflict if the key was used with another request, ErrExhausted.
func (k *idempotency) begin(ctx context.Context, req *CreateRequest, candidates []types.NodeID, result string) (*pinned, error) {
	pin, err := pinOf(req)
	if err != nil {
		return nil, err
	}
	pin.Node, pin.Answer = "none", result // a placeholder, replaced before any node is called
	if len(candidates) > 0 {
		pin.Node = candidates[0]
	}
	stored, repeated, err := k.store(ctx, pin)
	switch {
	case errors.Is(err, errdefs.ErrExhausted):
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("record the idempotency key: %w", err)
	case stored.Request != pin.Request:
		return nil, errdefs.WithCode(errdefs.CodeIdempotencyMismatch,
			errdefs.Conflictf("the idempotency key was used with another request: use a new key for each request"))
	}
	return &pinned{Pin: stored, repeated: repeated}, nil
}

// reject returns the result of a request that has failed before its dispatch: that of an earlier request with its key, or else the
// rejection. It stores the rejection if a retry cannot succeed. Errors: also those of begin.
func (k *idempotency) reject(ctx context.Context, req *CreateRequest, rejection error) (types.Sandbox, error) {
	result := encodeResult(nil, rejection)
	if req.IdempotencyKey == "" || result == "" {
		return types.Sandbox{}, rejection
	}
	p, err := k.begin(ctx, req, nil, result)
	if err == nil && p.repeated && p.Answer != "" {
		return replay(p.Answer, req)
	}
	return types.Sandbox{}, cmp.Or(err, rejection)
}

// once replays the stored result of a request, or else calls create and stores its result. For a retry, it puts the node of the earlier
// request first in d. Errors: those of create and begin, and ErrConflict if the earlier outcome is unknown.
func (k *idempotency) once(ctx context.Context, req *CreateRequest, d *scheduler.Decision, create func(*pinned) (types.Sandbox, error)) (types.Sandbox, error) {
	p, err := k.begin(ctx, req, d.Candidates, "")
	if err == nil && p.repeated {
		if p.Answer != "" {
			return replay(p.Answer, req)
		}
		d.Candidates, err = retryCandidates(k.cluster, p.Node, d.Candidates)
	}
	if err != nil {
		return types.Sandbox{}, err
	}
	box, err := create(p)
	switch {
	case len(d.Candidates) == 0:
		return box, errors.Join(err, k.pins.Unpin(ctx, p.Key))
	case p.repeated && !p.sent: // the recorded node may still have the sandbox
		return box, err
	case errors.Is(err, errdefs.ErrOutcomeUnknown): // a retry with the key is safe
		err = &wire.NodeError{Kind: errdefs.ErrUnavailable, Text: err.Error()}
	}
	k.recordResult(ctx, p.Pin, &box, err)
	return box, err
}

// recordNode stores the node that a request is about to call, so that a retry goes there too. It does nothing if p is nil.
func (k *idempotency) recordNode(ctx context.Context, p *pinned, node types.NodeID) error {
	if p == nil {
		return nil
	}
	if next := p.Pin; next.Node != node {
		next.Node = node
		if err := k.pins.ChangePin(ctx, p.Pin, next); err != nil {
			return fmt.Errorf("record the idempotency key: %w: %w", errdefs.ErrUnavailable, err)
		}
	}
	p.Node, p.sent = node, true
	return nil
}

// recordResult records the result of a request. If nothing was created and a retry may succeed, it releases the key.
func (k *idempotency) recordResult(ctx context.Context, pin types.Pin, box *types.Sandbox, err error) {
	answered := pin
	answered.Answer = encodeResult(box, err)
	var noteErr error
	switch {
	case answered.Answer != "":
		noteErr = k.pins.ChangePin(context.WithoutCancel(ctx), pin, answered)
	case ctx.Err() == nil && !errors.Is(err, errdefs.ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded):
		noteErr = k.pins.Unpin(ctx, pin.Key)
	}
	if noteErr != nil && !errors.Is(noteErr, errdefs.ErrConflict) { // a concurrent retry has recorded the same result
		k.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "result of an idempotent request not recorded", cluster.ErrAttr(noteErr))
	}
}

// storedResult is the stored result of a request: an error, or a sandbox without the metadata that the request has.
type storedResult struct {
	Sandbox *types.Sandbox `json:"sandbox,omitempty"`
	Code    connect.Code   `json:"code,omitempty"`
	Text    string         `json:"text,omitempty"`
}

// encodeResult encodes the result to replay. It returns "" if a retry may have a different result.
func encodeResult(box *types.Sandbox, err error) string {
	var a storedResult
	if err == nil {
		made := *box
		made.Metadata = nil
		a.Sandbox = &made
	} else {
		if code, ok := wire.CodeOf(err); ok {
			a.Code, a.Text = code, err.Error()
		}
		if a.Code == 0 || a.Code == connect.CodeResourceExhausted || a.Code == connect.CodeUnavailable || errors.Is(err, cluster.ErrTemplateMissing) {
			return ""
		}
	}
	text, err := json.Marshal(a)
	if err != nil {
		return "" // cannot happen: every field is encodable
	}
	return string(text)
}

// replay decodes a stored result.
func replay(text string, req *CreateRequest) (types.Sandbox, error) {
	var a storedResult
	if err := json.Unmarshal([]byte(text), &a); err != nil {
		return types.Sandbox{}, fmt.Errorf("read the response stored for the idempotency key: %w", err)
	}
	if a.Sandbox == nil {
		return types.Sandbox{}, &wire.NodeError{Kind: wire.KindOfCode[a.Code], Text: a.Text}
	}
	a.Sandbox.Metadata = req.Metadata
	return *a.Sandbox, nil
}

// retryCandidates returns the candidates for a retry. The node of the earlier attempt comes first, unless it was removed from the cluster along
// with its sandboxes. Errors: ErrConflict if it is down.
func retryCandidates(cl *cluster.Cluster, node types.NodeID, candidates []types.NodeID) ([]types.NodeID, error) {
	name, known, down := cl.Nodes.Status(node, time.Now())
	switch {
	case !known:
		return candidates, nil
	case down: // only that node knows the outcome
		return nil, errdefs.WithCode(errdefs.CodeIdempotencyUnknown, errdefs.Conflictf("an earlier request with this idempotency key was sent to node %s, which is down, so its outcome is unknown; "+
			"retry when the node is back or after `cloister node rm %s`, or use a new key", name, name))
	}
	others := slices.DeleteFunc(slices.Clone(candidates), func(n types.NodeID) bool { return n == node })
	return append([]types.NodeID{node}, others...), nil
}

// Pins stores the node, request hash and result for each idempotency key. Pin returns the stored record, and whether it already existed.
type Pins interface {
	Pin(ctx context.Context, p types.Pin, ttl time.Duration) (kept types.Pin, was bool, err error)
	// GetPin returns a key's record. Errors: ErrNotFound.
	GetPin(ctx context.Context, key string) (types.Pin, error)
	ChangePin(ctx context.Context, from, to types.Pin) error
	Unpin(ctx context.Context, key string) error
}
