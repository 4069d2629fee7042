package iam

import (
	"fmt"
	"io"
	"math"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (a iamCommands) projectQuota() *cobra.Command {
	return quotaCommand(&cobra.Command{
		Use:   "quota NAME",
		Short: "Show or set a project's quota",
		Long: "Show or set a project's quota.\n\n" +
			"Without flags, this shows the current limits. Limits that you omit are unchanged, and 0 removes a\n" +
			"limit. Running sandboxes are not affected, even if they exceed a new limit.\n\n" +
			"A project has no GPUs until --gpus grants it some.",
		Example:           "  cloister project quota course --sandboxes 20 --memory 16GiB\n  cloister project quota course --creates-per-minute 0",
		Args:              command.Exactly(1, "one project"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
	}, a.setQuota)
}

// quotaCommand adds the quota flags to c, and makes it call set with their values.
func quotaCommand(c *cobra.Command, set func(c *cobra.Command, name string, req client.QuotaUpdate) error) *cobra.Command {
	var sandboxes, creates, gpus int64
	var cpu float64
	var memory, disk string
	c.RunE = func(c *cobra.Command, args []string) error {
		var req client.QuotaUpdate
		given := func(name string, to **int64, n int64) {
			if c.Flags().Changed(name) {
				*to = &n
			}
		}
		if cpu != 0 && !(cpu >= command.MinCPUs && cpu <= command.MaxCPUs) {
			return &command.UsageError{Err: fmt.Errorf("--cpus %v: must be a number of CPUs, such as 8 or 0.5, from %v to %d, or 0 for no limit", cpu, command.MinCPUs, command.MaxCPUs)}
		}
		memoryBytes, err := command.ParseSize("--memory", memory)
		if err != nil {
			return err
		}
		diskBytes, err := command.ParseSize("--disk", disk)
		if err != nil {
			return err
		}
		given("sandboxes", &req.Sandboxes, sandboxes)
		given("cpus", &req.MilliCPU, int64(math.Round(cpu*1000)))
		given("memory", &req.MemoryBytes, memoryBytes)
		given("disk", &req.DiskBytes, diskBytes)
		given("creates-per-minute", &req.CreatesPerMinute, creates)
		given("gpus", &req.GPUs, gpus)
		return set(c, args[0], req)
	}
	c.Flags().Int64Var(&sandboxes, "sandboxes", 0, "allow at most `N` running sandboxes")
	c.Flags().Float64Var(&cpu, "cpus", 0, "total `CORES` of running sandboxes; alias: --cpu")
	c.Flags().StringVar(&memory, "memory", "", "total memory `SIZE` of running sandboxes, such as 16GiB")
	c.Flags().StringVar(&disk, "disk", "", "total disk `SIZE` of running and paused sandboxes, such as 100GiB")
	c.Flags().Int64Var(&creates, "creates-per-minute", 0, "allow at most `N` creates and forks in any 60 seconds")
	c.Flags().Int64Var(&gpus, "gpus", 0, "allow running sandboxes `N` GPUs in total; with 0, a project has none, and a user has no limit")
	return c
}

func (a iamCommands) setQuota(c *cobra.Command, name string, req client.QuotaUpdate) error {
	cn, err := a.Target.Connect()
	if err != nil {
		return err
	}
	var p client.Project
	if req == (client.QuotaUpdate{}) {
		p, err = cn.API.GetProject(c.Context(), name)
	} else {
		p, err = cn.API.UpdateProject(c.Context(), name, client.UpdateProjectRequest{Quota: req})
	}
	if err != nil {
		return cn.Check(err)
	}
	return a.Print(p, func(w io.Writer) { quotaRows(w, p.Quota, p.Use, true) })
}

// quotaRows prints the usage and limits of a project or user. needsGrant means that a limit of 0 allows no GPU.
func quotaRows(w io.Writer, limit *client.Quota, use *client.QuotaUsage, needsGrant bool) {
	if use == nil {
		return
	}
	q := client.Quota{}
	if limit != nil {
		q = *limit
	}
	count := func(n int64) string { return strconv.FormatInt(n, 10) }
	for _, part := range []struct {
		name        string
		used, limit int64
		write       func(int64) string
	}{
		{"running", use.Sandboxes, q.Sandboxes, count},
		{"cpus", use.MilliCPU, q.MilliCPU, command.CPUs},
		{"memory", use.MemoryBytes, q.MemoryBytes, command.Size},
		{"disk", use.DiskBytes, q.DiskBytes, command.Size},
	} {
		text := part.write(part.used)
		if part.limit > 0 {
			text += " of " + part.write(part.limit)
		}
		command.Row(w, part.name, text)
	}
	if q.GPUs > 0 || use.GPUs > 0 && needsGrant {
		command.Row(w, "gpus", count(use.GPUs)+" of "+count(q.GPUs))
	} else if use.GPUs > 0 {
		command.Row(w, "gpus", count(use.GPUs))
	}
	if q.CreatesPerMinute > 0 {
		command.Row(w, "creates", fmt.Sprintf("at most %d per minute", q.CreatesPerMinute))
	}
}
