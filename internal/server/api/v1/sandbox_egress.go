package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

const defaultEgressEntries = 1000

func (h *sandboxHandler) setEgress(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	var body client.EgressRules
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	rules, err := types.NewEgressRules(body.Allow, body.Deny, true)
	if err != nil {
		return err
	}
	box, err := h.sandboxes.SetEgress(r.Context(), id, rules)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, sandboxToWire(box))
}

func (h *sandboxHandler) egressLog(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	after, err := httpio.Time(values, "after")
	if err != nil {
		return err
	}
	limit, err := httpio.Int(values, "limit", 1, types.MaxEgressEntries, defaultEgressEntries)
	if err != nil {
		return err
	}
	entries, err := h.sandboxes.EgressLog(r.Context(), id, after, int(limit))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(entries, egressEntryToWire))
}

func egressEntryToWire(e types.EgressEntry) client.EgressEntry {
	w := client.EgressEntry{
		Time: e.Time, Protocol: e.Protocol, Name: e.Name, Port: int(e.Port), Verdict: e.Verdict, Rule: e.Rule, Reason: e.Reason,
		Closed: e.Closed, SentBytes: e.SentBytes, ReceivedBytes: e.ReceivedBytes, Skipped: e.Skipped,
	}
	if e.Address.IsValid() {
		w.Address = e.Address.String()
	}
	return w
}
