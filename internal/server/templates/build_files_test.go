package templates_test

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func TestBuildSendsFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.Run(t, c)
		spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")}
		spec.Steps = []recipe.Step{servertest.CopyStep("abc"), {Type: recipe.Run, Args: []string{"make"}}, servertest.CopyStep("abc")}
		_, _, err := c.Templates.BuildTemplate(t.Context(), spec)
		if !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "upload them first") {
			t.Errorf("build with missing files: %v", err)
		}
		large := strings.Repeat("0123456789abcdef", 200_000) // more than three parts
		if _, err := c.Templates.PutUpload(templates.UploadLink{File: "abc"}, int64(len(large)), strings.NewReader(large)); err != nil {
			t.Fatal(err)
		}
		_, b, err := c.Templates.BuildTemplate(t.Context(), spec)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if data, complete := c.Node.File("abc"); data != large || !complete {
			t.Errorf("the node has %d bytes, complete: %v", len(data), complete)
		}
		asked := c.Node.Requests()
		if len(asked) != 1 || asked[0].GetBuildId() != b.ID || len(asked[0].GetSteps()) != 3 || asked[0].GetResources().GetMilliCpu() == 0 {
			t.Errorf("build requests: %v", asked)
		}
	})
}

// A node's rejection is final, so the build does not retry.
func TestBuildFailsIfNodeRejectsFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.Run(t, c)
		if _, err := c.Templates.PutUpload(templates.UploadLink{File: "abc"}, 3, strings.NewReader("tar")); err != nil {
			t.Fatal(err)
		}
		spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")}
		spec.Steps = []recipe.Step{servertest.CopyStep("abc")}
		c.Node.Fail(connect.NewError(connect.CodeInvalidArgument, errors.New("the file is no whole tar archive")))
		if _, _, err := c.Templates.BuildTemplate(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // does not advance the clock
		if got := newest(t, c, "tools"); got.State != types.BuildFailed || !strings.Contains(got.Error, "no whole tar archive") {
			t.Errorf("%+v", got)
		}
	})
}

func TestBuildAcceptsE2BSteps(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")}
	spec.Steps = []recipe.Step{{Type: "arg", Args: []string{"A", "1"}}, {Type: "Run", Args: []string{"make"}}}
	spec.RunEnv = map[string]string{"HTTP_PROXY": "p"}
	if _, _, err := c.Templates.BuildTemplate(t.Context(), spec); err != nil {
		t.Fatal(err)
	}
	asked := c.Node.Requests()[0]
	if asked.GetSteps()[0].GetType() != recipe.Env || asked.GetSteps()[1].GetType() != recipe.Run || asked.GetRunEnv()["HTTP_PROXY"] != "p" {
		t.Errorf("build request: %v", asked)
	}
	spec.Steps[0].Type = "label"
	if _, _, err := c.Templates.BuildTemplate(t.Context(), spec); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Error(err)
	}
}

func TestBuildSubstitute(t *testing.T) {
	for _, reachable := range []bool{true, false} {
		t.Run(strconv.FormatBool(reachable), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, nil)
				servertest.Run(t, c)
				if !reachable {
					c.Node.FailRegistry()
				}
				spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("docker://e2bdev/base")}
				_, b, err := c.Templates.BuildTemplate(t.Context(), spec)
				if err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				want := servertest.BaseDigest
				if reachable {
					want = "sha256:f00d"
					c.Node.FinishBuild(c.Node.Requests()[0].GetBuildId(), want, "")
					servertest.Sleep(time.Second)
				}
				asked := c.Node.Requests()
				if len(asked) != 2 || asked[1].GetBuildId() != b.ID || asked[1].GetBaseImageDigest() != want || len(asked[1].GetSources()) != 0 {
					t.Fatalf("build requests: %v", asked)
				}
				got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID})
				if err != nil {
					t.Fatal(err)
				}
				var lines []string
				for _, e := range got.Entries {
					lines = append(lines, e.Message)
				}
				if told := strings.Contains(strings.Join(lines, "\n"), "is unavailable (no such host)"); told == reachable || got.Total != len(lines) || strings.Contains(strings.Join(lines, "\n"), "build failed") {
					t.Errorf("%d lines: %q", got.Total, lines)
				}
				var paged []string
				for {
					part, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID, Offset: int32(len(paged)), Limit: 1})
					if err != nil || len(part.Entries) == 0 {
						break
					}
					paged = append(paged, part.Entries[0].Message)
				}
				if diff := cmp.Diff(lines, paged); diff != "" {
					t.Error(diff)
				}
			})
		})
	}
}

func TestCancelBuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.Run(t, c)
		cancelled := func(id string) {
			t.Helper()
			if err := c.Templates.CancelBuild(t.Context(), id); err != nil {
				t.Fatal(err)
			}
			servertest.Sleep(3 * time.Second)
			if b, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: id}); err != nil || b.State != types.BuildFailed || !strings.Contains(b.Error, "cancelled") {
				t.Errorf("%+v, %v", b, err)
			}
			if err := c.Templates.CancelBuild(t.Context(), id); !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("cancelled twice: %v", err)
			}
		}
		_, waiting, err := c.Templates.AnnounceBuild(t.Context(), templates.BuildSpec{Name: "tools"})
		if err != nil {
			t.Fatal(err)
		}
		cancelled(waiting.ID)
		_, atNode, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")})
		if err != nil {
			t.Fatal(err)
		}
		cancelled(atNode.ID)
		spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("docker://e2bdev/base")}
		_, preparing, err := c.Templates.BuildTemplate(t.Context(), spec)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		cancelled(preparing.ID)
		if err := c.Templates.CancelBuild(t.Context(), "nope"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
	})
}

func TestAnnouncedBuildExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.Run(t, c)
		_, b, err := c.Templates.AnnounceBuild(t.Context(), templates.BuildSpec{Name: "tools"})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil || got.State != types.BuildWaiting {
			t.Errorf("%+v, %v", got, err)
		}
		servertest.Sleep(3 * time.Hour)
		if got := newest(t, c, "tools"); got.State != types.BuildFailed || !strings.Contains(got.Error, "not started") {
			t.Errorf("%+v", got)
		}
		if _, _, err := c.Templates.StartBuild(t.Context(), "tools", b.ID, servertest.RecipeFrom("a")); !errors.Is(err, errdefs.ErrInvalid) {
			t.Error(err)
		}
	})
}

func TestPushTemplate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, id, err := c.Templates.PushTemplate(t.Context(), templates.PushRequest{Template: "base:default", Destination: "oci:/tmp/x", By: types.KeyRoot})
	if err != nil {
		t.Fatal(err)
	}
	sent := c.Node.Pushed()[0]
	if sent.GetImageDigest() != servertest.BaseDigest || sent.GetBuildId() != id || sent.GetDestination() != "oci:/tmp/x" {
		t.Errorf("%v", sent)
	}
	c.Node.FinishBuild(id, "", "")
	if b, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: id}); err != nil || b.State != types.BuildReady {
		t.Errorf("%+v, %v", b, err)
	}
	if _, _, err := c.Templates.PushTemplate(t.Context(), templates.PushRequest{Template: "base", Destination: "\n"}); !errors.Is(err, errdefs.ErrInvalid) {
		t.Error(err)
	}
	with, without := servertest.NewNode("000000"), servertest.NewNode("bbbbbb")
	without.SetImages()
	c.Join(t, with)
	c.Join(t, without)
	here := templates.PushRequest{Template: "base", Destination: "oci:/tmp/x", By: types.KeyRoot, Node: c.Node.ID}
	if _, _, err := c.Templates.PushTemplate(t.Context(), here); err != nil || len(c.Node.Pushed()) != 2 || len(with.Pushed()) > 0 {
		t.Errorf("%v; want the push to run on the named node", err)
	}
	here.Node = without.ID
	if _, _, err := c.Templates.PushTemplate(t.Context(), here); !errors.Is(err, errdefs.ErrConflict) || len(without.Pushed()) > 0 {
		t.Errorf("on a node without a copy: %v", err)
	}
}

func TestUploads(t *testing.T) {
	c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.MaxUpload, cfg.Limits.MaxUploads = 10, 15 })
	ctx := t.Context()
	part := func(offset int64, body string, complete bool) (templates.Upload, error) {
		return c.Templates.AppendUpload(ctx, templates.UploadPart{Hash: "h", Offset: offset, Size: int64(len(body)), Body: strings.NewReader(body), Complete: complete})
	}
	if up, err := part(0, "abc", false); err != nil || up.Bytes != 3 || up.Complete {
		t.Errorf("%+v, %v", up, err)
	}
	if _, err := part(2, "x", false); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("a gap: %v", err)
	}
	cut := io.MultiReader(strings.NewReader("de"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if _, err := c.Templates.AppendUpload(ctx, templates.UploadPart{Hash: "h", Offset: 3, Size: -1, Body: cut}); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("truncated body: %v", err)
	}
	if up, err := part(5, "f", true); err != nil || up.Bytes != 6 || !up.Complete {
		t.Errorf("%+v, %v", up, err)
	}
	for _, again := range []func() (templates.Upload, error){
		func() (templates.Upload, error) { return part(0, "other", true) },
		func() (templates.Upload, error) {
			return c.Templates.PutUpload(templates.UploadLink{File: "h"}, 5, strings.NewReader("other"))
		},
		func() (templates.Upload, error) { return c.Templates.GetUpload(ctx, "h") },
	} {
		if up, err := again(); err != nil || up.Bytes != 6 || !up.Complete {
			t.Errorf("repeating a complete upload: %+v, %v", up, err)
		}
	}
	if _, err := c.Templates.PutUpload(templates.UploadLink{File: "big"}, -1, bytes.NewReader(make([]byte, 11))); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("too large: %v", err)
	}
	if _, err := c.Templates.PutUpload(templates.UploadLink{File: "none"}, 0, strings.NewReader("")); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("empty: %v", err)
	}
	if _, err := part(0, "../x", true); err != nil {
		t.Error(err)
	}
	if _, err := c.Templates.PutUpload(templates.UploadLink{File: "../x"}, 1, strings.NewReader("x")); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("a path: %v", err)
	}
	// The least recently used upload is evicted, but never a partial one.
	if _, err := c.Templates.PutUpload(templates.UploadLink{File: "second"}, 10, strings.NewReader("0123456789")); err != nil {
		t.Error(err)
	}
	if up, err := c.Templates.GetUpload(ctx, "h"); err != nil || up.Complete {
		t.Errorf("%+v, %v", up, err)
	}
	if _, err := c.Templates.AppendUpload(ctx, templates.UploadPart{Hash: "p", Size: 9, Body: strings.NewReader("012345678")}); err != nil {
		t.Error(err)
	}
	_, err := c.Templates.PutUpload(templates.UploadLink{File: "third"}, 10, strings.NewReader("0123456789"))
	if !errors.Is(err, templates.ErrNoSpace) || !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("without free space: %v", err)
	}
}

func TestUploadSignature(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	now := time.Now()
	link := c.Templates.SignUpload(t.Context(), "h", "key1", now)
	changed := func(change func(*templates.UploadLink)) error {
		l := link
		change(&l)
		return c.Templates.CheckUpload(l, now)
	}
	if err := c.Templates.CheckUpload(link, now); err != nil {
		t.Error(err)
	}
	secret, _ := c.Records.Secret(t.Context(), "upload-links", 32)
	mac := hmac.New(sha256.New, secret)
	_, _ = fmt.Fprintf(mac, "upload:h:%d", link.Expires) // a hash never fails
	if err := changed(func(l *templates.UploadLink) { l.KeyID, l.Signature = "", hex.EncodeToString(mac.Sum(nil)) }); err != nil {
		t.Errorf("a link of version 0.2: %v", err)
	}
	for _, err := range []error{
		changed(func(l *templates.UploadLink) { l.File = "i" }),
		changed(func(l *templates.UploadLink) { l.Expires++ }),
		changed(func(l *templates.UploadLink) { l.Signature = "" }),
		changed(func(l *templates.UploadLink) { l.KeyID = "" }),
		changed(func(l *templates.UploadLink) { l.Project = "other" }),
		c.Templates.CheckUpload(link, now.Add(2*time.Hour)),
	} {
		if !errors.Is(err, errdefs.ErrDenied) {
			t.Error(err)
		}
	}
}

// TestNodeSecretCannotSignUploads checks that an upload link that is signed with the nodes' secret is rejected.
func TestNodeSecretCannotSignUploads(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	resp, err := c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: "aaaaaa"})
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	expires := now.Add(time.Minute).Unix()
	mac := hmac.New(sha256.New, resp.GetTokenSecret())
	_, _ = fmt.Fprintf(mac, "upload:h:%d", expires) // a hash never fails
	signature := hex.EncodeToString(mac.Sum(nil))
	if err := c.Templates.CheckUpload(templates.UploadLink{File: "h", Expires: expires, Signature: signature}, now); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("signed by a node: %v", err)
	}
}

func TestBuildWithCheckpoint(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	spec := templates.BuildSpec{Name: "server", Recipe: servertest.RecipeFrom("a"), Resources: types.Resources{MilliCPU: 1000}}
	spec.StartCommand = "serve"
	_, b, err := c.Templates.BuildTemplate(t.Context(), spec)
	if err != nil {
		t.Fatal(err)
	}
	c.Node.SaveBuild(b.ID, &agentv1.GuestSettings{User: "root", Workdir: "/srv", Env: map[string]string{"A": "b"}})
	c.Node.AddCheckpoint(b.ID)
	c.Node.FinishBuild(b.ID, "sha256:1", "")
	if got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil || got.Result.Checkpoint != types.CheckpointMemory {
		t.Fatalf("%+v, %v", got, err)
	}
	req := servertest.MinuteRequest()
	req.Template = "server"
	servertest.MustCreate(t, c, req)
	sent := c.Node.Created()[0]
	if sent.GetCheckpointId() != b.ID || sent.GetGuest().GetUser() != "root" || sent.GetGuest().GetWorkdir() != "/srv" || sent.GetGuest().GetEnv()["A"] != "b" {
		t.Errorf("sent %v", sent)
	}
	if sent.GetResources().GetMilliCpu() != 1000 || sent.GetResources().GetMemoryBytes() != 512<<20 || sent.GetCustomSize() {
		t.Errorf("sent %v", sent.GetResources())
	}
	req.Resources.MemoryBytes = 1 << 30
	if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("another size: %v", err)
	}
	// Derived templates inherit the command, unless they set their own.
	for start, want := range map[string]string{"": "serve", "serve more": "serve more"} {
		spec := templates.BuildSpec{Name: "child", Recipe: templates.Recipe{FromTemplate: "server", StartCommand: start}}
		if _, _, err := c.Templates.BuildTemplate(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
		asked := c.Node.Requests()
		last := asked[len(asked)-1]
		if got := last.GetStartCommand(); got != want {
			t.Errorf("start command %q, want %q", got, want)
		}
		if inherited := start == ""; inherited != (last.GetStartGuest().GetWorkdir() == "/srv") {
			t.Errorf("start command %q runs with %v", want, last.GetStartGuest())
		}
	}
	// A node without the checkpoint is not a candidate.
	c.Agents.Set("aaaaaa", nil)
	c.Join(t, servertest.NewNode("bbbbbb"))
	if err := c.Templates.DeleteTemplate(t.Context(), "server"); err != nil {
		t.Error(err)
	}
}
