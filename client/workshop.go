package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// Workshop gives each participant of a class a sandbox or a VM.
type Workshop struct {
	ID string `json:"id"`
	// Name is unique within the project.
	Name    string `json:"name"`
	Project string `json:"project,omitempty"`
	// Title is free text that participants see instead of the name.
	Title string `json:"title,omitempty"`
	// Owner is the user who created it.
	Owner string `json:"owner,omitempty"`
	// Template or Image is the source of the participants' sandboxes or VMs.
	Template string `json:"template,omitempty"`
	Image    string `json:"image,omitempty"`
	// Places is the number of seats. Taken counts the assigned seats, and Joined the participants who have joined.
	Places int `json:"places"`
	Taken  int `json:"taken"`
	Joined int `json:"joined"`
	// The sandboxes or VMs stop at Deadline and are deleted at DeleteAt.
	Deadline time.Time `json:"deadline"`
	DeleteAt time.Time `json:"delete_at"`
	// Stopped reports that they have stopped.
	Stopped bool `json:"stopped,omitempty"`
	// Open allows anyone with the link to join, not only the named participants.
	Open bool `json:"open,omitempty"`
	// Instructions are Markdown.
	Instructions string `json:"instructions,omitempty"`
	// Participants is omitted from lists.
	Participants []Participant `json:"participants,omitempty"`
	CreatedAt    time.Time     `json:"created_at"`
	// CreatedBy is the ID of the key that created it. It is empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// Egress are the outbound rules of each sandbox or VM.
	Egress *EgressLists `json:"egress,omitempty"`
}

// Participant has a seat in a workshop.
type Participant struct {
	ID   string `json:"id"`
	Name string `json:"name,omitempty"`
	Mail string `json:"mail,omitempty"`
	// Machine is the ID of the participant's sandbox or VM, and State is its state. Both are empty until the participant joins.
	Machine  string    `json:"machine,omitempty"`
	State    string    `json:"state,omitempty"`
	JoinedAt time.Time `json:"joined_at,omitzero"`
}

// RosterEntry is an entry of a workshop's roster.
type RosterEntry struct {
	Name string `json:"name,omitempty"`
	Mail string `json:"mail,omitempty"`
}

// CreateWorkshopRequest is the body of POST /v1/workshops.
type CreateWorkshopRequest struct {
	// Name is 1 to 40 characters of a-z, 0-9 and '-'.
	Name string `json:"name"`
	// Title is free text that participants see instead of the name.
	Title string `json:"title,omitempty"`
	// UserData is cloud-init user data for each VM.
	UserData string `json:"user_data,omitempty"`
	// Set Template for sandboxes, or Image for VMs. The default is the template "base".
	Template string `json:"template,omitempty"`
	Image    string `json:"image,omitempty"`
	// CPUs, MemoryBytes and DiskBytes are the size of each VM, as in [CreateVMRequest].
	CPUs        int   `json:"cpus,omitempty"`
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
	DiskBytes   int64 `json:"disk_bytes,omitempty"`
	// Places is the number of seats, 1 to 1000. The default is the length of the roster.
	Places   int       `json:"places,omitempty"`
	Deadline time.Time `json:"deadline"`
	// GraceSeconds is the delay from the deadline to the deletion. The default is one day.
	GraceSeconds *int64 `json:"grace_seconds,omitempty"`
	Instructions string `json:"instructions,omitempty"`
	// People is the roster. Without one, anyone with the link can join.
	People []RosterEntry `json:"people,omitempty"`
	// Egress are the outbound rules of each sandbox or VM.
	Egress *EgressLists `json:"egress,omitempty"`
}

// Invitation is a participant's personal link, or the workshop's shared link if ID is empty.
type Invitation struct {
	ID   string `json:"id,omitempty"`
	Name string `json:"name,omitempty"`
	Mail string `json:"mail,omitempty"`
	Link string `json:"link"`
}

// CreatedWorkshop is a new workshop. The server returns its links only once.
type CreatedWorkshop struct {
	Workshop
	// Link is the shared link. Invitations are the personal links.
	Link        string       `json:"link,omitempty"`
	Invitations []Invitation `json:"invitations,omitempty"`
}

// UpdateWorkshopRequest is the body of PATCH /v1/workshops/{id}. Omitted fields are unchanged.
type UpdateWorkshopRequest struct {
	Deadline time.Time `json:"deadline,omitzero"`
	Places   int       `json:"places,omitempty"`
	// Instructions replaces the instructions. Participants see the change immediately.
	Instructions *string `json:"instructions,omitempty"`
	Title        *string `json:"title,omitempty"`
}

// InviteParticipantsRequest is the body of POST /v1/workshops/{id}/participants.
type InviteParticipantsRequest struct {
	People []RosterEntry `json:"people"`
}

// WorkshopScreens has the content of the participants' terminals.
type WorkshopScreens struct {
	// Next is the value of since for the next request.
	Next    int64            `json:"next"`
	Screens []WorkshopScreen `json:"screens"`
}

// WorkshopScreen is the terminal that a participant used last.
type WorkshopScreen struct {
	Participant string `json:"participant"`
	Columns     uint32 `json:"columns"`
	Rows        uint32 `json:"rows"`
	// Shown is the terminal's recent raw output.
	Shown []byte `json:"shown"`
}

// JoinWorkshopRequest is the body of POST /v1/workshops/{id}/join.
type JoinWorkshopRequest struct {
	// Token is the part of a link that follows the workshop's ID, or a seat's token.
	Token string `json:"token"`
	// Name is the optional name that the instructor sees.
	Name string `json:"name,omitempty"`
	// Cookie returns the seat's token as a cookie.
	Cookie bool `json:"cookie,omitempty"`
	// Other takes a new seat even if the browser's cookie already has one.
	Other bool `json:"other,omitempty"`
}

// WorkshopSeat is a participant's seat, with its sandbox or VM.
type WorkshopSeat struct {
	// WorkshopID and Workshop are the workshop's ID and name.
	WorkshopID string `json:"workshop_id"`
	Workshop   string `json:"workshop"`
	Name       string `json:"name,omitempty"`
	// Link reopens the seat in any browser.
	Link string `json:"link,omitempty"`
	// Kind is "sandbox" or "vm". Machine is its ID, and State its state.
	Kind    string `json:"kind"`
	Machine string `json:"machine,omitempty"`
	State   string `json:"state,omitempty"`
	// User and Password log in to a VM's console.
	User         string    `json:"user,omitempty"`
	Password     string    `json:"password,omitempty"`
	Deadline     time.Time `json:"deadline"`
	DeleteAt     time.Time `json:"delete_at"`
	Instructions string    `json:"instructions,omitempty"`
	// Token works as an API key for the seat. Only the response to a join has it, and only if it sets no cookie.
	Token string `json:"token,omitempty"`
	// Title is the workshop's title, if it has one.
	Title string `json:"title,omitempty"`
	// ProxyURL and Domain locate the ports of the sandbox or VM, as in [Status].
	ProxyURL string `json:"proxy_url,omitempty"`
	Domain   string `json:"domain,omitempty"`
}

func workshopPath(ref string) string { return "/v1/workshops/" + url.PathEscape(ref) }

// ListWorkshops returns all workshops, sorted by name.
func (c *Client) ListWorkshops(ctx context.Context) ([]Workshop, error) {
	return get[[]Workshop](ctx, c, "/v1/workshops")
}

// GetWorkshop returns a workshop and its participants, by name or ID.
func (c *Client) GetWorkshop(ctx context.Context, ref string) (Workshop, error) {
	return get[Workshop](ctx, c, workshopPath(ref))
}

// CreateWorkshop creates a workshop and reserves its seats.
func (c *Client) CreateWorkshop(ctx context.Context, req CreateWorkshopRequest) (CreatedWorkshop, error) {
	var out CreatedWorkshop
	err := c.callRestricting(ctx, http.MethodPost, "/v1/workshops", req, &out)
	return out, err
}

// UpdateWorkshop changes a workshop's deadline, seats or instructions.
func (c *Client) UpdateWorkshop(ctx context.Context, ref string, req UpdateWorkshopRequest) (Workshop, error) {
	var out Workshop
	_, err := c.call(ctx, http.MethodPatch, workshopPath(ref), req, &out)
	return out, err
}

// DeleteWorkshop deletes a workshop and its sandboxes or VMs.
func (c *Client) DeleteWorkshop(ctx context.Context, ref string) error {
	_, err := c.call(ctx, http.MethodDelete, workshopPath(ref), nil, nil)
	return err
}

// InviteParticipants adds participants. It returns an invitation for each one who is new.
func (c *Client) InviteParticipants(ctx context.Context, ref string, people []RosterEntry) ([]Invitation, error) {
	var out []Invitation
	_, err := c.call(ctx, http.MethodPost, workshopPath(ref)+"/participants", InviteParticipantsRequest{People: people}, &out)
	return out, err
}

// RotateWorkshopLink replaces a participant's link, or the shared link if participant is empty. The old link stops working.
func (c *Client) RotateWorkshopLink(ctx context.Context, ref, participant string) (Invitation, error) {
	path := workshopPath(ref) + "/link"
	if participant != "" {
		path = workshopPath(ref) + "/participants/" + url.PathEscape(participant) + "/link"
	}
	var out Invitation
	_, err := c.call(ctx, http.MethodPost, path, nil, &out)
	return out, err
}

// RemoveParticipant removes a participant and deletes that participant's sandbox or VM.
func (c *Client) RemoveParticipant(ctx context.Context, ref, participant string) error {
	_, err := c.call(ctx, http.MethodDelete, workshopPath(ref)+"/participants/"+url.PathEscape(participant), nil, nil)
	return err
}

// GetWorkshopScreens returns the participants' terminals that have changed since an earlier response.
func (c *Client) GetWorkshopScreens(ctx context.Context, ref string, since int64) (WorkshopScreens, error) {
	return get[WorkshopScreens](ctx, c, withQuery(workshopPath(ref)+"/screens", url.Values{"since": {formatInt(since)}}))
}

// ResetParticipant replaces a participant's sandbox or VM with a new one.
func (c *Client) ResetParticipant(ctx context.Context, ref, participant string) (WorkshopSeat, error) {
	var out WorkshopSeat
	_, err := c.call(ctx, http.MethodPost, workshopPath(ref)+"/participants/"+url.PathEscape(participant)+"/reset", nil, &out)
	return out, err
}

// JoinWorkshop takes a seat in a workshop, or returns to it. It needs no key.
func (c *Client) JoinWorkshop(ctx context.Context, id string, req JoinWorkshopRequest) (WorkshopSeat, error) {
	var out WorkshopSeat
	_, err := c.call(ctx, http.MethodPost, workshopPath(id)+"/join", req, &out)
	return out, err
}

// GetOwnSeat returns the seat whose token is the client's key.
func (c *Client) GetOwnSeat(ctx context.Context, id string) (WorkshopSeat, error) {
	return get[WorkshopSeat](ctx, c, workshopPath(id)+"/place")
}

// ResetOwnSeat replaces the sandbox or VM of the seat whose token is the client's key.
func (c *Client) ResetOwnSeat(ctx context.Context, id string) (WorkshopSeat, error) {
	var out WorkshopSeat
	_, err := c.call(ctx, http.MethodPost, workshopPath(id)+"/place/reset", nil, &out)
	return out, err
}

// RestartOwnSeat restarts the sandbox or VM of the seat whose token is the client's key. Its files are retained.
func (c *Client) RestartOwnSeat(ctx context.Context, id string) (WorkshopSeat, error) {
	var out WorkshopSeat
	_, err := c.call(ctx, http.MethodPost, workshopPath(id)+"/place/restart", nil, &out)
	return out, err
}
