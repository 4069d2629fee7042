package vms

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// nodeClient calls the VM service and the streaming HTTP endpoints of nodes.
type nodeClient struct {
	cluster *cluster.Cluster
	images  *vmimages.Manager
	service ServiceClient
	reach   func(types.NodeID) (*http.Client, error)
	// transfers merges concurrent uploads of one image to one node.
	transfers flight.Group[imageOnNode, struct{}]
}

type imageOnNode struct {
	node   types.NodeID
	digest string
}

// maxErrorBody limits how much of a node's error response is read, in bytes.
const maxErrorBody = 1 << 10

// call runs an RPC against a node's VM service, with a timeout. Errors: ErrUnavailable, ErrUnsupported if the node is too old for VMs.
func (c *nodeClient) call(ctx context.Context, id types.NodeID, do func(context.Context, vmv1connect.MachineServiceClient) error) error {
	at, ok := c.service(id)
	if !ok {
		return errdefs.Unavailablef("node %s is unreachable; retry when it is back", c.cluster.Nodes.NameOf(id))
	}
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CallDeadline)
	defer cancel()
	err := wire.FromNode(id, do(ctx, at))
	if errors.Is(err, errdefs.ErrUnsupported) {
		err = errdefs.Unsupportedf("node %s does not support VMs: %v", c.cluster.Nodes.NameOf(id), err)
	}
	return err
}

// sendImages uploads the base image and the discs of a VM to a node. Unless charged, they may use the node's reserved-disk.
func (c *nodeClient) sendImages(ctx context.Context, node types.NodeID, v *types.VM, charged bool) error {
	query := ""
	if charged {
		query = "?" + url.Values{"project": {v.Project.String()}}.Encode()
	}
	for _, digest := range v.Images() {
		if err := c.sendImage(ctx, node, digest, query); err != nil {
			return err
		}
	}
	return nil
}

// sendImage uploads an image to a node, unless the node already has it. If the node refuses an upload that another caller started,
// sendImage starts its own.
func (c *nodeClient) sendImage(ctx context.Context, node types.NodeID, digest, query string) error {
	send := func(ctx context.Context) (struct{}, error) {
		resp, err := c.request(ctx, node, http.MethodGet, "/vms/images/"+digest, nil)
		if errors.Is(err, errdefs.ErrNotFound) {
			var file io.ReadCloser
			if file, err = c.images.Open(digest); err != nil {
				return struct{}{}, err
			}
			resp, err = c.request(ctx, node, http.MethodPut, "/vms/images/"+digest+query, file)
		}
		if err != nil {
			return struct{}{}, fmt.Errorf("send image to node %s: %w", c.cluster.Nodes.NameOf(node), err)
		}
		return struct{}{}, resp.Close()
	}
	for {
		if _, first, err := c.transfers.Do(ctx, imageOnNode{node, digest}, send); first || !errors.Is(err, errdefs.ErrExhausted) || ctx.Err() != nil {
			return err
		}
	}
}

// connect opens a bidirectional stream to an endpoint of the VM on v.Node.
func (c *nodeClient) connect(ctx context.Context, v *types.VM, what string, head http.Header) (io.ReadWriteCloser, error) {
	from, to := io.Pipe()
	out, err := c.requestWith(ctx, v.Node, "POST /vms/"+string(v.ID)+"/"+what, head, from)
	if err != nil {
		_ = to.Close() // nothing will be written
		return nil, err
	}
	return stream{out, to}, nil
}

// stream joins a request body and a response body into one connection.
type stream struct {
	io.ReadCloser
	input *io.PipeWriter
}

func (s stream) Write(p []byte) (int, error) { return s.input.Write(p) }

func (s stream) Close() error { return errors.Join(s.input.Close(), s.ReadCloser.Close()) }

// request sends an HTTP request to a node and returns the response body, which the caller must close.
func (c *nodeClient) request(ctx context.Context, node types.NodeID, method, path string, body io.ReadCloser) (io.ReadCloser, error) {
	return c.requestWith(ctx, node, method+" "+path, http.Header{}, body)
}

// requestWith is request with headers. what has the form "METHOD PATH".
func (c *nodeClient) requestWith(ctx context.Context, node types.NodeID, what string, head http.Header, body io.ReadCloser) (io.ReadCloser, error) {
	method, path, _ := strings.Cut(what, " ")
	client, err := c.reach(node)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://node"+path, body)
	if err != nil {
		return nil, err
	}
	req.Header = head
	resp, err := client.Do(req) //nolint:bodyclose // the caller closes it
	if err != nil {
		client.CloseIdleConnections()
		return nil, errdefs.Unavailablef("node %s is unreachable: %v", c.cluster.Nodes.NameOf(node), err)
	}
	respBody := closingBody{resp.Body, client}
	if resp.StatusCode < http.StatusMultipleChoices {
		return respBody, nil
	}
	text, err := io.ReadAll(io.LimitReader(respBody, maxErrorBody))
	return nil, errors.Join(statusError(resp.StatusCode, strings.TrimSpace(string(text))), err, respBody.Close())
}

// closingBody is a response body that also closes the client's connection.
type closingBody struct {
	io.ReadCloser
	client *http.Client
}

func (b closingBody) Close() error {
	err := b.ReadCloser.Close()
	b.client.CloseIdleConnections()
	return err
}

// statusError converts a node's error response to an error of the matching kind.
func statusError(status int, text string) error {
	switch status {
	case http.StatusNotFound:
		return errdefs.NotFoundf("%s", text)
	case http.StatusConflict:
		return errdefs.Conflictf("%s", text)
	case http.StatusBadRequest:
		return errdefs.Invalidf("%s", text)
	case http.StatusInsufficientStorage:
		return errdefs.Exhaustedf("%s", text)
	}
	return errdefs.Unavailablef("the VM's node responded with status %d: %s", status, text)
}
