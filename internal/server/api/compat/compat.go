// Package compat serves the routes that clients of other products expect: a master/slave API for nodes and VMs, and
// node information below /internal/meta.
//
// It only translates between those APIs and the server's services.
package compat

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// Routes returns the package's routes.
func Routes(s *server.Server) []httpio.Route {
	slaves, vm, meta := &slaveHandler{nodes: s.Nodes, members: s.Membership}, &vmHandler{vms: s.VMs}, &metaHandler{nodes: s.Nodes, members: s.Membership}
	return httpio.Group("Routes for clients of other products", []httpio.Route{
		{Method: "GET", Path: "/slaves", Handle: slaves.list, Permission: rbac.ViewCluster, Summary: "List nodes."},
		{Method: "POST", Path: "/slaves", Handle: slaves.add, Permission: rbac.AdminCluster, Summary: "Create a single-use join token and return the join command.", Request: httpio.JSONBody[addSlaveRequest]()},
		{Method: "POST", Path: "/slaves/heartbeat", Handle: rejectHeartbeat, Permission: rbac.ViewCluster, Flags: httpio.ReadOnly, Summary: "Not supported (501): nodes report over their own connection."},
		{Method: "GET", Path: "/slaves/{id}", Handle: slaves.get, Permission: rbac.ViewCluster, Summary: "Get a node."},
		{Method: "DELETE", Path: "/slaves/{id}", Handle: slaves.remove, Permission: rbac.OperateCluster, Summary: "Remove a node."},
		{Method: "GET", Path: "/host/info", Handle: slaves.hostInfo, Permission: rbac.ViewCluster, Summary: "Get the total, allocated and measured resources of all nodes."},
		{Method: "GET", Path: "/vms", Handle: vm.list, Permission: rbac.ViewProject, Summary: "List VMs."},
		{Method: "POST", Path: "/vms", Handle: vm.create, Permission: rbac.UseProject, Summary: "Create and start a VM.", Request: httpio.JSONBody[createVMRequest]()},
		{Method: "GET", Path: "/vms/{id}", Handle: vm.get, Permission: rbac.ViewProject, Summary: "Get a VM."},
		{Method: "DELETE", Path: "/vms/{id}", Handle: vm.remove, Permission: rbac.UseProject, Summary: "Delete a VM."},
		{Method: "POST", Path: "/vms/{id}/start", Handle: vm.command(types.VMStart), Permission: rbac.UseProject, Summary: "Start a VM."},
		{Method: "POST", Path: "/vms/{id}/stop", Handle: vm.command(types.VMStop), Permission: rbac.UseProject, Summary: "Stop a VM."},
		{Method: "GET", Path: "/internal/meta/nodes", Handle: meta.list, Permission: rbac.ViewCluster, Summary: "List nodes with their health and capacity."},
		{Method: "GET", Path: "/internal/meta/nodes/{id}", Handle: meta.get, Permission: rbac.ViewCluster, Summary: "Get a node by ID, name or address."},
	})
}
