package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

func (h *sandboxHandler) recover(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	var body client.RecoverSandboxRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	timeout, err := lifetime(body.TimeoutSeconds)
	if err != nil {
		return err
	}
	if body.HostIsOff {
		if err := httpio.CallerOf(r).Rights.Require("remove", "nodes"); err != nil {
			return err
		}
	}
	box, err := h.sandboxes.Recover(r.Context(), id, sandboxes.RecoverRequest{Timeout: timeout, HostIsOff: body.HostIsOff})
	if err != nil {
		return err
	}
	return h.write(w, r, http.StatusOK, box)
}

func (h *nodeHandler) evacuate(w http.ResponseWriter, r *http.Request) error {
	var body client.EvacuateNodeRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	deadline, err := httpio.Seconds("deadline_seconds", body.DeadlineSeconds)
	if err != nil {
		return err
	}
	n, resp, err := h.nodes.Evacuate(r.Context(), r.PathValue("id"), deadline)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Evacuation{
		NodeID: string(n.ID), NodeName: n.Name, Sandboxes: append([]string{}, resp.GetSandboxIds()...), VMs: append([]string{}, resp.GetVmIds()...),
		Remaining: each(resp.GetRemaining(), func(one *agentv1.Remaining) client.Remaining {
			return client.Remaining{Kind: one.GetKind(), ID: one.GetId(), Reason: one.GetReason()}
		}),
	})
}
