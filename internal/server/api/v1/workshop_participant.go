package v1

import (
	"cmp"
	"io"
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/workshop"
	"github.com/cloister-dev/cloister/internal/server/workshop/roster"
)

// maxRoster limits the size of a participant list, in bytes.
const maxRoster = 4 << 20

func parseRoster(w http.ResponseWriter, r *http.Request) (client.RosterReport, error) {
	raw, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRoster))
	if err != nil {
		return client.RosterReport{}, errdefs.Invalidf("read roster: %v; the limit is %d MiB", err, maxRoster>>20)
	}
	people, report, err := roster.Participants(raw, r.URL.Query().Get("encoding"))
	if err != nil {
		return client.RosterReport{}, errdefs.Invalidf("%v", err)
	}
	entries := each(people, func(p roster.Person) client.RosterEntry { return client.RosterEntry{Name: p.Name, Mail: p.Mail} })
	return client.RosterReport{People: entries, Notes: report.Notes, EncodingAssumed: report.EncodingAssumed}, nil
}

func (*workshopHandler) readRoster(w http.ResponseWriter, r *http.Request) error {
	report, err := parseRoster(w, r)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, report.People)
}

func (*workshopHandler) reportRoster(w http.ResponseWriter, r *http.Request) error {
	report, err := parseRoster(w, r)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, report)
}

func (h *workshopHandler) invite(w http.ResponseWriter, r *http.Request) error {
	var body client.InviteParticipantsRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	made, err := h.workshops.Invite(r.Context(), r.PathValue("id"), each(body.People, func(p client.RosterEntry) workshop.Person { return workshop.Person(p) }))
	if err != nil {
		return err
	}
	shop, err := h.workshops.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusCreated, each(made, func(one workshop.Invited) client.Invitation { return h.invitationToWire(shop.ID, &one) }))
}

func (h *workshopHandler) relink(w http.ResponseWriter, r *http.Request) error {
	shop, err := h.workshops.Get(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	made, err := h.workshops.ReplaceLink(r.Context(), shop.ID, r.PathValue("participant"))
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, h.invitationToWire(shop.ID, &made))
}

func (h *workshopHandler) removeParticipant(w http.ResponseWriter, r *http.Request) error {
	if err := h.workshops.Remove(r.Context(), r.PathValue("id"), r.PathValue("participant")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *workshopHandler) invitationToWire(id string, one *workshop.Invited) client.Invitation {
	return client.Invitation{ID: one.ID, Name: one.Name, Mail: one.Mail, Link: h.linkTo(id, one.Secret)}
}

// linkTo returns the join link for a token. The token is in the fragment, which browsers do not send to servers.
func (h *workshopHandler) linkTo(id, token string) string {
	return strings.TrimSuffix(cmp.Or(h.sandboxes.About().BrowserURL, h.sandboxes.About().APIURL), "/") + "/console/workshop#" + id + ":" + token
}
