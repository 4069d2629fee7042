package v1

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// workshopHandler serves workshops.
type workshopHandler struct {
	sandboxes *sandboxes.Manager
	workshops *workshop.Manager
	guests    *guestio.Connector
}

//nolint:funlen // a table
func workshopRoutes(s *server.Server) []httpio.Route {
	h := &workshopHandler{sandboxes: s.Sandboxes, workshops: s.Workshops, guests: s.GuestIO}
	workshopParam := httpio.PathParam("id", "Workshop name or ID.")
	participantParam := httpio.PathParam("participant", "Participant ID.")
	workshopIDParam := httpio.PathParam("id", "Workshop ID.")
	collectedParam := httpio.QueryParam[string]("path", "File or directory. Default: the home directory.")
	return httpio.Group("Workshops", []httpio.Route{
		{
			Method: "GET", Path: "/v1/workshops", Handle: h.list, Permission: rbac.ViewProject,
			ID: "listWorkshops", Summary: "List workshops by name.",
			Responses: httpio.OK[[]client.Workshop](),
		},
		{
			Method: "POST", Path: "/v1/workshops", Handle: h.create, Permission: rbac.UseProject,
			ID: "createWorkshop", Summary: "Create a workshop and reserve its seats in the project's quota.",
			Request: httpio.JSONBody[client.CreateWorkshopRequest](), Responses: httpio.Created[client.CreatedWorkshop](), Errors: []int{400, 404, 409, 429, 503},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}", Handle: h.get, Permission: rbac.ViewProject,
			ID: "getWorkshop", Summary: "Get a workshop and its participants.",
			Params:    []httpio.Param{workshopParam},
			Responses: httpio.OK[client.Workshop](), Errors: []int{404},
		},
		{
			Method: "PATCH", Path: "/v1/workshops/{id}", Handle: h.update, Permission: rbac.UseProject,
			ID: "updateWorkshop", Summary: "Update a workshop.",
			Description: "A new deadline restarts the sandboxes or VMs that stopped at the old one.",
			Params:      []httpio.Param{workshopParam},
			Request:     httpio.JSONBody[client.UpdateWorkshopRequest](), Responses: httpio.OK[client.Workshop](), Errors: []int{400, 404, 429, 503},
		},
		{
			Method: "DELETE", Path: "/v1/workshops/{id}", Handle: h.delete, Permission: rbac.UseProject,
			ID: "endWorkshop", Summary: "Delete a workshop and its sandboxes or VMs.",
			Params:    []httpio.Param{workshopParam},
			Responses: httpio.NoContent(), Errors: []int{404, 503},
		},
		{
			Method: "POST", Path: "/v1/workshops/roster", Handle: h.readRoster, Permission: rbac.UseProject, Flags: httpio.ReadOnly,
			ID: "readRoster", Summary: "Parse a list of participants that was saved from a spreadsheet.",
			Description: "Nothing is created.",
			Request:     httpio.RawBody(), Responses: httpio.OK[[]client.RosterEntry](), Errors: []int{400},
		},
		{
			Method: "POST", Path: "/v1/workshops/roster/report", Handle: h.reportRoster, Permission: rbac.UseProject, Flags: httpio.ReadOnly,
			ID: "reportRoster", Summary: "Parse a CSV or .xlsx list of participants, and report how it was read.",
			Params:  []httpio.Param{httpio.QueryParam[string]("encoding", "Encoding of a text file that is not Unicode. Default: windows-1252.")},
			Request: httpio.RawBody(), Responses: httpio.OK[client.RosterReport](), Errors: []int{400},
		},
		{
			Method: "POST", Path: "/v1/workshops/capacity", Handle: h.capacity, Permission: rbac.UseProject, Flags: httpio.ReadOnly,
			ID: "checkWorkshopCapacity", Summary: "Check how many seats of a planned workshop the nodes could run now.",
			Request: httpio.JSONBody[client.WorkshopCapacityRequest](), Responses: httpio.OK[client.WorkshopCapacity](), Errors: []int{400, 404, 501},
		},
		{
			Method: "PUT", Path: "/v1/workshops/{id}/work", Handle: h.handOut, Permission: rbac.UseProject, Flags: httpio.Streams,
			AlsoRequires: rbac.Action{Verb: "use", Resource: "workshops"},
			ID:           "handOutFile", Summary: "Write a file to the sandbox or VM of every participant, including those who join later.",
			Params:  []httpio.Param{workshopParam, httpio.QueryParam[string]("path", "File path. A relative path starts at the home directory.").Require()},
			Request: httpio.RawBody().OrEmpty(), Responses: httpio.OK[[]client.HandOutResult](), Errors: []int{400, 404},
		},
		{
			Method: "DELETE", Path: "/v1/workshops/{id}/work", Handle: h.withdraw, Permission: rbac.UseProject,
			ID: "withdrawFile", Summary: "Stop handing out a file. Participants retain the copies that they have.",
			Params:    []httpio.Param{workshopParam, httpio.QueryParam[string]("path", "Path of the file, or of a directory of files.").Require()},
			Responses: httpio.NoContent(), Errors: []int{400, 404},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}/work", Handle: h.collect, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "collectFiles", Summary: "Download a path from all participants as a zip archive with a folder for each.",
			Description: "After the deadline, each sandbox or VM runs while it is read. PROBLEMS.txt in the archive lists what is missing. If nothing can be read, the status is 409.",
			Params:      []httpio.Param{workshopParam, collectedParam, httpio.QueryParam[string]("participant", "Collect only from this participant.")},
			Responses:   httpio.Raw("application/octet-stream"), Errors: []int{400, 404, 409},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}/screens", Handle: h.screens, Permission: rbac.UseProject,
			ID: "getWorkshopScreens", Summary: "Get the terminal contents of all participants.",
			Params: []httpio.Param{
				workshopParam,
				httpio.QueryParam[int]("since", "The field next of an earlier response. Only terminals that changed since then are returned.").AtMost(math.MaxInt64),
			},
			Responses: httpio.OK[client.WorkshopScreens](), Errors: []int{400, 404},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/link", Handle: h.relink, Permission: rbac.UseProject,
			ID: "relinkWorkshop", Summary: "Replace a workshop's shared link.",
			Description: "The old link stops working. Participants who have joined are not affected.",
			Params:      []httpio.Param{workshopParam},
			Responses:   httpio.OK[client.Invitation](), Errors: []int{404},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/participants", Handle: h.invite, Permission: rbac.UseProject,
			ID: "inviteParticipants", Summary: "Add participants to a workshop.",
			Description: "Seats are added as needed. Existing participants are skipped, and the response lists only the new ones.",
			Params:      []httpio.Param{workshopParam},
			Request:     httpio.JSONBody[client.InviteParticipantsRequest](), Responses: httpio.Created[[]client.Invitation](), Errors: []int{400, 404, 429},
		},
		{
			Method: "DELETE", Path: "/v1/workshops/{id}/participants/{participant}", Handle: h.removeParticipant, Permission: rbac.UseProject,
			ID: "removeParticipant", Summary: "Remove a participant and delete their sandbox or VM.",
			Description: "The seat becomes free.",
			Params:      []httpio.Param{workshopParam, participantParam},
			Responses:   httpio.NoContent(), Errors: []int{404, 503},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/participants/{participant}/link", Handle: h.relink, Permission: rbac.UseProject,
			ID: "relinkParticipant", Summary: "Replace a participant's link.",
			Description: "The old link stops working.",
			Params:      []httpio.Param{workshopParam, participantParam},
			Responses:   httpio.OK[client.Invitation](), Errors: []int{404},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}/participants/{participant}/terminal", Handle: h.viewTerminal, Permission: rbac.UseProject, Flags: httpio.Interactive,
			ID: "lookIn", Summary: "Attach to the terminal that a participant last typed in, over a WebSocket.",
			Description: "The protocol is that of GET /v1/sandboxes/{id}/terminal, but the participant controls the size. Input goes to the participant's terminal.",
			Params:      []httpio.Param{workshopParam, participantParam},
			Responses:   httpio.WebSocket(), Errors: []int{400, 404, 409},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/participants/{participant}/reset", Handle: h.resetParticipant, Permission: rbac.UseProject,
			ID: "resetParticipant", Summary: "Replace a participant's sandbox or VM with a new one.",
			Description: "The old one's data is lost.",
			Params:      []httpio.Param{workshopParam, participantParam},
			Responses:   httpio.OK[client.WorkshopSeat](), Errors: []int{404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/join", Handle: h.join, Permission: rbac.Public, Flags: httpio.BodyToken,
			ID: "joinWorkshop", Summary: "Join a workshop, or return to a seat in it.",
			Params:  []httpio.Param{workshopIDParam},
			Request: httpio.JSONBody[client.JoinWorkshopRequest](), Responses: httpio.OK[client.WorkshopSeat](), Errors: []int{400, 403, 409, 429, 503},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/preview", Handle: h.preview, Permission: rbac.Public, Flags: httpio.BodyToken | httpio.ReadOnly,
			ID: "previewWorkshop", Summary: "Get the title and deadline of a link's workshop without joining it.",
			Params:  []httpio.Param{workshopIDParam},
			Request: httpio.JSONBody[client.PreviewWorkshopRequest](), Responses: httpio.OK[client.WorkshopPreview](), Errors: []int{400, 403},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}/place", Handle: h.getOwnSeat, Permission: rbac.Authenticated, Flags: httpio.ParticipantWorkshop,
			ID: "getOwnPlace", Summary: "Get the calling participant's seat.",
			Params:    []httpio.Param{workshopIDParam},
			Responses: httpio.OK[client.WorkshopSeat](), Errors: []int{404},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}/place/handout", Handle: h.readHandout, Permission: rbac.Authenticated, Flags: httpio.ParticipantWorkshop | httpio.Streams,
			ID: "readHandout", Summary: "Download a file that was handed out to the calling participant, such as an image in the instructions.",
			Params:    []httpio.Param{workshopIDParam, httpio.QueryParam[string]("path", "Path to which the file was handed out.").Require()},
			Responses: httpio.Raw("application/octet-stream"), Errors: []int{400, 404},
		},
		{
			Method: "GET", Path: "/v1/workshops/{id}/place/work", Handle: h.collectOwn, Permission: rbac.Authenticated, Flags: httpio.ParticipantWorkshop | httpio.Interactive,
			ID: "collectOwnFiles", Summary: "Download the calling participant's files as a zip archive, also after the deadline.",
			Params:    []httpio.Param{workshopIDParam, collectedParam},
			Responses: httpio.Raw("application/octet-stream"), Errors: []int{400, 404, 409},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/place/restart", Handle: h.restartOwnSeat, Permission: rbac.Authenticated, Flags: httpio.ParticipantWorkshop,
			ID: "restartOwnPlace", Summary: "Restart the calling participant's sandbox or VM, retaining its files.",
			Params:    []httpio.Param{workshopIDParam},
			Responses: httpio.OK[client.WorkshopSeat](), Errors: []int{404, 409, 503},
		},
		{
			Method: "POST", Path: "/v1/workshops/{id}/place/reset", Handle: h.resetOwnSeat, Permission: rbac.Authenticated, Flags: httpio.ParticipantWorkshop,
			ID: "resetOwnPlace", Summary: "Replace the calling participant's sandbox or VM with a new one.",
			Description: "The old one's data is lost.",
			Params:      []httpio.Param{workshopIDParam},
			Responses:   httpio.OK[client.WorkshopSeat](), Errors: []int{404, 409, 503},
		},
	})
}

func (h *workshopHandler) list(w http.ResponseWriter, r *http.Request) error {
	return httpio.JSON(w, http.StatusOK, each(h.workshops.List(r.Context()), workshopToWire))
}

func (h *workshopHandler) create(w http.ResponseWriter, r *http.Request) error {
	var body client.CreateWorkshopRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	httpio.SetRequestedName(r, body.Name)
	grace := workshop.DefaultGrace
	if body.GraceSeconds != nil {
		var err error
		if grace, err = httpio.Seconds("grace_seconds", *body.GraceSeconds); err != nil {
			return err
		}
	}
	rules, err := listsFromWire(body.Egress)
	if err != nil {
		return err
	}
	want, err := vms.RequestedSize(body.CPUs, body.MemoryBytes, body.DiskBytes)
	if err != nil {
		return err
	}
	made, err := h.workshops.Create(r.Context(), &workshop.Request{
		Name: body.Name, Template: body.Template, Image: body.Image, Size: want, Places: body.Places, Deadline: body.Deadline, Grace: grace, Instructions: body.Instructions,
		People: each(body.People, func(p client.RosterEntry) workshop.Person { return workshop.Person(p) }), By: httpio.CallerOf(r).Key(), Egress: rules,
		Title: body.Title, UserData: body.UserData,
	})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, made.ID)
	out := client.CreatedWorkshop{Workshop: h.withParticipants(r.Context(), &made.Workshop)}
	if made.Link != "" {
		out.Link = h.linkTo(made.ID, made.Link)
	}
	for i, token := range made.Tokens {
		out.Invitations = append(out.Invitations, h.invitationToWire(made.ID, &workshop.Invited{Participant: made.Participants[i], Secret: token}))
	}
	return httpio.JSON(w, http.StatusCreated, out)
}

func (h *workshopHandler) capacity(w http.ResponseWriter, r *http.Request) error {
	var body client.WorkshopCapacityRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	want, err := vms.RequestedSize(body.CPUs, body.MemoryBytes, body.DiskBytes)
	if err != nil {
		return err
	}
	fits, size, err := h.workshops.Fits(r.Context(), &workshop.Request{
		Template: body.Template, Image: body.Image, Places: body.Places,
		Size: want,
	})
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.WorkshopCapacity{Fits: fits, Places: body.Places, Resources: resourcesToWire(size)})
}

func (h *workshopHandler) get(w http.ResponseWriter, r *http.Request) error {
	return h.write(w, r)(h.workshops.Get(r.Context(), r.PathValue("id")))
}

func (h *workshopHandler) update(w http.ResponseWriter, r *http.Request) error {
	var body client.UpdateWorkshopRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body == (client.UpdateWorkshopRequest{}) {
		return errdefs.Invalidf("nothing to change: specify title, deadline, places or instructions")
	}
	return h.write(w, r)(h.workshops.Update(r.Context(), r.PathValue("id"), workshop.Change(body)))
}

func (h *workshopHandler) delete(w http.ResponseWriter, r *http.Request) error {
	if err := h.workshops.End(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *workshopHandler) write(w http.ResponseWriter, r *http.Request) func(types.Workshop, error) error {
	return func(shop types.Workshop, err error) error {
		if err != nil {
			return err
		}
		return httpio.JSON(w, http.StatusOK, h.withParticipants(r.Context(), &shop))
	}
}

func (h *workshopHandler) resetParticipant(w http.ResponseWriter, r *http.Request) error {
	return h.writeSeat(w, r)(h.workshops.Reset(r.Context(), r.PathValue("id"), r.PathValue("participant")))
}

// join assigns a seat to the holder of a link. A browser that already has a seat returns to it, unless the link is a participant's own or
// the request sets other.
func (h *workshopHandler) join(w http.ResponseWriter, r *http.Request) error {
	var body client.JoinWorkshopRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	id := r.PathValue("id")
	if body.Cookie {
		if err := httpio.SameOrigin(r); err != nil {
			return err
		}
		if at, has := h.workshops.SeatOfToken(httpio.ParticipantCookie(r)); has && at.ID == id && !workshop.IsSeatToken(body.Token) && !body.Other {
			body.Token = httpio.ParticipantCookie(r)
		}
	}
	at, token, err := h.workshops.Join(r.Context(), id, body.Token, body.Name)
	if own, has := h.workshops.SeatOfToken(body.Token); has && body.Cookie && own.ID == id && !time.Now().Before(own.Deadline) {
		at, token, err = own, body.Token, nil // the browser needs the cookie to download the participant's files
	}
	if err != nil {
		return err
	}
	httpio.SetCreated(r, at.Participant.Machine)
	out := h.seatToWire(r.Context(), &at)
	out.Link = h.linkTo(at.ID, token)
	if body.Cookie {
		httpio.SetParticipantCookie(w, r, token, at.Deadline.Add(at.Grace))
	} else {
		out.Token = token
	}
	return httpio.JSON(w, http.StatusOK, out)
}

func (h *workshopHandler) getOwnSeat(w http.ResponseWriter, r *http.Request) error {
	return h.writeSeat(w, r)(h.callerSeat(r))
}

func (h *workshopHandler) resetOwnSeat(w http.ResponseWriter, r *http.Request) error {
	at, err := h.callerSeat(r)
	if err != nil {
		return err
	}
	return h.writeSeat(w, r)(h.workshops.Reset(r.Context(), at.ID, at.Participant.ID))
}

func (h *workshopHandler) restartOwnSeat(w http.ResponseWriter, r *http.Request) error {
	at, err := h.callerSeat(r)
	if err != nil {
		return err
	}
	return h.writeSeat(w, r)(h.workshops.Restart(r.Context(), at))
}

func (h *workshopHandler) preview(w http.ResponseWriter, r *http.Request) error {
	var body client.PreviewWorkshopRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	at, err := h.workshops.Preview(r.PathValue("id"), body.Token)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.WorkshopPreview{Title: cmp.Or(at.Title, at.Name), Deadline: at.Deadline})
}

// callerSeat returns the calling participant's seat.
func (h *workshopHandler) callerSeat(r *http.Request) (workshop.Seat, error) {
	caller := httpio.CallerOf(r)
	if caller.Participant == "" {
		return workshop.Seat{}, errdefs.NotFoundf("workshop %.80q: you are not a participant; join with the workshop's link", r.PathValue("id"))
	}
	return h.workshops.Seat(r.Context(), caller.Workshop, caller.Participant)
}

func (h *workshopHandler) writeSeat(w http.ResponseWriter, r *http.Request) func(workshop.Seat, error) error {
	return func(at workshop.Seat, err error) error {
		if err != nil {
			return err
		}
		out, token := h.seatToWire(r.Context(), &at), httpio.ParticipantCookie(r)
		if own, has := h.workshops.SeatOfToken(token); has && own.ID == at.ID && own.Participant.ID == at.Participant.ID {
			out.Link = h.linkTo(at.ID, token)
		}
		return httpio.JSON(w, http.StatusOK, out)
	}
}

func (h *workshopHandler) seatToWire(ctx context.Context, at *workshop.Seat) client.WorkshopSeat {
	out := client.WorkshopSeat{
		WorkshopID: at.ID, Workshop: at.Name, Name: cmp.Or(at.Participant.Name, at.Participant.Mail), Kind: "sandbox", Machine: at.Participant.Machine, State: h.workshops.State(ctx, &at.Workshop, &at.Participant),
		Password: at.Participant.Password, Deadline: at.Deadline, DeleteAt: at.Deadline.Add(at.Grace), Instructions: at.Instructions,
		Title: at.Title, ProxyURL: h.sandboxes.About().ProxyURL, Domain: h.sandboxes.About().Domain,
	}
	if at.Image != "" {
		out.Kind, out.User = "vm", workshop.UserName
	}
	return out
}

func workshopToWire(w types.Workshop) client.Workshop {
	joined := 0
	for _, p := range w.Participants {
		if !p.JoinedAt.IsZero() {
			joined++
		}
	}
	return client.Workshop{
		ID: w.ID, Name: w.Name, Project: w.Project.String(), Template: w.Template, Image: w.Image, Places: w.Places, Taken: len(w.Participants), Joined: joined, Deadline: w.Deadline,
		DeleteAt: w.Deadline.Add(w.Grace), Stopped: w.Stopped, Open: w.Link != "", Instructions: w.Instructions, Egress: listsToWire(w.Egress), CreatedAt: w.CreatedAt, CreatedBy: w.CreatedBy,
		Title: w.Title, Owner: w.Owner,
	}
}

func (h *workshopHandler) withParticipants(ctx context.Context, w *types.Workshop) client.Workshop {
	out := workshopToWire(*w)
	for _, p := range w.Participants {
		out.Participants = append(out.Participants, client.Participant{
			ID: p.ID, Name: p.Name, Mail: p.Mail, Machine: p.Machine, State: h.workshops.State(ctx, w, &p), JoinedAt: p.JoinedAt,
		})
	}
	return out
}
