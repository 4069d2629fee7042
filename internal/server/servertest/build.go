package servertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

// builds is a fake node's builds and uploaded files.
type builds struct {
	byID   map[string]*agentv1.GetBuildResponse
	asked  []*agentv1.BuildRequest
	pushed []*agentv1.PushRequest
	files  map[string]*file
	// said has the responses of DescribeImage, by source and by digest.
	said map[string]*agentv1.DescribeImageResponse
	// tags has the registry's digest for each image name. Until SetTag is called, the node is too old to look them up.
	tags map[string]string
	// refs has the templates for which the node has built each image.
	refs map[string][]string
	// layers are those of every image in the registry. hasLayers means that the node has cached them.
	layers    []*agentv1.ImageLayer
	hasLayers bool
	// unreachable makes every build from a registry fail immediately.
	unreachable bool
}

type file struct {
	data     []byte
	complete bool
}

func newBuilds() builds {
	return builds{
		refs: make(map[string][]string), byID: make(map[string]*agentv1.GetBuildResponse), files: make(map[string]*file),
		said: make(map[string]*agentv1.DescribeImageResponse),
	}
}

// NodeBuilds implements the build calls of a fake node.
type NodeBuilds struct {
	agentv1connect.UnimplementedAgentServiceHandler
	*nodeState
	builds builds
}

// Requests returns the build requests that the node received.
func (nb *NodeBuilds) Requests() []*agentv1.BuildRequest {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	return append([]*agentv1.BuildRequest(nil), nb.builds.asked...)
}

// Pushed returns the push requests that the node received.
func (nb *NodeBuilds) Pushed() []*agentv1.PushRequest {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	return append([]*agentv1.PushRequest(nil), nb.builds.pushed...)
}

// File returns the received content of a file, and whether it is complete.
func (nb *NodeBuilds) File(hash string) (string, bool) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	f := nb.builds.files[hash]
	if f == nil {
		return "", false
	}
	return string(f.data), f.complete
}

// FailRegistry makes builds from a registry fail, as they do without a network.
func (nb *NodeBuilds) FailRegistry() {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	nb.builds.unreachable = true
}

// Build implements agent.v1. The build runs until FinishBuild.
func (nb *NodeBuilds) Build(_ context.Context, req *agentv1.BuildRequest) (*agentv1.BuildResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if nb.err != nil {
		return nil, nb.err
	}
	nb.builds.asked = append(nb.builds.asked, req)
	b := begun("fetching")
	b.Source = strings.Join(req.GetSources()[:min(1, len(req.GetSources()))], "")
	b.Config = &agentv1.ImageConfig{Source: b.Source}
	nb.builds.byID[req.GetBuildId()] = b
	if nb.builds.unreachable && len(req.GetSources()) > 0 {
		b.State, b.Error, b.FailedStep = agentv1.BuildState_BUILD_STATE_FAILED, "no such host", "base"
		b.Entries = append(b.Entries, &agentv1.LogEntry{Time: timestamppb.Now(), Level: "error", Message: "build failed: no such host"})
	}
	return &agentv1.BuildResponse{BuildId: req.GetBuildId()}, nil
}

func begun(step string) *agentv1.GetBuildResponse {
	return &agentv1.GetBuildResponse{
		State: agentv1.BuildState_BUILD_STATE_BUILDING, Step: "fetch", Progress: 0.25,
		Entries: []*agentv1.LogEntry{{Time: timestamppb.Now(), Level: "info", Message: step}},
	}
}

// SetTag sets the digest that the registry has for an image name.
func (nb *NodeBuilds) SetTag(image, digest string) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if nb.builds.tags == nil {
		nb.builds.tags = make(map[string]string)
	}
	nb.builds.tags[image] = digest
}

// ResolveImage implements agent.v1.
func (nb *NodeBuilds) ResolveImage(_ context.Context, req *agentv1.ResolveImageRequest) (*agentv1.ResolveImageResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	digest := nb.builds.tags[req.GetSource()]
	switch {
	case nb.builds.tags == nil:
		return nil, connect.NewError(connect.CodeUnimplemented, errors.New("404 Not Found"))
	case digest == "":
		return nil, connect.NewError(connect.CodeNotFound, errors.New("the registry has no such image"))
	}
	return &agentv1.ResolveImageResponse{Digest: digest, Layers: nb.builds.layers}, nil
}

// SetLayers gives the registry's images a layer, which the node has cached or lacks.
func (nb *NodeBuilds) SetLayers(cached bool) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	nb.builds.layers, nb.builds.hasLayers = []*agentv1.ImageLayer{{Digest: "sha256:1a", Bytes: 1}}, cached
}

// EstimatePull implements agent.v1.
func (nb *NodeBuilds) EstimatePull(context.Context, *agentv1.EstimatePullRequest) (*agentv1.EstimatePullResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if nb.builds.hasLayers {
		return &agentv1.EstimatePullResponse{}, nil
	}
	return &agentv1.EstimatePullResponse{DownloadBytes: 1}, nil
}

// SetResult sets fields of a build's result. Call it before FinishBuild.
func (nb *NodeBuilds) SetResult(id string, fields *agentv1.GetBuildResponse) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	proto.Merge(nb.builds.byID[id], fields)
}

// SetDescription sets the response of DescribeImage for a source or digest.
func (nb *NodeBuilds) SetDescription(what string, said *agentv1.DescribeImageResponse) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	nb.builds.said[what] = said
}

// DescribeImage implements agent.v1.
func (nb *NodeBuilds) DescribeImage(_ context.Context, req *agentv1.DescribeImageRequest) (*agentv1.DescribeImageResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if said := nb.builds.said[strings.Join(append(req.GetSources(), req.GetImageDigest()), "")]; said != nil {
		return said, nil
	}
	return nil, connect.NewError(connect.CodeNotFound, fmt.Errorf("nothing is said of %q and %q", req.GetSources(), req.GetImageDigest()))
}

// Push implements agent.v1. The push runs until FinishBuild.
func (nb *NodeBuilds) Push(_ context.Context, req *agentv1.PushRequest) (*agentv1.PushResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if nb.err != nil {
		return nil, nb.err
	}
	nb.builds.pushed = append(nb.builds.pushed, req)
	nb.builds.byID[req.GetBuildId()] = begun("pushing")
	return &agentv1.PushResponse{}, nil
}

// PutFile implements agent.v1.
func (nb *NodeBuilds) PutFile(_ context.Context, req *agentv1.PutFileRequest) (*agentv1.PutFileResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if nb.err != nil {
		return nil, nb.err
	}
	f := nb.builds.files[req.GetHash()]
	if f == nil {
		f = &file{}
		nb.builds.files[req.GetHash()] = f
	}
	if len(req.GetData()) > 0 {
		if req.GetOffset() != int64(len(f.data)) {
			return nil, connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("offset %d: want %d", req.GetOffset(), len(f.data)))
		}
		f.data = append(f.data, req.GetData()...)
		f.complete = req.GetComplete()
	}
	return &agentv1.PutFileResponse{Bytes: int64(len(f.data)), Complete: f.complete}, nil
}

// CancelBuild implements agent.v1.
func (nb *NodeBuilds) CancelBuild(_ context.Context, req *agentv1.CancelBuildRequest) (*agentv1.CancelBuildResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	b, ok := nb.builds.byID[req.GetBuildId()]
	if !ok {
		return nil, connect.NewError(connect.CodeNotFound, fmt.Errorf("build %s is not here", req.GetBuildId()))
	}
	if b.GetState() != agentv1.BuildState_BUILD_STATE_BUILDING {
		return nil, connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("build %s has ended", req.GetBuildId()))
	}
	b.State, b.Error = agentv1.BuildState_BUILD_STATE_FAILED, "cancelled"
	return &agentv1.CancelBuildResponse{}, nil
}

// AppendLog appends lines to a build's log.
func (nb *NodeBuilds) AppendLog(id string, lines ...string) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	for _, l := range lines {
		nb.builds.byID[id].Entries = append(nb.builds.byID[id].Entries, &agentv1.LogEntry{Time: timestamppb.Now(), Level: "debug", Message: l})
	}
}

// SaveBuild gives a build a memory checkpoint and guest settings. Call it before FinishBuild.
func (nb *NodeBuilds) SaveBuild(id string, guest *agentv1.GuestSettings) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	b := nb.builds.byID[id]
	b.Guest = guest
	b.Checkpoint = &agentv1.Checkpoint{Id: id, Kind: agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY, Bytes: 7 << 20}
}

// SetImageUser gives the image of a build a USER. Without one, the build is that of a node before 0.5.
func (nb *NodeBuilds) SetImageUser(id, user string) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	nb.builds.byID[id].Config.User = user
}

// FinishBuild completes a build. It succeeds if failure is empty.
func (nb *NodeBuilds) FinishBuild(id, digest, failure string) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	b := nb.builds.byID[id]
	b.State, b.Progress, b.ImageDigest, b.ImageBytes, b.Error = agentv1.BuildState_BUILD_STATE_READY, 1, digest, cmp.Or(b.GetImageBytes(), 1<<20), failure
	for _, req := range nb.builds.asked {
		if req.GetBuildId() == id && failure == "" {
			nb.builds.refs[digest] = append(nb.builds.refs[digest], req.GetTemplateId())
		}
	}
	if failure != "" {
		b.State = agentv1.BuildState_BUILD_STATE_FAILED
	}
	b.Entries = append(b.Entries, &agentv1.LogEntry{Time: timestamppb.Now(), Level: "info", Message: "done"})
}

// ForgetBuilds drops all builds, as a restart does.
func (nb *NodeBuilds) ForgetBuilds() {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	clear(nb.builds.byID)
}

// GetBuild implements agent.v1. It waits if there is nothing new.
func (nb *NodeBuilds) GetBuild(ctx context.Context, req *agentv1.GetBuildRequest) (*agentv1.GetBuildResponse, error) {
	until := time.NewTimer(req.GetWait().AsDuration())
	defer until.Stop()
	look := time.NewTicker(time.Millisecond)
	defer look.Stop()
	for {
		b, err := nb.buildNow(req)
		if err != nil || len(b.GetEntries()) > 0 || b.GetState() != agentv1.BuildState_BUILD_STATE_BUILDING {
			return b, err
		}
		select {
		case <-ctx.Done():
			return nil, connect.NewError(connect.CodeCanceled, ctx.Err())
		case <-until.C:
			return b, nil
		case <-look.C:
		}
	}
}

func (nb *NodeBuilds) buildNow(req *agentv1.GetBuildRequest) (*agentv1.GetBuildResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	if nb.err != nil {
		return nil, nb.err
	}
	b, ok := nb.builds.byID[req.GetBuildId()]
	if !ok {
		return nil, connect.NewError(connect.CodeNotFound, fmt.Errorf("build %s is not here", req.GetBuildId()))
	}
	c, _ := proto.Clone(b).(*agentv1.GetBuildResponse) // of the same type
	c.EntriesTotal = int32(len(c.Entries))             //nolint:gosec // a test's few
	c.Entries = c.Entries[min(int(req.GetOffset()), len(c.Entries)):]
	if limit := int(req.GetLimit()); limit > 0 {
		c.Entries = c.Entries[:min(limit, len(c.Entries))]
	}
	return c, nil
}

// RemoveTemplate implements agent.v1.
func (nb *NodeBuilds) RemoveTemplate(_ context.Context, req *agentv1.RemoveTemplateRequest) (*agentv1.RemoveTemplateResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	nb.removed = append(nb.removed, req.GetImageDigest())
	nb.builds.refs[req.GetImageDigest()] = slices.DeleteFunc(nb.builds.refs[req.GetImageDigest()], func(id string) bool { return id == req.GetTemplateId() })
	return &agentv1.RemoveTemplateResponse{}, nb.err
}

// ListTemplateImages implements agent.v1.
func (nb *NodeBuilds) ListTemplateImages(context.Context, *agentv1.ListTemplateImagesRequest) (*agentv1.ListTemplateImagesResponse, error) {
	nb.mu.Lock()
	defer nb.mu.Unlock()
	resp := &agentv1.ListTemplateImagesResponse{}
	for digest, ids := range nb.builds.refs {
		if len(ids) > 0 {
			resp.Images = append(resp.Images, &agentv1.TemplateImage{Digest: digest, TemplateIds: slices.Clone(ids)})
		}
	}
	return resp, nb.err
}
