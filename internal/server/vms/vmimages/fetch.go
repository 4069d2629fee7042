package vmimages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/envproxy"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/vms/catalog"
)

const (
	// workPrefix starts the names of temporary files.
	workPrefix = ".work-"
	// maxFetched limits the size of a download, in bytes.
	maxFetched = 64 << 30
	// responseTimeout limits the wait for response headers, and idleTimeout the wait for more of the body.
	responseTimeout, idleTimeout = time.Minute, time.Minute
	// failedRetention is how long a failed import stays in the list.
	failedRetention = time.Hour
	// maxJobs limits concurrent fetches and builds. One project gets up to half.
	maxJobs = 32
	// maxFailed limits the failed images that are listed for one project.
	maxFailed = 100
	// jobTimeout limits a fetch or a build, including decompression.
	jobTimeout = 6 * time.Hour
)

// job is a running or failed import. jobs.mu guards it.
type job struct {
	image       types.DiskImage
	done, total int64
	err         error
	finishedAt  time.Time
	stop        context.CancelFunc
}

// jobs tracks the imports of this process. mu is only held briefly.
type jobs struct {
	running sync.WaitGroup

	mu  sync.Mutex
	all map[string]*job
	// active counts the running jobs, including canceled ones that have not returned yet. activeIn counts them by project.
	active   int
	activeIn map[types.Project]int
}

func (js *jobs) add(key string, j *job) error {
	js.mu.Lock()
	defer js.mu.Unlock()
	if old := js.all[key]; old != nil && old.err == nil {
		return errdefs.Conflictf("image %s is already being imported", j.image.Name)
	}
	p := j.image.Project
	if !cluster.WithinShare(js.activeIn[p], js.active, maxJobs) {
		return errdefs.Exhaustedf("project %s is importing %d images, which is its share of the cluster; retry when an import has finished", p, js.activeIn[p])
	}
	js.pruneFailed(p)
	js.active++
	js.activeIn[p]++
	js.all[key] = j
	return nil
}

// pruneFailed drops old failures, so that a project stays within maxFailed after one more. It requires mu.
func (js *jobs) pruneFailed(p types.Project) {
	var own []string
	for key, j := range js.all {
		switch {
		case j.err == nil:
		case time.Since(j.finishedAt) > failedRetention:
			delete(js.all, key)
		case j.image.Project == p:
			own = append(own, key)
		}
	}
	slices.SortFunc(own, func(a, b string) int { return js.all[b].finishedAt.Compare(js.all[a].finishedAt) })
	for _, key := range own[min(len(own), maxFailed-1):] {
		delete(js.all, key)
	}
}

func (js *jobs) finish(key string, j *job, err error) {
	js.mu.Lock()
	defer js.mu.Unlock()
	js.active--
	if js.activeIn[j.image.Project]--; js.activeIn[j.image.Project] == 0 {
		delete(js.activeIn, j.image.Project)
	}
	j.err, j.finishedAt = err, time.Now()
	if err == nil && js.all[key] == j {
		delete(js.all, key)
	}
}

// stop cancels a running job or deletes a failed one. It reports whether the job existed.
func (js *jobs) stop(key string) bool {
	js.mu.Lock()
	defer js.mu.Unlock()
	j := js.all[key]
	if j != nil {
		j.stop()
		delete(js.all, key)
	}
	return j != nil
}

func (j *job) status() Image {
	out := Image{DiskImage: j.image, State: Importing}
	if j.err != nil {
		out.State, out.Reason = Failed, j.err.Error()
	}
	if j.total > 0 {
		out.Progress = float64(j.done) / float64(j.total)
	}
	return out
}

func (js *jobs) get(key string) (Image, bool) {
	js.mu.Lock()
	defer js.mu.Unlock()
	j := js.all[key]
	if j == nil {
		return Image{}, false
	}
	return j.status(), true
}

func (js *jobs) list(scope types.Scope) []Image {
	js.mu.Lock()
	defer js.mu.Unlock()
	var out []Image
	for _, j := range js.all {
		if scope.Sees(j.image.Project) {
			out = append(out, j.status())
		}
	}
	slices.SortFunc(out, func(a, b Image) int { return cmp.Or(cmp.Compare(a.Project, b.Project), cmp.Compare(a.Name, b.Name)) })
	return out
}

// Run deletes the temporary files of an earlier process. When ctx is canceled, it cancels all imports and waits for them.
func (im *Manager) Run(ctx context.Context) {
	left, _ := filepath.Glob(filepath.Join(im.cfg.Dir, workPrefix+"*")) // the pattern is well-formed
	for _, path := range left {
		if info, err := os.Stat(path); err == nil && info.ModTime().Before(im.cluster.Started) {
			_ = os.RemoveAll(path) // the next start tries again
		}
	}
	<-ctx.Done()
	im.imports.mu.Lock()
	for _, j := range im.imports.all {
		j.stop()
	}
	im.imports.mu.Unlock()
	im.imports.running.Wait()
}

// fetch starts an import from a URL.
func (im *Manager) fetch(ctx context.Context, out *types.DiskImage, req *Request) (Image, error) {
	file, err := im.newRemote(req.URL, req.Anywhere)
	if err != nil {
		return Image{}, err
	}
	write := func(ctx context.Context, j *job, to io.Writer) error { return im.get(ctx, j, file, to) }
	if req.Checksums != "" {
		sums, err := im.newRemote(req.Checksums, req.Anywhere)
		if err != nil {
			return Image{}, err
		}
		write = func(ctx context.Context, j *job, to io.Writer) error { return im.getVerified(ctx, j, file, sums, to) }
	}
	return im.startJob(ctx, out, func(ctx context.Context, j *job) error { return im.importStream(ctx, j, write) })
}

// remote is a URL with the rules for connecting to it.
type remote struct {
	url   *url.URL
	rules safedial.Rules
}

func (im *Manager) newRemote(text string, anywhere bool) (remote, error) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return remote{}, errdefs.Invalidf("URL %.200q: must start with https:// or http://", text)
	}
	if anywhere {
		return remote{u, safedial.Rules{Allowed: []string{u.Host, u.Hostname()}}}, nil
	}
	return remote{u, im.cfg.Outbound}, nil
}

// get is download with the URL in its error, without credentials or query.
func (im *Manager) get(ctx context.Context, j *job, from remote, to io.Writer) error {
	if err := im.download(ctx, j, from.url, from.rules, to); err != nil {
		return fmt.Errorf("fetch %s://%s%s: %w", from.url.Scheme, from.url.Host, from.url.Path, err)
	}
	return nil
}

// maxChecksums limits a list of checksums, in bytes.
const maxChecksums = 1 << 20

// getVerified is get for a file that must match its entry in a list of checksums.
func (im *Manager) getVerified(ctx context.Context, j *job, file, sums remote, to io.Writer) error {
	var list strings.Builder
	limit := progressFunc(func(n int) error {
		if list.Len()+n > maxChecksums {
			return errdefs.Invalidf("the list of checksums is larger than %s", types.FormatBytes(maxChecksums))
		}
		return nil
	})
	if err := im.get(ctx, &job{}, sums, io.MultiWriter(limit, &list)); err != nil {
		return err
	}
	verifier, err := catalog.NewVerifier(list.String(), filepath.Base(file.url.Path))
	if err != nil {
		return err
	}
	if err := im.get(ctx, j, file, io.MultiWriter(to, verifier)); err != nil {
		return err
	}
	return verifier.Check()
}

// startJob runs an import in the background, and returns its initial state.
func (im *Manager) startJob(ctx context.Context, out *types.DiskImage, do func(context.Context, *job) error) (Image, error) {
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), jobTimeout)
	j, key := &job{image: *out, stop: stop}, out.Project.NameKey(out.Name)
	if err := im.imports.add(key, j); err != nil {
		stop()
		return Image{}, err
	}
	shown := j.status()
	im.imports.running.Go(func() {
		defer stop()
		err := do(ctx, j)
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = errdefs.Unavailablef("the import did not finish within %v", jobTimeout)
		}
		if err != nil {
			im.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "image import failed", slog.String("name", out.Name), cluster.ErrAttr(err))
		}
		im.imports.finish(key, j, err)
	})
	return shown, nil
}

// importStream creates an image from the bytes that write produces.
func (im *Manager) importStream(ctx context.Context, j *job, write func(context.Context, *job, io.Writer) error) error {
	f, err := os.CreateTemp(im.cfg.Dir, workPrefix)
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // a successful import has another link to it
	space := im.newScratch(ctx)
	defer space.release()
	to := io.MultiWriter(progressFunc(func(n int) error { return space.take(int64(n)) }), f)
	if err := errors.Join(write(ctx, j, to), f.Close()); err != nil {
		return err
	}
	out := j.image
	return im.importFile(ctx, &out, f.Name(), space)
}

// download writes the content of a URL to a writer.
func (im *Manager) download(ctx context.Context, j *job, u *url.URL, rules safedial.Rules, to io.Writer) error {
	transport := &http.Transport{Proxy: envproxy.For, ForceAttemptHTTP2: true, TLSHandshakeTimeout: responseTimeout, ResponseHeaderTimeout: responseTimeout, DisableCompression: true}
	rules.Guard(transport, responseTimeout)
	defer transport.CloseIdleConnections()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // only read
	if resp.StatusCode != http.StatusOK {
		return errdefs.Unavailablef("the server responded with %s", resp.Status)
	}
	silent := time.AfterFunc(idleTimeout, func() { cancel(errdefs.Unavailablef("no data received for %v", idleTimeout)) })
	defer silent.Stop()
	n, err := io.Copy(to, io.TeeReader(io.LimitReader(resp.Body, maxFetched+1), progressFunc(func(n int) error {
		silent.Reset(idleTimeout)
		im.imports.mu.Lock()
		j.done, j.total = j.done+int64(n), resp.ContentLength
		im.imports.mu.Unlock()
		return nil
	})))
	switch {
	case err != nil:
		return cmp.Or(context.Cause(ctx), err)
	case n > maxFetched:
		return errdefs.Invalidf("the file is larger than %d GiB", maxFetched>>30)
	}
	return nil
}

// progressFunc is a writer that is called with the length of each write.
type progressFunc func(n int) error

// Write implements io.Writer.
func (f progressFunc) Write(p []byte) (int, error) { return len(p), f(len(p)) }
