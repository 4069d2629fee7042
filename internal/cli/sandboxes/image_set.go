package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Limits of `template pull` for a set of images.
const (
	maxListBytes = 64 << 20
	maxSetImages = 100_000
	maxParallel  = 256
)

// The results for an image of a set.
const (
	imagePulled = "pulled"
	imageCached = "cached"
	imageFailed = "failed"
)

// pulledImage is the result for one image.
type pulledImage struct {
	Image      string `json:"image"`
	Result     string `json:"result"`
	ImageBytes int64  `json:"image_bytes,omitempty"`
	AddedBytes int64  `json:"added_bytes,omitempty"`
	Error      string `json:"error,omitempty"`
}

func (tc templateCommands) readImageList(file string) ([]imagename.Name, error) {
	in := tc.In
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer func() { _ = f.Close() }() // it was only read
		in = f
	}
	raw, err := io.ReadAll(io.LimitReader(in, maxListBytes+1))
	if err != nil {
		return nil, err
	}
	if len(raw) > maxListBytes {
		return nil, fmt.Errorf("%s is larger than %s", file, command.Size(maxListBytes))
	}
	names, titles, err := imagename.ParseList(raw)
	if err != nil || len(names) == 0 {
		return nil, fmt.Errorf("%s: %w", file, cmp.Or(err, errors.New("found no image; expected one name on each line, such as python:3.13")))
	}
	for _, title := range titles {
		_, _ = fmt.Fprintf(tc.Err, "%s: skipping the title or comment %.100q\n", file, title)
	}
	return names, nil
}

// imageSet returns the distinct images of a file and the arguments.
func (tc templateCommands) imageSet(args []string, file string) (set []pulledImage, err error) {
	var names []imagename.Name
	if file != "" {
		if names, err = tc.readImageList(file); err != nil {
			return nil, err
		}
	}
	for _, arg := range args {
		n, err := imagename.ParseListed(arg)
		if err != nil {
			return nil, err
		}
		names = append(names, n)
	}
	seen := map[imagename.Name]bool{}
	for _, n := range names {
		if !seen[n] {
			seen[n], set = true, append(set, pulledImage{Image: n.String()})
		}
	}
	if len(set) > maxSetImages {
		return nil, fmt.Errorf("%d images: a project can have at most %d", len(set), maxSetImages)
	}
	return set, nil
}

// pullSet implements `template pull` for several image names.
func (tc templateCommands) pullSet(ctx context.Context, args []string, file string, parallel int) error {
	if parallel < 1 || parallel > maxParallel {
		return &command.UsageError{Err: fmt.Errorf("--parallel %d: expected 1 to %d", parallel, maxParallel)}
	}
	set, err := tc.imageSet(args, file)
	if err != nil {
		return &command.UsageError{Err: err}
	}
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	p := &setPull{api: cn.API, show: command.NewProgress(tc.Err), total: len(set), counts: map[string]int{}}
	pulls, running := errgroup.WithContext(ctx)
	pulls.SetLimit(parallel)
	for i := 0; i < len(set) && running.Err() == nil; i++ {
		pulls.Go(func() error { return p.pull(running, &set[i]) })
	}
	err = pulls.Wait()
	p.show.End()
	if err != nil || ctx.Err() != nil {
		return cmp.Or(ctx.Err(), cn.Check(err))
	}
	if err := tc.Print(set, func(w io.Writer) { p.summary(w, set) }); err != nil || p.counts[imageFailed] == 0 {
		return err
	}
	return fmt.Errorf("%d of %d images were not pulled; run the command again to retry them", p.counts[imageFailed], len(set))
}

// setPull is the progress of a set.
type setPull struct {
	api   *client.Client
	total int

	mu     sync.Mutex
	show   *command.Progress
	counts map[string]int // by result
	// ended counts the images with a result. done also includes the fractions of the others.
	ended int
	done  float64
}

// pull pulls one image. It returns an error only if the others would fail too.
func (p *setPull) pull(ctx context.Context, im *pulledImage) error {
	fraction, err := p.follow(ctx, im)
	if _, responded := errors.AsType[*client.APIError](err); err != nil && (!responded || client.IsUnauthorized(err)) {
		return err
	} else if err != nil {
		im.Result, im.Error = imageFailed, err.Error()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended++
	p.counts[im.Result]++
	detail := cmp.Or(command.OneLine(im.Error), command.Size(im.ImageBytes))
	p.show.Line(clientconn.Printable(fmt.Sprintf("%d/%d %s %s: %s", p.ended, p.total, im.Result, im.Image, detail)))
	p.advance(1 - fraction)
	return nil
}

// advance requires mu.
func (p *setPull) advance(by float64) {
	p.done += by
	p.show.Update(fmt.Sprintf("pulling %d images", p.total), p.done/float64(p.total))
	p.show.Tick()
}

// follow waits for the result of an image, and returns the progress that it has shown for it.
func (p *setPull) follow(ctx context.Context, im *pulledImage) (fraction float64, err error) {
	before, _ := p.api.GetTemplate(ctx, im.Image) // the pull reports any error that matters
	started, err := p.api.PullImage(ctx, client.PullImageRequest{Image: im.Image})
	if err != nil {
		return 0, err
	}
	if b := current(before); b.ID == started.BuildID && b.State == client.BuildReady {
		im.Result, im.ImageBytes = imageCached, b.ImageBytes
		return 0, nil
	}
	for b, err := range p.api.FollowBuild(ctx, started.BuildID) {
		if err != nil {
			return fraction, err
		}
		p.mu.Lock()
		p.advance(b.Progress - fraction)
		p.mu.Unlock()
		if fraction, im.Result, im.Error = b.Progress, imageFailed, b.Error; b.Result != nil {
			im.Result, im.ImageBytes, im.AddedBytes = imagePulled, b.Result.ImageBytes, b.Result.AddedBytes
		}
	}
	return fraction, nil
}

func (p *setPull) summary(w io.Writer, set []pulledImage) {
	var size, added int64
	for _, im := range set {
		if size, added = size+im.ImageBytes, added+im.AddedBytes; im.Result == imageFailed {
			command.Row(w, imageFailed, im.Image)
		}
	}
	command.Row(w, fmt.Sprintf("%d pulled, %d already cached, %d failed; the images have %s, and this run added %s",
		p.counts[imagePulled], p.counts[imageCached], p.counts[imageFailed], command.Size(size), command.Size(added)))
}
