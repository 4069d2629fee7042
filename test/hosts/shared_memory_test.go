package hosts_test

import (
	"context"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
	"github.com/cloister-dev/cloister/test/harness"
)

// mappedFiles returns the names of the checkpoint files that a sandbox maps.
func mappedFiles(m *harness.Machine, id string) []string {
	names, _ := filepath.Glob(filepath.Join(m.DataDir(), "node", "gvisor", id, "base-*"))
	for i := range names {
		names[i] = filepath.Base(names[i])
	}
	return names
}

func mustRun(t *testing.T, m *harness.Machine, args ...string) string {
	t.Helper()
	out, code := try(t, m, args...)
	if code != 0 {
		t.Fatalf("%q on %s: exit code %d, %s", args, m.Name, code, out)
	}
	return out
}

// TestSharedMemory starts sandboxes of two projects from published snapshots, on another node than their source. It then moves the
// source to that node.
func TestSharedMemory(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Programs: []string{workloadDir}})
	api, node := c.Client(), c.Nodes[0]
	source := sandboxOn(t, c, c.Server)
	work(t, c, c.Server, source.ID)
	mustRun(t, c.Server, "project", "create", "other")
	mustRun(t, c.Server, "node", "cordon", c.Server.Name)
	for generation := 1; generation <= 2; generation++ {
		saved, err := api.CreateSnapshot(t.Context(), source.ID, client.CreateSnapshotRequest{})
		if err == nil {
			_, err = api.SetTemplatePublic(t.Context(), saved.TemplateID, true)
		}
		files := mappedFiles(c.Server, source.ID)
		if err != nil || len(files) != generation || saved.Bytes < workloadMiB<<20 {
			t.Fatalf("snapshot %d has %d bytes, and its source maps %q: %v", generation, saved.Bytes, files, err)
		}
		for _, project := range []string{"default", "other"} {
			clone, err := api.WithProject(project).CreateSandbox(t.Context(), client.CreateSandboxRequest{Template: saved.TemplateID})
			if err != nil {
				t.Fatal(err)
			}
			awaitWork(t, c.Server, clone.ID)
			if project == "other" && generation > 1 {
				files = nil // the older file has pages that the source has overwritten
			}
			if got := mappedFiles(node, clone.ID); !slices.Equal(got, files) {
				t.Errorf("a sandbox of project %s from snapshot %d maps %q, want %q", project, generation, got, files)
			}
		}
	}
	since := time.Now()
	c.Wait("the source's metrics to count mapped memory", func(ctx context.Context) bool {
		all, _ := api.GetSandboxMetrics(ctx, source.ID, since, time.Time{})
		return len(all) > 0 && all[0].MemoryUsedBytes > workloadMiB<<20
	})

	files := mappedFiles(c.Server, source.ID)
	mustRun(t, c.Server, "node", "drain", c.Server.Name)
	awaitWork(t, c.Server, source.ID)
	if got, sent := mappedFiles(node, source.ID), loggedBytes(t, "sandbox received", 1, node); !slices.Equal(got, files) || sent >= workloadMiB<<20 {
		t.Errorf("the move sent %d bytes, and the sandbox maps %q; want it to map %q", sent, got, files)
	}
}

// TestResidentSandbox resumes a sandbox in the process that it was paused in, and combines that with a fork and a cold resume.
func TestResidentSandbox(t *testing.T) {
	byDefault := strconv.Itoa(config.Default().ResidentGuests)
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Programs: []string{workloadDir}, Flags: []string{"--standing-guests", byDefault}})
	m, id := c.Server, pinnedSandbox(t, c, "", c.Server).ID
	work(t, c, m, id)
	keepsProcess := func(flags ...string) bool {
		before := sentries(t, m.DataDir(), id)
		mustRun(t, m, "sandbox", "pause", id)
		mustRun(t, m, append([]string{"sandbox", "resume", id}, flags...)...)
		mustRun(t, m, "sandbox", "exec", id, "cat /tmp/kept")
		return slices.ContainsFunc(sentries(t, m.DataDir(), id), func(pid int) bool { return slices.Contains(before, pid) })
	}
	for range 3 {
		if !keepsProcess() && !warmpool.MemoryPressure() {
			t.Error("the resume started another process")
		}
		awaitWork(t, m, id)
		awaitWork(t, m, strings.TrimSpace(mustRun(t, m, "sandbox", "fork", id)))
	}
	if keepsProcess("--cold") {
		t.Error("a cold resume retained the memory")
	}
}
