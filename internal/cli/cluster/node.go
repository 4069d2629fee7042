package cluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (nc nodeCommands) nodeCommand() *cobra.Command {
	c := command.Group(&cobra.Command{
		Use:   "node",
		Short: "Manage nodes, or run this host's node",
		Long: "Manage nodes, or run this host's node.\n\n" +
			"Without a subcommand, run the node that `cloister join` set up on this host. It starts with its\n" +
			"existing sandboxes even if no server is reachable. `cloister sandbox ls|create|exec|kill` then work\n" +
			"on this node alone.",
		Example: "  cloister node ls\n  sudo cloister node --detach",
	},
		nc.nodeList(), nc.nodeShow(), nc.nodeLabel(), nc.nodeTaint(), nc.nodeAllow(), nc.nodeCordon(), nc.nodeUncordon(), nc.nodeDrain(), nc.nodeEvacuate(), nc.nodeRemove())
	return nc.runsRole(c)
}

func (nc nodeCommands) nodeList() *cobra.Command {
	var showLabels bool
	c := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List nodes",
		Example: "  cloister node ls\n" +
			"  cloister node ls --show-labels",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListNodes(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			for _, n := range all {
				for _, p := range n.Problems {
					_, _ = fmt.Fprintf(nc.Err, "warning: node %s: %s\n", n.Name, problemText(p))
				}
			}
			return nc.Print(all, func(w io.Writer) { nodeTable(w, all, showLabels) })
		},
	}
	c.Flags().BoolVar(&showLabels, "show-labels", false, "add a column with all labels")
	return c
}

func problemText(p client.HostProblem) string {
	return command.OneLine(p.Detail + "; remedy on its host: " + p.Remedy)
}

func nodeTable(w io.Writer, all []client.Node, showLabels bool) {
	showGPUs := slices.ContainsFunc(all, func(n client.Node) bool { return n.Capacity.GPUs > 0 })
	line := func(gpus, labels string, cells ...string) {
		if showGPUs {
			cells = append(cells, gpus)
		}
		if showLabels {
			cells = append(cells, labels)
		}
		command.Row(w, cells...)
	}
	line("GPUS", "LABELS", "ID", "NAME", "STATE", "SANDBOXES", "WARM", "VMS", "CPU USED", "MEMORY USED", "FREE DISK", "ALLOCATED", "CLOCK", "ENGINES", "TAINTS", "VERSION", "ADDRESS", "SEEN", "CONTENTION")
	for _, n := range all {
		line(gpuShare(n), command.Pairs(n.Labels), n.ID, n.Name, nodeState(n), strconv.Itoa(n.Sandboxes), strconv.Itoa(n.Warm), strconv.Itoa(n.VMs),
			physical(n, cpuShare), physical(n, memoryShare), freeDisk(n), allocated(n), clock(n), strings.Join(n.Engines, ","), taints(n), n.Version, command.OrDash(n.Address), command.Ago(n.LastSeenAt), contention(n, percent))
	}
}

// nodeState formats a node's state, with disk pressure and a cordon appended.
func nodeState(n client.Node) string {
	switch n.State {
	case "cordoned", "draining", "drained":
		return n.State
	}
	if n.DiskPressure != "" {
		n.State += ",disk-full"
	}
	if n.Cordoned {
		return n.State + ",cordoned"
	}
	return n.State
}

func cpuShare(r client.Resources) string { return command.CPUs(r.MilliCPU) }

func memoryShare(r client.Resources) string { return command.Size(r.MemoryBytes) }

func diskShare(r client.Resources) string { return command.Size(r.DiskBytes) }

func gpuShare(n client.Node) string {
	if n.Capacity.GPUs == 0 {
		return "-"
	}
	return fmt.Sprintf("%d/%d %s", n.Allocated.GPUs, n.Capacity.GPUs, n.Capacity.GPUModel)
}

// hasUsage reports whether the node's usage is known and current. A file system that holds a node is never empty.
func hasUsage(n client.Node) bool { return n.UsedDisk > 0 && n.State != string(types.NodeDown) }

// usage formats the share of a resource that is in use.
func usage(n client.Node, part float64) string {
	if !hasUsage(n) {
		return "usage unknown"
	}
	return percent(part) + " in use"
}

// contention formats a node's CPU contention, if it is known and current.
func contention(n client.Node, format func(float64) string) string {
	if n.Contention == nil || n.State == string(types.NodeDown) {
		return "-"
	}
	return format(*n.Contention)
}

func contentionText(part float64) string {
	return "busy sandboxes wait for a CPU " + percent(part) + " of the time"
}

// freeDisk formats the free space on the node's file system, including the effect of files that are not Cloister's.
func freeDisk(n client.Node) string {
	if !hasUsage(n) {
		return "-"
	}
	return command.SizeOrDash(int64(float64(n.Machine.DiskBytes) * (1 - n.UsedDisk)))
}

// clock formats the offset of a node's clock from the server's.
func clock(n client.Node) string {
	by := time.Duration(n.ClockAheadSeconds * float64(time.Second))
	switch {
	case by > 0:
		return command.Span(by) + " ahead"
	case by < 0:
		return command.Span(-by) + " behind"
	}
	return "-"
}

// physical formats the measured use and the physical amount of a resource.
func physical(n client.Node, part func(client.Resources) string) string {
	if !hasUsage(n) {
		return "-/" + part(n.Machine)
	}
	used := client.Resources{MilliCPU: int64(n.UsedCPU*float64(n.Machine.MilliCPU)) / 100 * 100, MemoryBytes: int64(n.UsedMemory * float64(n.Machine.MemoryBytes))}
	return part(used) + "/" + part(n.Machine)
}

// allocated formats the highest allocation among the resources, as a share of the overcommitted limit.
func allocated(n client.Node) string {
	ratio := func(used, limit int64) float64 { return float64(used) / float64(max(1, limit, used)) } // a disk's limit shrinks as it fills
	a, c := n.Allocated, n.Capacity
	return percent(max(ratio(a.MilliCPU, c.MilliCPU), ratio(a.MemoryBytes, c.MemoryBytes), ratio(a.DiskBytes, c.DiskBytes)))
}

// share formats a node's allocated amount of a resource, and its limit.
func share(n client.Node, part func(client.Resources) string) string {
	return part(n.Allocated) + "/" + part(n.Capacity) + " allocated, with overcommit"
}

func taints(n client.Node) string {
	out := make([]string, 0, len(n.Taints))
	for _, t := range n.Taints {
		out = append(out, taintText(t))
	}
	return command.OrDash(strings.Join(out, ","))
}

func taintText(t client.Taint) string {
	if t.Value == "" {
		return t.Key + ":" + t.Effect
	}
	return t.Key + "=" + t.Value + ":" + t.Effect
}

func (nc nodeCommands) nodeShow() *cobra.Command {
	return &cobra.Command{
		Use:               "show NODE",
		Short:             "Show a node",
		Example:           "  cloister node show node-1\n  cloister node show node-1 -o json",
		Args:              command.Exactly(1, "one node, by name or ID"),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			n, err := cn.API.GetNode(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return nc.printNode(n)
		},
	}
}

func (nc nodeCommands) printNode(n client.Node) error {
	return nc.Print(n, func(w io.Writer) {
		command.Row(w, "id", n.ID)
		command.Row(w, "name", n.Name)
		command.Row(w, "state", nodeState(n)+", since "+n.StateAt.Local().Format(time.DateTime))
		if n.CordonReason != "" {
			command.Row(w, "cordoned because", n.CordonReason)
		}
		command.Row(w, "last seen", command.Ago(n.LastSeenAt))
		command.Row(w, "sandboxes", fmt.Sprintf("%d, %d being created, %d warm", n.Sandboxes, n.Creating, n.Warm))
		if n.Drain != nil {
			command.Row(w, "drain", drainText(n))
			for _, f := range n.Drain.Failed {
				command.Row(w, "not moved", f.ID+": "+f.Reason)
			}
		}
		command.Row(w, "cpu", cpuShare(n.Machine)+" cores, "+usage(n, n.UsedCPU)+"; "+share(n, cpuShare))
		command.Row(w, "contention", contention(n, contentionText))
		command.Row(w, "memory", memoryShare(n.Machine)+", "+usage(n, n.UsedMemory)+"; "+share(n, memoryShare))
		command.Row(w, "disk", diskShare(n.Machine)+", "+usage(n, n.UsedDisk)+", "+freeDisk(n)+" free; "+share(n, diskShare))
		if n.Capacity.GPUs > 0 {
			command.Row(w, "gpus", gpuShare(n))
		}
		command.Row(w, "vms", fmt.Sprintf("%d, running with %s of memory (limit %s)", n.VMs, command.Size(n.VMMemoryBytes), command.Size(cmp.Or(n.VMMemoryLimitBytes, n.Capacity.MemoryBytes))))
		if n.DiskPressure != "" {
			command.Row(w, "disk pressure", n.DiskPressure)
		}
		for _, p := range n.Problems {
			command.Row(w, "problem", problemText(p))
		}
		command.Row(w, "host", command.CPUs(n.Machine.MilliCPU)+" cores, "+command.Size(n.Machine.MemoryBytes)+" of memory, "+command.Size(n.Machine.DiskBytes)+" of disk")
		if n.ClockAheadSeconds != 0 {
			command.Row(w, "clock", clock(n)+" of the server's")
		}
		command.Row(w, "address", command.OrDash(n.Address))
		features := wrapped(n.CPUFeatures)
		command.Row(w, "cpu features", command.OrDash(features[0]))
		for _, more := range features[1:] {
			command.Row(w, "", more)
		}
		command.Row(w, "labels", command.Pairs(n.Labels))
		command.Row(w, "taints", taints(n))
		if n.Failures > 0 {
			command.Row(w, "recent failures", strconv.FormatFloat(n.Failures, 'f', 1, 64))
		}
		command.Row(w, "engines", strings.Join(n.Engines, ","))
		printDedication(w, &n)
		command.Row(w, "version", n.Version)
		command.Row(w, "system", n.Architecture+", "+n.Kernel)
		command.Row(w, "registered", n.RegisteredAt.Local().Format(time.DateTime))
	})
}

// wrapped joins words into lines that fit a terminal. It returns at least one line, which may be empty.
func wrapped(words []string) []string {
	const width = 90
	lines := []string{""}
	for _, word := range words {
		if last := &lines[len(lines)-1]; len(*last)+len(word) < width {
			*last = strings.TrimPrefix(*last+" "+word, " ")
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

func percent(part float64) string { return strconv.FormatFloat(part*100, 'f', 0, 64) + "%" }

// changeNode updates a node, and prints the result that now formats.
func (nc nodeCommands) changeNode(ctx context.Context, node string, u client.UpdateNodeRequest, now func(client.Node) string) error {
	cn, err := nc.Target.Connect()
	if err != nil {
		return err
	}
	n, err := cn.API.UpdateNode(ctx, node, u)
	if err != nil {
		return cn.Check(err)
	}
	return nc.Print(n, func(w io.Writer) { command.Row(w, "node "+n.Name+" "+now(n)) })
}

func (nc nodeCommands) nodeLabel() *cobra.Command {
	return &cobra.Command{
		Use:   "label NODE KEY=VALUE|KEY- ...",
		Short: "Set or remove node labels",
		Long: "Set or remove node labels.\n\n" +
			"KEY- removes a label. Labels persist across restarts. A sandbox with the metadata\n" +
			"cloister.dev/node-selector is placed only on nodes with matching labels.",
		Example:           "  cloister node label node-1 zone=eu disk=nvme\n  cloister node label node-1 disk-",
		Args:              command.TwoOrMore("a node and labels: NODE KEY=VALUE ... or NODE KEY- ..."),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			u := client.UpdateNodeRequest{Labels: make(map[string]*string)}
			for _, arg := range args[1:] {
				key, value, set := strings.Cut(arg, "=")
				bare, remove := strings.CutSuffix(arg, "-")
				switch {
				case set && key != "":
					u.Labels[key] = &value
				case remove && bare != "":
					u.Labels[bare] = nil
				default:
					return &command.UsageError{Err: fmt.Errorf("label %q: expected KEY=VALUE to set it or KEY- to remove it", arg)}
				}
			}
			return nc.changeNode(c.Context(), args[0], u, func(n client.Node) string { return "labels: " + command.Pairs(givenLabels(n)) })
		},
	}
}

// givenLabels are a node's labels without those that Cloister sets on every node.
func givenLabels(n client.Node) map[string]string {
	out := maps.Clone(n.Labels)
	maps.DeleteFunc(out, func(key, _ string) bool { return strings.HasPrefix(key, types.LabelPrefix) })
	return out
}

func (nc nodeCommands) nodeTaint() *cobra.Command {
	return &cobra.Command{
		Use:   "taint NODE KEY[=VALUE]:EFFECT|KEY[:EFFECT]- ...",
		Short: "Set or remove node taints",
		Long: "Set or remove node taints.\n\n" +
			"KEY- removes a taint. NoSchedule keeps new sandboxes off the node, unless their metadata\n" +
			"cloister.dev/tolerations lists the taint. PreferNoSchedule only lowers the node's score.",
		Example:           "  cloister node taint node-1 gpu=only:NoSchedule\n  cloister node taint node-1 old:PreferNoSchedule\n  cloister node taint node-1 gpu-",
		Args:              command.TwoOrMore("a node and taints: NODE KEY=VALUE:NoSchedule ... or NODE KEY- ..."),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			var u client.UpdateNodeRequest
			for _, arg := range args[1:] {
				bare, remove := strings.CutSuffix(arg, "-")
				head, effect, _ := strings.Cut(bare, ":")
				key, value, _ := strings.Cut(head, "=")
				t := client.Taint{Key: key, Value: value, Effect: effect}
				if remove {
					u.RemoveTaints = append(u.RemoveTaints, t)
				} else {
					u.AddTaints = append(u.AddTaints, t)
				}
			}
			return nc.changeNode(c.Context(), args[0], u, func(n client.Node) string { return "taints: " + taints(n) })
		},
	}
}

func (nc nodeCommands) nodeCordon() *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use:   "cordon NODE",
		Short: "Stop scheduling new sandboxes on a node",
		Long: "Stop scheduling new sandboxes on a node.\n\n" +
			"Existing sandboxes stay on the node, and paused ones can still resume there.",
		Example:           "  cloister node cordon node-1 --reason 'new disk on Friday'",
		Args:              command.Exactly(1, "one node, by name or ID"),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			yes := true
			return nc.changeNode(c.Context(), args[0], client.UpdateNodeRequest{Cordoned: &yes, Reason: reason}, func(client.Node) string { return "cordoned" })
		},
	}
	c.Flags().StringVar(&reason, "reason", "", "reason `TEXT`, shown by 'node show'")
	return c
}

func (nc nodeCommands) nodeUncordon() *cobra.Command {
	return &cobra.Command{
		Use:               "uncordon NODE",
		Short:             "Resume scheduling on a node",
		Example:           "  cloister node uncordon node-1",
		Args:              command.Exactly(1, "one node, by name or ID"),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			no := false
			return nc.changeNode(c.Context(), args[0], client.UpdateNodeRequest{Cordoned: &no}, func(client.Node) string { return "uncordoned" })
		},
	}
}

func nodeNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListNodes(ctx)
	out := make([]string, 0, len(all))
	for _, n := range all {
		out = append(out, n.Name+"\t"+clientconn.Printable(nodeState(n)+" "+n.ID))
	}
	return out, err
}
