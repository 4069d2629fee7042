package cluster

import (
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
)

func (cc clusterCommands) statusCommand() *cobra.Command {
	var again bool
	var of statusViews
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster's state and capacity",
		Example: "  cloister status\n" +
			"  sudo cloister status --peers",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if of.any() {
				m, err := cc.localState(c.Context())
				if err != nil {
					return err
				}
				return of.show(cc, &m)
			}
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			st, err := cn.API.GetStatus(c.Context())
			if err != nil {
				if err = cn.Check(err); cn.Local {
					err = cc.withStopReason(err)
				}
				return err
			}
			if again {
				return cc.welcome(c.Context(), cn, st)
			}
			var host client.LocalHost
			if cn.Local {
				host, _ = cn.API.GetLocalHost(c.Context()) // the rest of the status is useful without it
			}
			return cc.Print(hostStatus{st, host.Finishing}, func(w io.Writer) {
				printStatus(c.Context(), w, cn.API, st)
				finishingRows(w, host.Finishing)
			})
		},
	}
	c.Flags().BoolVar(&again, "welcome", false, "show the usage instructions that 'cloister install' printed")
	of.flags(c)
	return c
}

// hostStatus is the output of the status command.
type hostStatus struct {
	client.Status

	Finishing []client.FinishingProcess `json:"finishing,omitempty"`
}

func printStatus(ctx context.Context, w io.Writer, api *client.Client, st client.Status) {
	var now client.UtilizationSample
	if st.Project == "" && st.Member == nil {
		if samples, _ := api.GetUtilization(ctx, ""); len(samples) > 0 { // the row is optional
			now = samples[len(samples)-1]
		}
	}
	statusTable(w, st, now)
	if st.Project != "" {
		return
	}
	serverRows(ctx, w, api)
	if st.Member == nil {
		certificateRows(ctx, w, api)
	}
}

// finishingRows list this host's earlier daemons that still have connections.
func finishingRows(w io.Writer, finishing []client.FinishingProcess) {
	for _, p := range finishing {
		command.Row(w, "finishing", fmt.Sprintf("process %d, version %s, open connections: %d, until %s at the latest",
			p.PID, p.Version, p.Connections, p.Deadline.Local().Format(time.DateTime)))
	}
}

func statusTable(w io.Writer, st client.Status, now client.UtilizationSample) {
	ready := "starting"
	switch {
	case st.Ready:
		ready = "ready"
	case len(st.Nodes) > 0 && st.Nodes["ready"] == 0:
		ready = "no node is ready"
	}
	if st.Member != nil {
		memberTable(w, st.Member)
	}
	command.Row(w, "state", fmt.Sprintf("%s, up %s", ready, strings.TrimSuffix(command.Ago(st.StartedAt), " ago")))
	command.Row(w, "version", st.Version)
	if st.APIURL != "" {
		command.Row(w, "API", st.APIURL)
	}
	if st.ProxyURL != "" {
		command.Row(w, "proxy", st.ProxyURL)
	}
	if st.Member != nil && st.Member.Role == "proxy" {
		return // a proxy has no other status
	}
	if st.Project != "" {
		command.Row(w, "project", st.Project)
		inProjectRows(w, &st)
		return // nodes do not belong to a project
	}
	command.Row(w, "nodes", counts(st.Nodes))
	inProjectRows(w, &st)
	resource := func(name string, part func(client.Resources) string) {
		text := part(st.Allocated) + " of " + part(st.Capacity) + " admitted, with overcommit"
		if now.Total.MilliCPU > 0 {
			text = part(now.Used) + " of " + part(now.Total) + " in use; " + text
		}
		command.Row(w, name, text)
	}
	resource("cpu", cpuShare)
	contentionRow(w, now.Contention, st.Nodes["ready"])
	resource("memory", memoryShare)
	resource("disk", diskShare)
	if st.Capacity.GPUs+st.Allocated.GPUs > 0 {
		command.Row(w, "gpus", fmt.Sprintf("%d of %d allocated", st.Allocated.GPUs, st.Capacity.GPUs))
	}
	if st.Room != nil {
		command.Row(w, "room", roomText(st.Room))
	}
	if st.Backup != nil {
		backupRows(w, &st)
	}
}

func contentionRow(w io.Writer, highest *float64, nodes int) {
	if highest == nil {
		return
	}
	text := contentionText(*highest)
	if nodes > 1 {
		text += " on the most contended node"
	}
	command.Row(w, "contention", text)
}

func backupRows(w io.Writer, st *client.Status) {
	if b := st.Backup; b.CreatedAt.IsZero() {
		command.Row(w, "backup", "none")
	} else {
		command.Row(w, "backup", command.Ago(b.CreatedAt)+", "+b.Location)
	}
	if gap, remedy := backupGap(st.Backup); gap != "" {
		command.Row(w, "", gap+"; "+remedy)
	}
	if st.Backup.Error != "" {
		command.Row(w, "", "scheduled backups fail: "+st.Backup.Error)
	}
	if st.RestorePending {
		command.Row(w, "restore", "pending: run `cloister restore finish`")
	}
}

// inProjectRows prints the counts of project resources, if the caller may see them.
func inProjectRows(w io.Writer, st *client.Status) {
	if !st.MachinesAlone {
		command.Row(w, "sandboxes", counts(st.Sandboxes))
		command.Row(w, "templates", strconv.Itoa(st.Templates))
	}
	if st.Frozen > 0 {
		command.Row(w, "frozen", fmt.Sprintf("%d of the running sandboxes, for lack of disk space or memory; see `cloister events --type frozen`", st.Frozen))
	}
	if st.Waiting != nil {
		command.Row(w, "waiting creates", waitingText(st.Waiting))
	}
	if len(st.OldTemplates) > 0 {
		command.Row(w, "older Debian", "replace these templates with `cloister template install "+strings.Join(st.OldTemplates, " ")+" --force`")
	}
	if st.OldAgents > 0 {
		command.Row(w, "older agent", fmt.Sprintf("in %d of the templates: run `cloister template update-agent --project all`", st.OldAgents))
	}
	if st.Outdated != nil {
		outdatedRows(w, st.Outdated)
	}
}

// outdatedRows list what depends on an older gVisor version.
func outdatedRows(w io.Writer, o *client.Outdated) {
	const shown = 20
	command.Row(w, "older gVisor", fmt.Sprintf("%d in use: run `cloister sandbox restart --outdated`, rebuild templates, replace snapshots", o.Count))
	items := o.Items[:min(len(o.Items), shown)]
	for _, item := range items {
		command.Row(w, "", fmt.Sprintf("%s %s in project %s: %s", item.Kind, item.Name, item.Project, item.GVisor))
	}
	if more := o.Count - len(items); more > 0 {
		command.Row(w, "", fmt.Sprintf("%d more: see `cloister status --project all -o json`", more))
	}
}

func counts(m map[string]int) string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if m[k] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", m[k], k))
		}
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, ", ")
}

// memberTable prints a joined host's identity and connection state.
func memberTable(w io.Writer, m *client.Membership) {
	command.Row(w, "member", fmt.Sprintf("%s %s (%s) of cluster %s", m.Role, m.ID, m.Name, command.ShortID(m.ClusterID)))
	reach := "connected"
	switch {
	case m.Refused != "":
		reach = m.Refused
	case !m.Connected:
		reach = "unreachable; working standalone"
	}
	command.Row(w, "servers", fmt.Sprintf("%s: %s", strings.Join(m.Servers, ", "), reach))
	command.Row(w, "certificate", command.Expiry(m.CertificateExpiresAt)+overdueRenewal(m))
}

// backupGap describes the node's data that a server's backups lack, or returns "".
func backupGap(b *client.BackupStatus) (gap, remedy string) {
	const (
		data    = "this host's volumes, snapshots and VM disks"
		include = "set backup-all, or run `cloister backup create --all`"
		maxLag  = 7 * 24 * time.Hour
	)
	switch {
	case b.Node == nil || b.CreatedAt.IsZero():
	case b.Node.CreatedAt.IsZero():
		return "no backup of " + data + " is known", include
	case b.CreatedAt.Sub(b.Node.CreatedAt) > maxLag:
		return data + " were last backed up " + command.Ago(b.Node.CreatedAt), include
	case len(b.Node.Omitted) > 0:
		return "the last backup of the whole host lacks " + command.OneLine(strings.Join(b.Node.Omitted, "; ")), "remove the cause, and run `cloister backup create --all`"
	}
	return "", ""
}
