package compat

import (
	"cmp"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/utilization"
)

// slaveHandler presents nodes as the slaves of a master.
type slaveHandler struct {
	nodes   *nodes.Manager
	members *membership.Manager
}

// size is an amount of resources in whole CPUs, MB and GB.
type size struct {
	CPU    int64 `json:"total_cpu"`
	Memory int64 `json:"total_mem"`
	Disk   int64 `json:"total_disk"`
}

const (
	perCPU = 1000
	perMB  = 1 << 20
	perGB  = 1 << 30
)

func sizeOf(r types.Resources) size {
	return size{CPU: r.MilliCPU / perCPU, Memory: r.MemoryBytes / perMB, Disk: r.DiskBytes / perGB}
}

type slave struct {
	ID            string    `json:"id"`
	Name          string    `json:"name"`
	Hostname      string    `json:"hostname"`
	Port          int       `json:"port"`
	Status        string    `json:"status"`
	LastHeartbeat time.Time `json:"last_heartbeat"`
	size
}

func slaveToWire(n *cluster.Node) slave {
	out := slave{ID: string(n.ID), Name: n.Name, Hostname: cmp.Or(n.Address, n.Name), Status: "Online", LastHeartbeat: n.LastSeenAt.UTC(), size: sizeOf(hostResources(n))}
	if host, port, err := net.SplitHostPort(n.Address); err == nil {
		out.Hostname = host
		out.Port, _ = strconv.Atoi(port) // 0 for a service name
	}
	switch n.State {
	case types.NodeSuspect, types.NodeDown:
		out.Status = "Offline"
	case types.NodeCordoned, types.NodeDraining, types.NodeDrained:
		out.Status = "Maintenance"
	case types.NodeReady:
	}
	return out
}

// hostResources returns the resources of a node's host. Older nodes only report the capacity for sandboxes.
func hostResources(n *cluster.Node) types.Resources {
	out := n.Machine
	out.MilliCPU, out.MemoryBytes, out.DiskBytes = cmp.Or(out.MilliCPU, n.Capacity.MilliCPU), cmp.Or(out.MemoryBytes, n.Capacity.MemoryBytes), cmp.Or(out.DiskBytes, n.Capacity.DiskBytes)
	return out
}

func (h *slaveHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.nodes.ListNodes(r.Context())
	if err != nil {
		return err
	}
	out := make([]slave, 0, len(all))
	for i := range all {
		out = append(out, slaveToWire(&all[i]))
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *slaveHandler) get(w http.ResponseWriter, r *http.Request) error {
	n, err := h.nodes.GetNode(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, slaveToWire(&n))
}

func (h *slaveHandler) remove(w http.ResponseWriter, r *http.Request) error {
	if err := h.nodes.RemoveNode(r.Context(), r.PathValue("id"), false); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// pendingSlave is a host that has yet to join, and therefore has no ID.
type pendingSlave struct {
	Name        string    `json:"name"`
	Status      string    `json:"status"`
	JoinCommand string    `json:"join_command"`
	ExpiresAt   time.Time `json:"expires_at"`
	Note        string    `json:"note"`
}

const pendingNote = "The server does not connect to hostname or port, and does not store api_key. Run join_command on the host; GET /slaves lists it after that."

func rejectHeartbeat(http.ResponseWriter, *http.Request) error {
	return errdefs.Unsupportedf("nodes send heartbeats over their own connection; POST /slaves returns the command that makes a host a node")
}

var nameForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

type addSlaveRequest struct {
	Name     string `json:"name"`
	Hostname string `json:"hostname"`
}

// add responds with a join command, because a host can only become a node by joining.
func (h *slaveHandler) add(w http.ResponseWriter, r *http.Request) error {
	var body addSlaveRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	name := cmp.Or(body.Name, body.Hostname)
	if name != "" && !nameForm.MatchString(name) { // the name goes into a shell command
		return errdefs.Invalidf("name %.80q: must be 1 to 63 letters, digits, '.', '_' and '-'", name)
	}
	httpio.SetRequestedName(r, name)
	once := 1
	t, err := h.members.CreateToken(r.Context(), membership.TokenRequest{Role: types.RoleNode, Uses: &once, Ancestors: httpio.CallerOf(r).Lineage()})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, t.ID)
	at := "SERVER:3003"
	if len(t.Servers) > 0 {
		at = t.Servers[0]
	}
	command := "cloister join " + at + " --token " + t.Text
	if name != "" {
		command += " --node-name " + name
	}
	return httpio.JSON(w, http.StatusCreated, pendingSlave{Name: name, Status: "Offline", JoinCommand: command, ExpiresAt: t.ExpiresAt, Note: pendingNote})
}

// hostInfo presents the whole cluster as a single host.
func (h *slaveHandler) hostInfo(w http.ResponseWriter, r *http.Request) error {
	all, err := h.nodes.ListNodes(r.Context())
	if err != nil {
		return err
	}
	var total, used types.Resources
	for i := range all {
		total, used = total.Add(hostResources(&all[i])), used.Add(all[i].Allocated)
	}
	held, measured := sizeOf(used), utilization.Sum(time.Now(), all...).Used
	return httpio.JSON(w, http.StatusOK, struct {
		Hostname string `json:"hostname"`
		Slaves   int    `json:"slaves"`
		size
		UsedCPU    int64 `json:"used_cpu"`
		UsedMemory int64 `json:"used_mem"`
		UsedDisk   int64 `json:"used_disk"`
		// The fields above are allocations. These are the hosts' measured use, in the same units.
		RealCPU    float64 `json:"real_cpu"`
		RealMemory int64   `json:"real_mem"`
		RealDisk   int64   `json:"real_disk"`
	}{r.Host, len(all), sizeOf(total), held.CPU, held.Memory, held.Disk, float64(measured.MilliCPU) / perCPU, measured.MemoryBytes / perMB, measured.DiskBytes / perGB})
}
