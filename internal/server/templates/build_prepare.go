package templates

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// prepare resolves the base image, sends the uploads to a node, and starts the build there.
func (bd *builder) prepare(parent context.Context, t task) (err error) {
	ctx, cancel := context.WithTimeout(parent, buildDeadline)
	defer cancel()
	bd.Builds.onCancel(t.build, cancel)
	defer func() {
		if err != nil && errors.Is(ctx.Err(), context.Canceled) && parent.Err() == nil {
			err = errCanceled
		}
	}()
	if err = ctx.Err(); err == nil && t.holdDisk != nil {
		err = bd.Builds.holdDisk(t)
	}
	if err != nil {
		return err
	}
	for {
		began := time.Now()
		if err := bd.dispatch(ctx, t); !bd.cluster.AwaitRestartFor(ctx, t.needs(), began, err) {
			return err
		}
	}
}

// dispatch is one attempt of prepare.
func (bd *builder) dispatch(ctx context.Context, t task) error {
	if t.substitute != nil && len(t.message.GetSources()) > 0 {
		if err := bd.resolveBase(ctx, t); err != nil {
			return err
		}
	}
	ceiling := bd.cluster.Ceilings.Of(bd.Builds.get(t.build).project) // it may have changed while the build was queued
	t.message.Egress = wire.EgressToWire(ceiling.Narrow(wire.EgressFromWire(t.message.GetEgress())))
	node, err := bd.place(ctx, &t)
	if err == nil {
		err = bd.awaitRoom(ctx, node, t.build, t.project())
	}
	if err != nil {
		return err
	}
	if err := bd.sendFiles(ctx, node, t); err != nil {
		return err
	}
	if err := bd.sendBase(ctx, node, t); err != nil {
		return err
	}
	return bd.send(ctx, node, t.message)
}

func (t *task) project() types.Project { return types.ParseProject(t.message.GetCache()) }

// needs returns roughly what a build needs from a node.
func (t *task) needs() scheduler.Request {
	return scheduler.Request{Project: t.project(), Image: t.message.GetBaseImageDigest()}
}

// sendBase has a node fetch the base image of a build, if it lacks it.
func (bd *builder) sendBase(ctx context.Context, node types.NodeID, t task) error {
	digest := t.message.GetBaseImageDigest()
	if !bd.cluster.Images.Lacks(node, digest) {
		return nil
	}
	all, err := bd.Select(ctx, Using(digest))
	if err != nil {
		return fmt.Errorf("find the base template: %w", err)
	}
	owner := t.template // a node retains an image only for a template
	if len(all) > 0 {
		owner = all[len(all)-1].ID
	}
	return bd.cluster.Fetch(ctx, node, &agentv1.FetchRequest{ImageDigest: digest, TemplateId: string(owner), Project: t.project().String()})
}

// send starts a build on a node and records the node.
func (bd *builder) send(ctx context.Context, node types.NodeID, msg *agentv1.BuildRequest) error {
	agent, err := bd.cluster.Agent(node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, bd.cluster.Limits.CallDeadline)
	defer cancel()
	resp, err := agent.Build(ctx, msg)
	if err != nil {
		return wire.FromNode(node, err)
	}
	if got := resp.GetBuildId(); got != msg.GetBuildId() {
		return errdefs.Conflictf("the template is already being built, as build %s", got)
	}
	bd.Builds.set(msg.GetBuildId(), node)
	return nil
}

// resolveBase replaces a build's sources with an image digest. It uses the substitute if the sources are unavailable, and reports that in
// the build log.
func (bd *builder) resolveBase(ctx context.Context, t task) error {
	msg := t.message
	bd.Builds.log(t.build, "base")
	node, err := bd.nodeFor(msg)
	if err != nil {
		return err
	}
	b, err := bd.tryBase(ctx, node, t)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil && bd.cluster.Nodes.IsRestarting(node): // the image may well be available
		return err
	case err == nil && b.State == types.BuildReady:
		bd.cluster.Images.Set(node, b.Result.ImageDigest, true)
		msg.BaseImageDigest, msg.BaseGuest, msg.BaseConfig = b.Result.ImageDigest, wire.GuestToWire(b.Result.Guest), wire.ConfigToWire(&b.Result)
	default:
		why := b.Error
		if err != nil {
			why = err.Error()
		}
		bd.Builds.log(t.build, "base", logEntry("warn", fmt.Sprintf(
			"image %s is unavailable (%s): starting from this cluster's own template %q instead", msg.GetSources()[0], why, DefaultTemplate)))
		msg.BaseImageDigest, msg.BaseGuest, msg.BaseConfig = t.substitute.ImageDigest, wire.GuestToWire(t.substitute.Guest), wire.ConfigToWire(t.substitute)
	}
	msg.Sources = nil
	return nil
}

// tryBase builds only the base image on a node, and copies that output to the build log.
func (bd *builder) tryBase(ctx context.Context, node types.NodeID, t task) (Build, error) {
	try := &agentv1.BuildRequest{
		TemplateId: baseImageOwner, BuildId: NewBuildID(), Sources: t.message.GetSources(),
		RegistryUsername: t.message.GetRegistryUsername(), RegistryPassword: t.message.GetRegistryPassword(),
		InstallTools: t.message.GetInstallTools(), Resources: t.message.GetResources(), Cache: t.message.GetCache(),
		Engine: t.message.GetEngine(), Shared: t.message.GetShared(),
	}
	if err := bd.send(ctx, node, try); err != nil {
		return Build{}, err
	}
	query := &agentv1.GetBuildRequest{BuildId: try.GetBuildId(), Wait: durationpb.New(followWait)}
	for {
		b, err := bd.buildAt(ctx, node, query)
		if err != nil {
			bd.cancelTry(ctx, node, try.GetBuildId())
			return Build{}, err
		}
		query.Offset += int32(len(b.Entries)) //nolint:gosec // a bounded log
		if b.State == types.BuildFailed {     // the user's build continues with the substitute and logs the reason
			b.Entries = slices.DeleteFunc(b.Entries, func(e wire.LogEntry) bool { return e.Level == "error" })
		}
		bd.Builds.log(t.build, "base", b.Entries...)
		if b.ended() {
			return b, nil
		}
	}
}

// cancelTry cancels a base image build whose result is no longer needed.
func (bd *builder) cancelTry(ctx context.Context, node types.NodeID, id string) {
	agent, err := bd.cluster.Agent(node)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), bd.cluster.Limits.CallDeadline)
	defer cancel()
	_, _ = agent.CancelBuild(ctx, &agentv1.CancelBuildRequest{BuildId: id}) // otherwise it just runs to completion
}

// filesOf returns the distinct uploads that the steps copy from.
func filesOf(steps []recipe.Step) []string {
	var out []string
	for _, s := range steps {
		if s.HasUpload() && !slices.Contains(out, s.FilesHash) {
			out = append(out, s.FilesHash)
		}
	}
	return out
}

// pinInputs protects uploads and a base build from deletion until release is called.
func (bd *builder) pinInputs(files []string, base string) (release func(), err error) {
	var held []string
	bd.pins.add(base, 1)
	release = func() {
		bd.pins.add(base, -1)
		for _, f := range held {
			bd.uploads.files.Unpin(f)
		}
	}
	for _, f := range files {
		if err := bd.uploads.files.Pin(f); err != nil {
			release()
			return nil, err
		}
		held = append(held, f)
	}
	return release, nil
}

// sendFiles sends a node the uploads that a build needs and the node lacks.
func (bd *builder) sendFiles(ctx context.Context, node types.NodeID, t task) error {
	if len(t.files) == 0 {
		return nil
	}
	bd.Builds.log(t.build, "files")
	for _, hash := range t.files {
		if err := bd.sendFile(ctx, node, t.project(), hash); err != nil {
			return fmt.Errorf("send files %s to node %s: %w", hash, node, err)
		}
	}
	return nil
}

const (
	// filePart is the chunk size for sending a file to a node.
	filePart = 1 << 20
	// maxFileTries limits retries while another build sends the same file to the node.
	maxFileTries = 120
	// fileVerifyTimeout is how long a node may take to verify a complete file.
	fileVerifyTimeout = 10 * time.Minute
)

func (bd *builder) sendFile(ctx context.Context, node types.NodeID, p types.Project, hash string) error {
	f, err := os.Open(bd.uploads.files.Path(hash))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read only
	info, err := f.Stat()
	if err != nil {
		return err
	}
	for range maxFileTries {
		var alone bool
		alone, err = bd.sendFrom(ctx, node, p, hash, io.NewSectionReader(f, 0, info.Size()))
		// Chunks from two builds may have corrupted the file. The node then discards it, and the retry sends all of it.
		mixed := errors.Is(err, errdefs.ErrInvalid) && !alone
		if !errors.Is(err, errdefs.ErrConflict) && !mixed || ctx.Err() != nil {
			return err
		}
		retry.Wait(ctx, retryAfter)
	}
	return err
}

// sendFrom sends the part of a file that the node lacks, and reports whether it started from the beginning.
func (bd *builder) sendFrom(ctx context.Context, node types.NodeID, p types.Project, hash string, f *io.SectionReader) (alone bool, err error) {
	there, err := bd.putFile(ctx, node, &agentv1.PutFileRequest{Hash: hash})
	if err != nil || there.GetComplete() {
		return true, err
	}
	alone = there.GetBytes() == 0
	part := make([]byte, filePart)
	for at := there.GetBytes(); ; {
		n, err := f.ReadAt(part, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return alone, err
		}
		last := at+int64(n) >= f.Size()
		_, err = bd.putFile(ctx, node, &agentv1.PutFileRequest{Hash: hash, Offset: at, Data: part[:n], Complete: last, Project: p.String()})
		if err != nil || last {
			return alone, err
		}
		at += int64(n)
	}
}

func (bd *builder) putFile(ctx context.Context, node types.NodeID, req *agentv1.PutFileRequest) (*agentv1.PutFileResponse, error) {
	agent, err := bd.cluster.Agent(node)
	if err != nil {
		return nil, err
	}
	deadline := bd.cluster.Limits.CallDeadline
	if req.GetComplete() {
		deadline = fileVerifyTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, deadline)
	defer cancel()
	resp, err := agent.PutFile(ctx, req)
	return resp, wire.FromNode(node, err)
}
