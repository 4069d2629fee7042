package migration_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/restore"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const appImage = "sha256:fa99"

// bucketCluster is an upgraded cluster with a bucket. Its only node has base and the template app.
type bucketCluster struct {
	*servertest.Cluster
	t    *testing.T
	dir  string
	stop func()
	// placement is the setting template-placement.
	placement int
}

func withBucketCluster(t *testing.T, name string, test func(c *bucketCluster)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := &bucketCluster{t: t, dir: t.TempDir(), stop: func() {}}
			c.Cluster = servertest.NewCluster(t, nil)
			c.build("app")
			c.restart()
			test(c)
		})
	})
}

func (c *bucketCluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *bucketCluster) build(name string) {
	servertest.Sleep(time.Second) // so that it is the newest
	servertest.MustBuild(c.t, c.Cluster, name, appImage)
	c.Node.SetImages(servertest.BaseDigest, appImage)
}

func (c *bucketCluster) restart() {
	c.stop()
	c.Restart(c.t, func(cfg *server.Config) {
		cfg.Limits.Bucket, cfg.Limits.TemplatePlacement, cfg.Dir = true, c.placement, c.dir
	})
	c.Join(c.t, c.Node)
	c.stop = servertest.RunServer(c.t, c.Server)
}

func (c *bucketCluster) wait() { servertest.Advance(c.t, c.Cluster, time.Minute, c.Node) }

// fill leaves the node low on disk space for a minute.
func (c *bucketCluster) fill() {
	c.Node.MaxImages = 1
	c.wait()
	c.Node.MaxImages = 0
}

// want waits, and checks where app's image is.
func (c *bucketCluster) want(onNode bool, copies int) {
	c.t.Helper()
	c.wait()
	images, stored := c.Node.Images(), c.Agents.ImageCopies()
	if !slices.Contains(images, servertest.BaseDigest) || slices.Contains(images, appImage) != onNode || len(stored) != copies {
		c.t.Fatalf("the node has %v and the bucket %v; want base, app: %v, and %d copies", images, stored, onNode, copies)
	}
}

func (c *bucketCluster) create() error {
	_, err := c.Sandboxes.Create(c.t.Context(), sandboxes.CreateRequest{Template: "app", Timeout: time.Hour})
	return err
}

func (c *bucketCluster) place() error {
	_, err := c.Templates.ChangeTemplate(c.t.Context(), "app", templates.TemplateChange{Placement: new("1")})
	return err
}

func (c *bucketCluster) push(node types.NodeID) error {
	_, _, err := c.Templates.PushTemplate(c.t.Context(), templates.PushRequest{Template: "app", Destination: "registry.test/app", Node: node})
	return err
}

func TestDefaultPlacementYieldsToTheBucket(t *testing.T) {
	withBucketCluster(t, "two copies", func(c *bucketCluster) {
		c.placement = 2
		c.restart()
		c.wait()
		c.Node.MaxImages = 1
		_, err := c.Migration.MakeRoom(c.t.Context(), c.Node.ID, 1, true)
		c.check(err)
		c.Node.MaxImages = 0
		c.want(false, 1)
		c.check(c.create())
		c.want(true, 1)
	})
}

func TestImageReturnsFromBucket(t *testing.T) {
	users := map[string]func(*bucketCluster) error{
		"create": (*bucketCluster).create, "placement": (*bucketCluster).place,
		"push":   func(c *bucketCluster) error { return c.push("") },
		"bundle": func(c *bucketCluster) error { return c.push(c.Node.ID) },
		"build": func(c *bucketCluster) error {
			_, _, err := c.Templates.BuildTemplate(c.t.Context(), templates.BuildSpec{Name: "child", Recipe: templates.Recipe{FromTemplate: "app"}})
			return err
		},
	}
	for when, event := range map[string]func(*bucketCluster){
		"the eviction": func(*bucketCluster) {},
		"a restart":    (*bucketCluster).restart,
		"a restore": func(c *bucketCluster) {
			c.check(restore.Mark(c.dir, time.Now()))
			c.restart()
			c.wait()
			if st, err := c.Restore.Status(c.t.Context()); err != nil || len(st.Differences) > 0 {
				c.t.Errorf("restore status: %+v, %v", st, err)
			}
		},
	} {
		for name, use := range users {
			withBucketCluster(t, name+" after "+when, func(c *bucketCluster) {
				c.fill()
				c.want(false, 1)
				event(c)
				c.check(use(c))
				c.want(true, 1)
			})
		}
	}
}

func TestNamesOfCopiesHideTheirDigests(t *testing.T) {
	withBucketCluster(t, "after the upgrade", func(c *bucketCluster) {
		c.fill()
		c.want(false, 1)
		for name := range c.Agents.ImageCopies() {
			if slices.Contains(strings.Split(name, "/"), appImage[len("sha256:"):]) {
				c.t.Errorf("the copy is named %s", name)
			}
		}
		c.Agents.SetImageCopy(wire.HiddenImageCopy("sha256:fa99", []byte("its key"), make([]byte, 32), "its-build"), true)
		c.restart()
		c.want(false, 2)
		c.check(c.place())
		c.want(true, 2)
		c.check(c.Templates.DeleteTemplate(c.t.Context(), "app"))
		c.wait()
		if left := c.Agents.ImageCopies(); len(left) != 1 {
			c.t.Errorf("the bucket has %v; want the other cluster's copy", left)
		}
	})
}

// slowUpload is a node that calls during in each upload.
type slowUpload struct {
	*servertest.Node
	during func()
}

func (s slowUpload) StoreImageCopy(ctx context.Context, req *agentv1.StoreImageCopyRequest) (*agentv1.StoreImageCopyResponse, error) {
	s.during()
	return s.Node.StoreImageCopy(ctx, req)
}

func TestLastCopyStaysOnNode(t *testing.T) {
	for name, prepare := range map[string]func(*bucketCluster){
		"a placement": func(c *bucketCluster) { c.check(c.place()) },
		"a failed upload": func(c *bucketCluster) {
			c.Node.FailOn("StoreImageCopy", servertest.Fault{Err: connect.NewError(connect.CodeUnavailable, errors.New("down"))})
		},
		"a deletion during the upload": func(c *bucketCluster) {
			c.Agents.Set(c.Node.ID, slowUpload{c.Node, func() { c.check(c.Templates.DeleteTemplate(c.t.Context(), "app")) }})
		},
	} {
		withBucketCluster(t, name, func(c *bucketCluster) {
			prepare(c)
			c.fill()
			c.want(true, 0)
		})
	}
}

func TestImageCopyIsDeleted(t *testing.T) {
	withBucketCluster(t, "with its last template", func(c *bucketCluster) {
		c.build("twin")
		c.fill()
		c.check(c.Templates.DeleteTemplate(c.t.Context(), "app"))
		c.restart()
		c.want(false, 1)
		c.check(c.Templates.DeleteTemplate(c.t.Context(), "twin"))
		c.want(false, 0)
	})
	withBucketCluster(t, "when a new copy replaces it", func(c *bucketCluster) {
		c.fill()
		old := c.Agents.ImageCopies()
		c.build("twin")
		c.check(c.Templates.DeleteTemplate(c.t.Context(), "app"))
		c.fill()
		c.want(false, 1)
		for name := range old {
			c.Agents.SetImageCopy(name, false) // a delayed deletion
		}
		c.want(false, 1)
	})
	withBucketCluster(t, "not by another cluster", func(c *bucketCluster) {
		c.Agents.SetImageCopy(wire.ImageCopy("sha256:0", []byte("its key"), "its-build"), true)
		c.want(true, 1)
	})
}

// noBucket is a node that cannot reach the bucket.
type noBucket struct{ *servertest.Node }

func (noBucket) ListImageCopies(context.Context, *agentv1.ListImageCopiesRequest) (*agentv1.ListImageCopiesResponse, error) {
	return nil, connect.NewError(connect.CodeUnavailable, errors.New("down"))
}

func TestNewerImageStaysUntilConfirmed(t *testing.T) {
	for _, kind := range []string{"image", "bucket"} {
		withBucketCluster(t, kind, func(c *bucketCluster) {
			ctx := c.t.Context()
			c.fill()
			c.check(restore.Mark(c.dir, time.Now()))
			c.restart()
			c.check(c.Templates.DeleteTemplate(ctx, "app")) // the backup does not have it
			if kind == "bucket" {
				c.Agents.Set(c.Node.ID, noBucket{c.Node})
			}
			if st, err := c.Restore.Status(ctx); err != nil || len(st.Differences) != 1 || st.Differences[0].Kind != kind {
				c.t.Errorf("restore status: %+v, %v", st, err)
			}
			if err := c.Restore.Finish(ctx, false); !errors.Is(err, errdefs.ErrConflict) {
				c.t.Errorf("finish without confirmation: %v, want ErrConflict", err)
			}
			c.want(false, 1)
			c.check(c.Restore.Finish(ctx, true))
			c.Agents.Set(c.Node.ID, c.Node)
			c.wait()
			c.want(false, 0)
		})
	}
}

func TestCreateWithoutAnyCopy(t *testing.T) {
	withBucketCluster(t, "can be retried", func(c *bucketCluster) {
		c.Node.SetImages(servertest.BaseDigest)
		c.restart()
		if err := c.create(); !errors.Is(err, errdefs.ErrUnavailable) {
			c.t.Errorf("before the bucket is listed: %v", err)
		}
		c.wait()
		if err := c.create(); !errors.Is(err, errdefs.ErrExhausted) {
			c.t.Errorf("after the bucket is listed: %v", err)
		}
	})
}

// secretNames records which secrets a server creates.
type secretNames map[string]bool

func (s secretNames) Secret(_ context.Context, name string, size int) ([]byte, error) {
	s[name] = true
	return make([]byte, size), nil
}

func TestBucketSecretPredatesBucket(t *testing.T) {
	created := secretNames{}
	servertest.NewCluster(t, func(cfg *server.Config) { cfg.Secrets = created })
	if !created["bucket-copies"] {
		t.Error("a backup from before s3-bucket was set cannot decrypt the evicted images")
	}
}
