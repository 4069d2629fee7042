package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/api/exchange"
	"github.com/cloister-dev/cloister/internal/client"
	"github.com/cloister-dev/cloister/internal/network"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

func (s *server) networkRoutes() []exchange.Route {
	return []exchange.Route{
		{Method: "GET", Path: "/v1/networks", Handle: s.listNetworks},
		{Method: "POST", Path: "/v1/networks", Handle: s.createNetwork},
		{Method: "GET", Path: "/v1/connections", Handle: s.listConnections},
		{Method: "GET", Path: "/v1/networks/{name}", Handle: s.getNetwork},
		{Method: "PATCH", Path: "/v1/networks/{name}", Handle: s.updateNetwork},
		{Method: "DELETE", Path: "/v1/networks/{name}", Handle: s.removeNetwork},
		{Method: "POST", Path: "/v1/networks/{name}/exposure", Handle: s.exposeNetwork},
	}
}

func (s *server) listNetworks(w http.ResponseWriter, r *http.Request) error {
	return exchange.JSON(w, http.StatusOK, each(s.Networks.List(r.Context()), networkToWire))
}

func (s *server) createNetwork(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateNetwork
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	exchange.Tried(r, body.Name)
	n, err := s.Networks.Create(r.Context(), body.Name, exchange.CallerOf(r).Key())
	if err != nil {
		return err
	}
	exchange.Made(r, n.Name)
	return exchange.JSON(w, http.StatusCreated, networkToWire(n))
}

func (s *server) getNetwork(w http.ResponseWriter, r *http.Request) error {
	n, err := s.Networks.Get(r.Context(), r.PathValue("name"))
	if err != nil {
		return err
	}
	return exchange.JSON(w, http.StatusOK, networkToWire(n))
}

func (s *server) updateNetwork(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateNetwork
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	n, err := s.Networks.SetNames(r.Context(), r.PathValue("name"), body.Names)
	if err != nil {
		return err
	}
	return exchange.JSON(w, http.StatusOK, networkToWire(n))
}

func (s *server) exposeNetwork(w http.ResponseWriter, r *http.Request) error {
	var body client.ChangeExposure
	if err := exchange.Read(w, r, &body); err != nil {
		return err
	}
	n, err := s.Networks.Get(r.Context(), r.PathValue("name"))
	if err != nil {
		return err
	}
	if !exchange.CallerOf(r).Role.Covers(sandbox.KeyAdmin) { // what is behind it belongs to whom the machines do
		return sandbox.Deniedf("machines and their ports are exposed by administrators of the cluster alone: ask one for network %s", n.Name)
	}
	if n, err = s.Networks.Expose(r.Context(), n.Name, network.Exposure(body)); err != nil {
		return err
	}
	return exchange.JSON(w, http.StatusOK, networkToWire(n))
}

func (s *server) removeNetwork(w http.ResponseWriter, r *http.Request) error {
	if err := s.Networks.Remove(r.Context(), r.PathValue("name")); err != nil {
		return err
	}
	return exchange.Empty(w)
}

func (s *server) listConnections(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Networks.Connections(r.Context())
	if err != nil {
		return err
	}
	return exchange.JSON(w, http.StatusOK, each(all, func(c network.Connection) client.Connection { return client.Connection(c) }))
}

func networkToWire(n network.Network) client.Network {
	var names map[string]string
	for name, a := range n.Names {
		if names == nil {
			names = make(map[string]string, len(n.Names))
		}
		names[name] = a.String()
	}
	var openings []string
	for _, o := range n.Openings {
		openings = append(openings, o.String())
	}
	var machines []client.NetworkMachine
	for _, m := range n.Reached {
		one := client.NetworkMachine{NodeID: string(m.Node)}
		if m.Address.IsValid() {
			one.Address = m.Address.String()
		}
		machines = append(machines, one)
	}
	return client.Network{
		Names: names, Machines: machines, Openings: openings, Linked: n.Linked,
		Name: n.Name, Project: n.Project.String(), CreatedAt: n.CreatedAt, CreatedBy: n.CreatedBy,
		Members: each(n.Members, func(m sandbox.NetworkMember) client.NetworkMember {
			return client.NetworkMember{SandboxID: string(m.ID), Name: m.Name, Host: m.Host(), Address: m.Address.String(), NodeID: string(m.Node), Silent: m.Silent, Paused: m.Paused}
		}),
	}
}
