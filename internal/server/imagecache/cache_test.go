package imagecache_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/secrets"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const python, week = "docker://python:3.13", 7 * 24 * time.Hour

type lab struct {
	*servertest.Cluster
	t *testing.T
}

func inLab(t *testing.T, change func(*server.Config), test func(l lab)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := lab{servertest.NewCluster(t, change), t}
		go l.Images.Run(t.Context())
		go func() { _ = l.Templates.Run(t.Context()) }() // both return when the test ends
		test(l)
	})
}

func digest(letter string) string { return "sha256:" + strings.Repeat(letter, 64) }

func (l lab) want(err, kind error) {
	l.t.Helper()
	if !errors.Is(err, kind) {
		l.t.Fatalf("got %v, want %v", err, kind)
	}
}

func (l lab) create(ctx context.Context, image string) (types.Sandbox, error) {
	by := imagecache.Caller{Role: types.KeySandboxes, MayBuild: func() error { return nil }}
	return l.Sandboxes.Create(ctx, sandboxes.CreateRequest{Template: image, Timeout: time.Hour, Puller: by})
}

// finish completes the node's newest build.
func (l lab) finish(letter, failure string) {
	l.t.Helper()
	synctest.Wait()
	all := l.Node.Requests()
	id := all[len(all)-1].GetBuildId()
	l.Node.FinishBuild(id, digest(letter), failure)
	_, err := l.Templates.GetBuild(l.t.Context(), templates.BuildQuery{ID: id})
	l.want(err, nil)
}

func (l lab) pull(image, letter string) {
	l.t.Helper()
	l.Node.SetTag(image, digest(letter))
	_, err := l.Images.Pull(l.t.Context(), image, types.KeySandboxes)
	l.want(err, nil)
	l.finish(letter, "")
}

// pass lets time pass while the node reports.
func (l lab) pass(d time.Duration) {
	for range d / time.Second {
		<-time.After(time.Second)
		l.want(l.Report(l.t, l.Node, false), nil)
	}
}

func (l lab) wantImage(letter string, builds int) types.Sandbox {
	l.t.Helper()
	box, err := l.create(l.t.Context(), python)
	synctest.Wait()
	if err != nil || box.ImageDigest != digest(letter) || len(l.Node.Requests()) != builds {
		l.t.Fatalf("got %q, %v after %d builds; want the image %s after %d", box.ImageDigest, err, len(l.Node.Requests()), letter, builds)
	}
	return box
}

func (l lab) wantBuilds(image string, want int) {
	l.t.Helper()
	if t, _ := l.Templates.GetTemplate(l.t.Context(), image); len(t.Builds) != want {
		l.t.Fatalf("%s has %d builds, want %d", image, len(t.Builds), want)
	}
}

func TestCreatesWaitForALongPull(t *testing.T) {
	inLab(t, nil, func(l lab) { // its node is too old for lookups
		var all sync.WaitGroup
		for range 2 {
			for _, spelling := range []string{python, "docker://docker.io/library/python:3.13"} {
				all.Go(func() {
					if _, err := l.create(l.t.Context(), spelling); err != nil {
						l.t.Error(err)
					}
				})
			}
		}
		impatient, cancel := context.WithTimeout(l.t.Context(), time.Second)
		defer cancel()
		_, err := l.create(impatient, python)
		l.want(err, errdefs.ErrUnavailable)
		l.pass(70 * time.Second)
		l.finish("a", "")
		all.Wait()
		l.wantImage("a", 1)
	})
}

func TestFailedPullIsReportedAndCollected(t *testing.T) {
	inLab(t, nil, func(l lab) {
		failed := make(chan error)
		go func() { _, err := l.create(l.t.Context(), python); failed <- err }()
		l.finish("a", "broken layer")
		l.want(<-failed, errdefs.ErrConflict)
		l.pass(12 * time.Minute)
		l.wantBuilds(python, 0)
	})
}

func TestDeleteEndsAPull(t *testing.T) {
	inLab(t, nil, func(l lab) {
		failed := make(chan error, 1)
		go func() { _, err := l.create(l.t.Context(), python); failed <- err }()
		synctest.Wait()
		l.want(l.Templates.DeleteTemplate(l.t.Context(), python), nil)
		l.want(<-failed, errdefs.ErrConflict)
	})
}

func TestTagIsFollowedInTheBackground(t *testing.T) {
	inLab(t, nil, func(l lab) {
		l.pull(python, "a")
		l.pass(10 * time.Minute)
		l.wantImage("a", 1)
		l.Node.SetTag(python, "") // the registry fails
		l.pass(10 * time.Minute)
		l.wantImage("a", 1)
		l.Node.SetTag(python, digest("b"))
		l.wantImage("a", 1)
		l.pass(10 * time.Minute)
		l.wantImage("a", 2)
		l.finish("b", "")
		l.wantImage("b", 2)
		l.pass(12 * time.Minute)
		l.wantBuilds(python, 1)
	})
}

func TestLostImageIsPulledAgain(t *testing.T) {
	inLab(t, nil, func(l lab) {
		l.pull(python, "a")
		l.Cluster.Cluster.Images.Set(l.Node.ID, digest("a"), false)
		l.pull(python, "a")
		l.wantImage("a", 2)
	})
}

func TestUnusedImagesAreCollected(t *testing.T) {
	inLab(t, nil, func(l lab) {
		collect := func(after time.Duration, want int) {
			l.t.Helper()
			l.want(l.Images.Collect(l.t.Context(), time.Now().Add(after)), nil)
			l.wantBuilds(python, want)
		}
		l.pull(python, "a")
		box := servertest.MustPause(l.t, l.Cluster, l.wantImage("a", 1).ID)
		collect(2*week, 1)
		l.want(l.Sandboxes.Kill(l.t.Context(), box.ID), nil)
		collect(3*week-time.Hour, 1)
		l.Cluster.Cluster.Restoring.Store(true)
		collect(3*week, 1)
		l.Cluster.Cluster.Restoring.Store(false)
		collect(3*week, 0)
	})
}

func TestIdleImagesMakeWay(t *testing.T) {
	inLab(t, func(cfg *server.Config) { cfg.Limits.MaxObjects = 3 }, func(l lab) { // base is the third
		l.pull("docker://old:1", "a")
		l.pass(time.Second)
		l.pull("docker://new:1", "b")
		l.Node.SetTag(python, digest("c"))
		_, err := l.create(l.t.Context(), python)
		l.want(err, errdefs.ErrExhausted)
		l.pass(10 * time.Minute)
		l.pull(python, "c")
		l.wantBuilds("docker://old:1", 0)
		l.wantBuilds("docker://new:1", 1)
	})
}

func TestOnlyAPullNeedsThePermission(t *testing.T) {
	inLab(t, nil, func(l lab) {
		use := func(ctx context.Context) error {
			_, _, err := l.Images.Resolve(ctx, python, imagecache.Caller{})
			return err
		}
		l.want(use(l.t.Context()), errdefs.ErrDenied)
		l.pull(python, "a")
		l.want(use(l.t.Context()), nil)
		_, err := l.Templates.ChangeTemplate(l.t.Context(), python, templates.TemplateChange{Public: new(true)})
		l.want(err, nil)
		l.want(use(types.InProject(l.t.Context(), "other")), errdefs.ErrDenied)
	})
}

func TestPasswordReachesOnlyItsRegistry(t *testing.T) {
	inLab(t, nil, func(l lab) {
		ctx := l.t.Context()
		_, err := l.Secrets.Create(ctx, "hub", "old", map[string]string{secrets.KeyRegistry: "https://index.docker.io/v1/", secrets.KeyUsername: "ada"})
		l.want(err, nil)
		_, err = l.Secrets.Rotate(ctx, "hub", "new", map[string]string{"note": "rotated"})
		l.want(err, nil)
		_, err = l.Secrets.Value("", "hub", "docker.io")
		l.want(err, errdefs.ErrDenied)
		for sources, want := range map[string]string{"python": "new", "docker.io.example.org/app": "", "python example.org/app": "", "DOCKER.IO:1/app": "", "DOCKER://app": ""} {
			_, _, err := l.Templates.BuildTemplate(ctx, templates.BuildSpec{Name: "app", Recipe: servertest.RecipeFrom(strings.Fields(sources)...)})
			l.want(err, nil)
			l.finish("a", "")
			if all := l.Node.Requests(); all[len(all)-1].GetRegistryPassword() != want {
				l.t.Errorf("%s: want the password %q in %v", sources, want, all[len(all)-1])
			}
		}
		if _, password := l.Secrets.RegistryLogin("other", "docker.io"); password != "" {
			l.t.Error("another project has the password")
		}
	})
}
