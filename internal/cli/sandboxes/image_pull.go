package sandboxes

import (
	"context"
	"fmt"
	"io"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// awaitImage shows the progress of the pull that a create from an image name would wait for.
func (sc sandboxCommands) awaitImage(ctx context.Context, cn *clientconn.Conn, template string) error {
	if !imagename.Has(template) {
		return nil
	}
	if t, err := cn.API.GetTemplate(ctx, template); len(t.Tags) > 0 || client.IsDenied(err) { // the create reports its own errors
		return nil
	}
	_, err := templateCommands(sc).pullImage(ctx, cn, template)
	return err
}

// refreshImage implements `template pull` for an image name.
func (tc templateCommands) refreshImage(ctx context.Context, image string) error {
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	b, err := tc.pullImage(ctx, cn, image)
	if err != nil {
		return err
	}
	return tc.Print(b, func(w io.Writer) { command.Row(w, "image "+image+" is cached, and matches its registry") })
}

// pullImage pulls an image and waits for it. An interrupt does not cancel the pull, because other creates may share it.
func (tc templateCommands) pullImage(ctx context.Context, cn *clientconn.Conn, image string) (client.Build, error) {
	started, err := cn.API.PullImage(ctx, client.PullImageRequest{Image: image})
	if err != nil {
		return client.Build{}, cn.Check(err)
	}
	show := command.NewProgress(tc.Err)
	defer show.End()
	var last client.Build
	earlier := true // whether the log is that of an earlier pull
	for b, err := range cn.API.FollowBuild(ctx, started.BuildID) {
		if err != nil {
			return b, cn.Check(err)
		}
		if earlier = earlier && b.State == client.BuildReady; !earlier {
			showBuild(show, &b)
		}
		last = b
	}
	if last.State == client.BuildFailed {
		return last, fmt.Errorf("pull image %s: %s", image, last.Error)
	}
	return last, nil
}
