package hosts_test

import (
	"context"
	"fmt"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestLeaderDiesAfterItsResponse kills the leader directly after it has acknowledged a kill and a create on its own node. That node cannot
// report to the next leader, which must know both from the previous one.
func TestLeaderDiesAfterItsResponse(t *testing.T) {
	c := threeServers(t, harness.Shape{Nodes: 1})
	for _, project := range []string{"settled", "just-elected"} {
		victim := c.Leader()
		if project == "just-elected" {
			victim = c.Others(victim)[0]
		}
		persist(t, func(ctx context.Context) (client.Project, error) {
			_, _ = c.Client().CreateProject(ctx, client.CreateProjectRequest{Name: project})
			return c.Client().UpdateProject(ctx, project, client.UpdateProjectRequest{Quota: client.QuotaUpdate{Sandboxes: new(int64(1))}})
		})
		killed := pinnedSandbox(t, c, project, victim)
		awaitLeader(t, c, victim)
		persist(t, func(ctx context.Context) (client.Sandbox, error) {
			return client.Sandbox{}, c.Client().WithProject(project).KillSandbox(ctx, killed.ID)
		})
		created := pinnedSandbox(t, c, project, victim)
		victim.Signal(syscall.SIGKILL)

		api := c.Leader().Client().WithProject(project)
		listed := persist(t, func(ctx context.Context) ([]client.Sandbox, error) {
			all, _, err := api.ListSandboxes(ctx, client.ListSandboxesOptions{States: []string{"creating", "running", "lost"}})
			return all, err
		})
		if len(listed) != 1 || listed[0].ID != created.ID {
			t.Errorf("%s: the next leader lists %+v; want only %s", project, listed, created.ID)
		}
		if _, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{}); err == nil {
			if got, _ := api.GetSandbox(t.Context(), created.ID); got.State != "lost" {
				t.Errorf("%s: a second sandbox exceeded the quota while the first is %q", project, got.State)
			}
		}
		victim.Again()
	}
}

// awaitLeader hands the leadership to a server, unless it has it.
func awaitLeader(t *testing.T, c *harness.Cluster, want *harness.Machine) {
	t.Helper()
	harness.Eventually(t, func(ctx context.Context) error {
		leader := c.Leader()
		if leader == want {
			return nil
		}
		_, err := c.Client().StepDown(ctx, client.StepDownRequest{To: want.Name})
		return fmt.Errorf("the leader is %s: %w", leader.Name, err)
	})
}
