package hosts_test

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// TestImageNames uses a private registry with a tenant's key.
func TestImageNames(t *testing.T) {
	t.Parallel()
	r, unlisted, tree := registry.New(t, "sesame"), registry.New(t, ""), harness.TinyTree(t)
	image := r.Push("team/app:dev", registry.Image(t, v1.Config{Env: []string{"VERSION=1"}}, tree))
	d := harness.Start(t, append(harness.ContainerFlags(), "--outbound-hosts", r.Addr)...)
	cli := (&resized{t: t, d: d}).cli
	key, err := d.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "tenant", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	tenant := client.New(d.APIURL, key.Secret)
	defer tenant.Close()
	create := func(image string) error {
		s, err := tenant.CreateSandbox(t.Context(), client.CreateSandboxRequest{Template: client.ImagePrefix + image, Metadata: map[string]string{"cloister.dev/engine": "container"}})
		if err != nil {
			return err
		}
		return tenant.KillSandbox(t.Context(), s.ID)
	}
	for image, want := range map[string]string{image: "denied access", unlisted.Addr + "/app": "outbound-hosts", "Not An Image": "expected"} {
		if err := create(image); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", image, err, want)
		}
	}
	login := map[string]string{client.SecretRegistryKey: "http://" + r.Addr + "/", client.SecretUsernameKey: registry.User}
	if _, err := tenant.CreateSecret(t.Context(), client.CreateSecretRequest{Name: "login", Value: "expired", Metadata: login}); err != nil {
		t.Fatal(err)
	}
	if err := create(image); err == nil || !strings.Contains(err.Error(), "secret rotate") {
		t.Errorf("with a wrong password: %v", err)
	}
	if _, err := tenant.RotateSecret(t.Context(), "login", client.RotateSecretRequest{Value: "sesame\r\n"}); err != nil {
		t.Fatal(err)
	}

	var all sync.WaitGroup
	for range 50 {
		all.Go(func() {
			err := create(image)
			for tries := 0; client.IsBusy(err) && tries < 3; tries++ { // a loaded host may exceed the time of a create
				err = create(image)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()

	wantVersion := func(version string, downloads int64) {
		t.Helper()
		if got := cli("sandbox", "exec", cli("sandbox", "create", "--image", image), "echo $VERSION"); got != version || r.Downloads.Load() != downloads {
			t.Errorf("got version %q after %d downloads, want %s after %d", got, r.Downloads.Load(), version, downloads)
		}
	}
	cli("template", "pull", client.ImagePrefix+image)
	wantVersion("1", 2) // the configuration and the layer
	r.Push("team/app:dev", registry.Image(t, v1.Config{Env: []string{"VERSION=2"}}, tree))
	cli("template", "pull", client.ImagePrefix+image)
	wantVersion("2", 3) // the layer is cached
	cli("template", "rm", client.ImagePrefix+image)
	wantVersion("2", 4)
	cli("template", "create", "built", "--from", image, "--bare") // builds use the login too
}

// BenchmarkImageName times the first create from an image on the node that imports it and on a second one. It then alternates creates from
// the name and from a template of the same image. IMAGE_TREE names the image's root directory.
func BenchmarkImageName(b *testing.B) {
	const addr, image = "127.0.0.1:5000", client.ImagePrefix + "127.0.0.1:5000/app:1"
	r := registry.New(b, "")
	r.Push("app:1", registry.Image(b, v1.Config{}, cmp.Or(os.Getenv("IMAGE_TREE"), harness.TinyTree(b)))) //nolint:forbidigo // a setting of the benchmark
	c := harness.NewCluster(b, harness.Shape{Nodes: 1})
	r.Serve(c.Nodes[0].Listen(b.Context(), addr))
	api := c.Client()
	create := func(template string) float64 {
		start := time.Now()
		s, err := api.CreateSandbox(b.Context(), client.CreateSandboxRequest{Template: template})
		for client.IsBusy(err) {
			s, err = api.CreateSandbox(b.Context(), client.CreateSandboxRequest{Template: template})
		}
		took := time.Since(start)
		if err != nil || api.KillSandbox(b.Context(), s.ID) != nil {
			b.Fatal(template, err)
		}
		return took.Seconds()
	}
	b.ReportMetric(create(image), "s/import")
	cached, err := api.GetTemplate(b.Context(), image)
	if err != nil {
		b.Fatal(err)
	}
	for build, err := range api.FollowBuild(b.Context(), cached.Builds[0].ID) {
		if err != nil {
			b.Fatal(err)
		}
		for _, e := range build.Entries {
			b.Logf("%5.1f s: %s", e.Time.Sub(cached.CreatedAt).Seconds(), e.Message)
		}
	}

	var byName, byTemplate []float64
	for range 40 {
		for _, name := range []string{image, cached.ID, cached.ID, image} {
			if took := create(name); name == image {
				byName = append(byName, took)
			} else {
				byTemplate = append(byTemplate, took)
			}
		}
	}
	slices.Sort(byName)
	slices.Sort(byTemplate)
	b.ReportMetric(byName[len(byName)/2]/byTemplate[len(byTemplate)/2], "name/template")

	if _, err := api.UpdateNode(b.Context(), c.Nodes[0].Name, client.UpdateNodeRequest{Cordoned: new(true)}); err != nil {
		b.Fatal(err)
	}
	second := c.Join(c.Lab.Machine("second"), "node")
	c.Wait("the second node", func(ctx context.Context) bool { n, _ := c.Node(ctx, second); return n.State == "ready" })
	b.ReportMetric(create(image), "s/second-node")
}
