package v1

import (
	"cmp"
	"io"
	"net/http"
	"path"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

func (h *workshopHandler) handOut(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	all, err := h.workshops.HandOut(r.Context(), r.PathValue("id"), q.Get("path"), httpio.SlowBody(w, r))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, func(d workshop.Delivery) client.HandOutResult {
		out := client.HandOutResult{Participant: d.Participant.ID, Name: cmp.Or(d.Participant.Name, d.Participant.Mail), Pending: d.Participant.Machine == ""}
		if d.Err != nil {
			out.Error = httpio.Message(d.Err)
		}
		return out
	}))
}

func (h *workshopHandler) withdraw(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	if err := h.workshops.Withdraw(r.Context(), r.PathValue("id"), q.Get("path")); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (h *workshopHandler) readHandout(w http.ResponseWriter, r *http.Request) error {
	seat, err := h.callerSeat(r)
	q, invalid := httpio.Query(r)
	if err := cmp.Or(err, invalid); err != nil {
		return err
	}
	content, err := h.workshops.OpenFile(&seat.Workshop, q.Get("path"))
	if err != nil {
		return err
	}
	defer func() { _ = content.Close() }() // only read
	return sendFile(w, r, path.Base(q.Get("path")), content)
}

func (h *workshopHandler) collect(w http.ResponseWriter, r *http.Request) error {
	if participant := r.URL.Query().Get("participant"); participant != "" {
		return h.writeArchive(w, r)(h.workshops.Seat(r.Context(), r.PathValue("id"), participant))
	}
	shop, err := h.workshops.Get(r.Context(), r.PathValue("id"))
	return h.writeArchive(w, r)(workshop.Seat{Workshop: shop}, err)
}

func (h *workshopHandler) collectOwn(w http.ResponseWriter, r *http.Request) error {
	return h.writeArchive(w, r)(h.callerSeat(r))
}

// writeArchive sends the files of a seat, or of the whole workshop if the seat has no participant.
func (h *workshopHandler) writeArchive(w http.ResponseWriter, r *http.Request) func(workshop.Seat, error) error {
	return func(at workshop.Seat, err error) error {
		q, invalid := httpio.Query(r)
		if err := cmp.Or(err, invalid); err != nil {
			return err
		}
		name := at.Name
		if at.Participant.ID != "" {
			name, at.Participants = name+"-"+at.Participant.ID, []types.Participant{at.Participant}
		}
		return sendLazyDownload(w, r, name+".zip", func(to io.Writer) error { return h.workshops.Collect(r.Context(), &at.Workshop, q.Get("path"), to) })
	}
}
