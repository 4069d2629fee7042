package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// DrainList prints the sandboxes that a drain would move. What happens to the node's other objects goes to standard error.
func DrainList(ctx context.Context, a *command.App, node string, req client.DrainNodeRequest) error {
	cn, err := a.Target.Connect()
	if err != nil {
		return err
	}
	n, err := cn.API.GetNode(ctx, node)
	if err != nil {
		return cn.Check(err)
	}
	filter := client.ListSandboxesOptions{States: []string{stateRunning, statePaused, "lost", "failed"}}
	own := cn.API
	cn.API = own.WithProject(command.AllProjects).WithAccessCheck()
	all, err := listSandboxes(ctx, cn, filter)
	if client.IsDenied(err) { // non-administrators see only their own project
		cn.API = own
		all, err = listSandboxes(ctx, cn, filter)
	}
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(s client.Sandbox) bool { return s.NodeID != n.ID || !s.EndedAt.IsZero() && !s.Recoverable })
	var notes []string
	plan, err := own.PlanDrain(ctx, n.ID, req)
	switch {
	case err == nil:
		notes = planNotes(plan)
		all = slices.DeleteFunc(all, func(s client.Sandbox) bool {
			return !slices.Contains(plan, client.DrainStep{Kind: "sandbox", ID: s.ID, Action: "move"})
		})
	case !client.IsDenied(err) || req.All:
		return cn.Check(err)
	default: // the caller may only view nodes
		if notes, err = drainNotes(ctx, cn.API, n.ID, all, req.Force); err != nil {
			notes = append(notes, "warning: the plan may lack VMs or volumes: "+err.Error())
		}
		all = slices.DeleteFunc(all, func(s client.Sandbox) bool { return len(s.Volumes) > 0 })
	}
	isTarget := func(other client.Node) bool { return other.ID != n.ID && other.State == "ready" && !other.Cordoned }
	if nodes, err := own.ListNodes(ctx); err == nil && !slices.ContainsFunc(nodes, isTarget) {
		notes = append(notes, "warning: nothing can move now, because no other node is ready and uncordoned")
	}
	defer a.Notes(notes...)
	return a.Print(all, func(w io.Writer) { sandboxTable(w, all, command.NodesByID{n.ID: n.Name}) })
}

// planNotes describes the steps of a plan, except the sandboxes that move.
func planNotes(plan []client.DrainStep) (notes []string) {
	for _, step := range plan {
		what := strings.Replace(step.Kind, "vm", "VM", 1) + " " + cmp.Or(step.Name, step.ID)
		switch {
		case step.Action == "kill":
			notes = append(notes, what+" is killed: "+step.Reason)
		case step.Action != "move":
			notes = append(notes, what+" stays: "+step.Reason)
		case step.Kind != "sandbox":
			notes = append(notes, what+" moves")
		}
	}
	return notes
}

// drainNotes estimates, without the server's plan, what a drain does with a node's VMs, its volumes, and the sandboxes that mount volumes.
func drainNotes(ctx context.Context, api *client.Client, node string, boxes []client.Sandbox, force bool) (notes []string, err error) {
	fate := "stays"
	if force {
		fate = "is killed"
	}
	for _, s := range boxes {
		if len(s.Volumes) > 0 {
			notes = append(notes, fmt.Sprintf("sandbox %s %s: it mounts volume %s", s.ID, fate, s.Volumes[0].Volume))
		}
	}
	vms, vmsErr := api.ListVMs(ctx)
	for _, v := range vms {
		if v.NodeID == node {
			notes = append(notes, fmt.Sprintf("VM %s stays: move it with `cloister vm move %s NODE`", v.Name, v.ID))
		}
	}
	classes, classesErr := api.ListStorageClasses(ctx)
	drivers := make(map[string]types.StorageDriver)
	for _, c := range classes {
		drivers[c.Name] = types.StorageDriver(c.Driver)
	}
	volumes, err := api.ListVolumes(ctx)
	for _, v := range volumes {
		switch stored := (types.Volume{Driver: drivers[v.Class]}); {
		case v.NodeID != node || !stored.NodeLocal():
		case len(v.MountedBy) > 0 && !force:
			notes = append(notes, fmt.Sprintf("volume %s stays: sandbox %s mounts it", v.Name, v.MountedBy[0]))
		default:
			notes = append(notes, fmt.Sprintf("volume %s moves", v.Name))
		}
	}
	return notes, cmp.Or(vmsErr, classesErr, err)
}
