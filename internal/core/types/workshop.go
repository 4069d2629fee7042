package types

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// The metadata keys that identify the workshop and the participant of a sandbox.
const (
	KeyWorkshop    = LabelPrefix + "workshop"
	KeyParticipant = LabelPrefix + "participant"
	// KeySeat marks a sandbox that the server created for a seat. Unlike the other two, clients cannot set it.
	KeySeat = LabelPrefix + "seat"
)

// Workshop gives each participant one sandbox or VM until a deadline.
type Workshop struct {
	// ID is "ws" followed by 18 characters. IDs are never reused.
	ID string `json:"id"`
	// Name is unique within the project.
	Name    string  `json:"name"`
	Project Project `json:"project"`
	// Title is free text that participants see instead of the name.
	Title string `json:"title,omitempty"`
	// UserData is the cloud-init user data of each VM.
	UserData string `json:"user_data,omitempty"`
	// Participants get a sandbox from Template or a VM from Image.
	Template string `json:"template,omitempty"`
	Image    string `json:"image,omitempty"`
	// Size is the resources of each participant's sandbox or VM.
	Size Resources `json:"size"`
	// Egress are the outbound rules of each sandbox or VM; nil for the default.
	Egress *EgressRules `json:"egress,omitempty"`
	// Places is the number of seats.
	Places int `json:"places"`
	// Sandboxes and VMs stop at Deadline and are deleted Grace later.
	Deadline time.Time     `json:"deadline"`
	Grace    time.Duration `json:"grace"`
	// Instructions are Markdown.
	Instructions string `json:"instructions,omitempty"`
	// Files were handed out. Each new sandbox or VM receives them.
	Files []WorkshopFile `json:"files,omitempty"`
	// Link is the hash of the shared join link's token; empty if participants are invited individually.
	Link string `json:"link,omitempty"`
	// LinkBy is who issued Link; nil in records of version 0.2.
	LinkBy *Issuer `json:"link_by,omitempty"`
	// Warned and Stopped record that the warning and the stop for the current deadline are done.
	Warned       bool          `json:"warned,omitempty"`
	Stopped      bool          `json:"stopped,omitempty"`
	Participants []Participant `json:"participants,omitempty"`
	CreatedAt    time.Time     `json:"created_at"`
	// CreatedBy is the ID of the key that created it; empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// Owner is the user whose quota its sandboxes or VMs use; empty for none, and in records of version 0.2.
	Owner string `json:"owner,omitempty"`
}

// Participant occupies a seat in a workshop.
type Participant struct {
	// ID is unique within the workshop.
	ID   string `json:"id"`
	Name string `json:"name,omitempty"`
	Mail string `json:"mail,omitempty"`
	// Token is the hash of the participant's token.
	Token string `json:"token"`
	// TokenBy is who issued Token, or the link that the participant joined with; nil in records of version 0.2.
	TokenBy *Issuer `json:"token_by,omitempty"`
	// Machine is the ID of the participant's sandbox or VM, once it has been created.
	Machine  string    `json:"machine,omitempty"`
	JoinedAt time.Time `json:"joined_at,omitzero"`
	// Password is the console password of the participant's VM.
	Password string `json:"password,omitempty"`
	// NeedsFiles means that Machine is new, and has not received the workshop's files yet.
	NeedsFiles bool `json:"needs_files,omitempty"`
}

// WorkshopFile is a file that was handed out. The servers store its content with the disk images.
type WorkshopFile struct {
	Path   string `json:"path"`
	Digest string `json:"digest"`
	Bytes  int64  `json:"bytes"`
}

const workshopPrefix = "ws"

const workshopIDForm pattern = `^` + workshopPrefix + `[a-z0-9]{18}$`

// NewWorkshopID returns a new workshop ID.
func NewWorkshopID() string { return workshopPrefix + randomText(18) }

// IsWorkshopID reports whether text has the form of a workshop ID.
func IsWorkshopID(text string) bool { return workshopIDForm.MatchString(text) }

// CheckWorkshopName validates the name of a workshop. Errors: ErrInvalid.
func CheckWorkshopName(name string) error {
	if !vmNameForm.MatchString(name) || len(name) > 40 { // it is the prefix of its VMs' names
		return errdefs.Invalidf("name %.80q: expected 1 to 40 characters of a-z, 0-9 and '-', as in python-1", name)
	}
	if IsWorkshopID(name) {
		return errdefs.Invalidf("name %q: it has the form of a workshop ID; choose another name", name)
	}
	return nil
}
