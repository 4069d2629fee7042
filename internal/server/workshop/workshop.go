// Package workshop gives each participant of a course a sandbox or a VM until a deadline. This package calls either one a machine, as the
// API does.
//
// It owns the workshop records, the participants and their tokens. At the deadline it stops the machines, and after a grace period it
// deletes them. Packages sandboxes and vms do the actual work. A participant is identified by a token that gives access to one seat's
// machine only.
//
// The manager is safe for concurrent use. Record updates are serialized, and concurrent requests for one seat create one machine.
package workshop

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// Records stores workshop records.
type Records interface {
	Workshops() []types.Workshop
	CreateWorkshop(ctx context.Context, w types.Workshop) error
	UpdateWorkshop(ctx context.Context, w types.Workshop, change func(*types.Workshop) error) (types.Workshop, error)
	DeleteWorkshop(ctx context.Context, w types.Workshop) error
}

// Config holds the dependencies of the workshop manager. Records is nil on a node, which then manages no workshops.
type Config struct {
	Records   Records
	Templates *templates.Manager
	Control   *sandboxes.Manager
	VMs       *vms.Manager
	Guests    *guestio.Connector
	// Files stores the files that are handed out.
	Files *vmimages.Manager
}

// Manager manages the workshops of all projects.
type Manager struct {
	// Screens mirrors the participants' terminals for the instructor.
	Screens Screens

	cluster *cluster.Cluster
	cfg     Config
	seatOps flight.Group[string, types.Participant]
	writing sync.Mutex // serializes record updates, so that many concurrent joins do not conflict in the store
	// readers counts the file transfers of each machine. The machine's lock in transfers guards its entry.
	readers   sync.Map
	transfers keylock.Set[string]
	// uploads limits each project to one upload. deliveries has a lock for each machine that is receiving the files that it lacks.
	uploads    keylock.Set[types.Project]
	deliveries keylock.Set[string]
	// delivering has the machines to which DeliverFiles is writing.
	delivering sync.Map
	// deletions has a lock for each workshop that is being deleted.
	deletions keylock.Set[string]
}

// New returns the workshop manager of a cluster, and reserves quota for the free seats.
func New(cl *cluster.Cluster, cfg Config) *Manager {
	ws := &Manager{cluster: cl, cfg: cfg}
	for _, w := range ws.all() {
		_ = ws.reserve(&w) // the quota may have been lowered
	}
	return ws
}

func (ws *Manager) all() []types.Workshop {
	if ws.cfg.Records == nil {
		return nil
	}
	return ws.cfg.Records.Workshops()
}

// The limits of a workshop.
const (
	maxSeats        = 1000
	maxInstructions = 64 << 10
	maxPersonField  = 256
	maxTitle        = 100
	maxDuration     = 90 * 24 * time.Hour
	// DefaultGrace is how long machines are retained after the deadline.
	DefaultGrace = 24 * time.Hour
)

// Request describes a workshop to create.
type Request struct {
	Name, Title string
	// UserData is the cloud-init user data of each VM.
	UserData string
	// Template selects sandboxes and Image selects VMs. If both are empty, the template is "base".
	Template, Image string
	// Size is the size of each VM. Zero fields get the VM defaults.
	Size types.Resources
	// Places is the number of seats. It may be 0 if People is set.
	Places   int
	Deadline time.Time
	// Grace is how long after the deadline machines are deleted.
	Grace        time.Duration
	Instructions string
	// Egress are the outbound rules of each sandbox or VM, or nil.
	Egress *types.EgressRules
	// People restricts the workshop to these participants. If it is empty, anyone with the shared link can join.
	People []Person
	By     string
}

// Person is an invited participant.
type Person struct{ Name, Mail string }

// Created is a new workshop with its secrets, which are returned only once: the shared Link, or Tokens in the order of the participants.
type Created struct {
	types.Workshop

	Link   string
	Tokens []string
}

// The prefixes of a seat's token and of the shared link.
const (
	seatPrefix = "wsp_"
	linkPrefix = "wsl_"
)

func newToken(prefix string) string { return prefix + rand.Text() }

func hash(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:])
}

// Create creates a workshop and reserves its seats in the quotas of the project and the user.
// Errors: ErrInvalid, ErrNotFound for the template or image, ErrConflict if the name is taken, ErrExhausted if the seats exceed a quota.
func (ws *Manager) Create(ctx context.Context, req *Request) (Created, error) {
	if ws.cfg.Records == nil {
		return Created{}, errdefs.Unsupportedf("workshops are managed by the cluster's server; send the request there")
	}
	if err := req.check(time.Now()); err != nil {
		return Created{}, err
	}
	m := Created{Workshop: types.Workshop{
		ID: types.NewWorkshopID(), Name: req.Name, Project: types.ScopeOf(ctx).Project(), Template: req.Template, Image: req.Image, Places: cmp.Or(req.Places, len(req.People)),
		Title: req.Title, UserData: req.UserData,
		Size: req.Size, Egress: req.Egress, Deadline: req.Deadline.UTC(), Grace: req.Grace, Instructions: req.Instructions, CreatedAt: time.Now().UTC(), CreatedBy: req.By, Owner: types.UserOf(ctx),
	}}
	if _, err := ws.cluster.Ceilings.Of(m.Project).Admit(req.Egress, false); err != nil {
		return Created{}, err
	}
	if err := ws.measure(ctx, &m.Workshop); err != nil {
		return Created{}, err
	}
	by := new(types.IssuerOf(ctx))
	if len(req.People) == 0 {
		m.Link = newToken(linkPrefix)
		m.Workshop.Link, m.LinkBy = hash(m.Link), by
	}
	for _, p := range req.People {
		m.Tokens = append(m.Tokens, addSeat(&m.Workshop, p, by))
	}
	if err := ws.cluster.AwaitUsage(ctx, m.Project, ws.owner(&m.Workshop)); err != nil {
		return Created{}, err
	}
	if err := ws.reserve(&m.Workshop); err != nil {
		return Created{}, fmt.Errorf("reserve %d seats: %w", m.Places, err)
	}
	if err := ws.cfg.Records.CreateWorkshop(ctx, m.Workshop); err != nil {
		ws.cluster.Quotas.Release(m.ID)
		return Created{}, err
	}
	ws.emit(ctx, "workshop_created", &m.Workshop, fmt.Sprintf("created with %d seats, until %s", m.Places, m.Deadline.Format(time.RFC3339)))
	return m, nil
}

// Fits returns how many of the requested seats the nodes could run now, and the size of one. It reads only the source, the size and the seats
// from req. Errors: ErrInvalid, ErrNotFound.
func (ws *Manager) Fits(ctx context.Context, req *Request) (int, types.Resources, error) {
	w := &types.Workshop{Template: req.Template, Image: req.Image, Size: req.Size}
	if err := cmp.Or(req.checkSeats(), ws.measure(ctx, w)); err != nil {
		return 0, w.Size, err
	}
	if w.Image != "" {
		n, err := ws.cfg.VMs.Fits(ctx, vmRequest(w))
		return int(min(n, int64(req.Places))), w.Size, err
	}
	s, err := ws.cfg.Control.ExplainSchedule(ctx, sandboxes.ScheduleQuery{Template: w.Template})
	return int(min(s.Fits, int64(req.Places))), w.Size, err
}

func (r *Request) checkSeats() error {
	switch {
	case r.Image == "" && r.UserData != "":
		return errdefs.Invalidf("user data applies only to VMs")
	case r.Template != "" && r.Image != "":
		return errdefs.Invalidf("specify either a template (for sandboxes) or an image (for VMs), not both")
	case r.Image == "" && r.Size != types.Resources{}:
		return errdefs.Invalidf("a size applies only to VMs; sandboxes get the size of their template")
	case r.Places < 0 || r.Places > maxSeats || r.Places == 0 && len(r.People) == 0:
		return errdefs.Invalidf("places %d: must be 1 to %d", r.Places, maxSeats)
	case len(r.People) > cmp.Or(r.Places, maxSeats):
		return errdefs.Invalidf("%d participants for %d seats", len(r.People), cmp.Or(r.Places, maxSeats))
	case r.Grace < 0 || r.Grace > maxDuration:
		return errdefs.Invalidf("grace %v: must be 0 to %v", r.Grace, maxDuration)
	}
	return nil
}

func (r *Request) check(now time.Time) error {
	first := types.FirstBoot{User: UserName, UserData: r.UserData}
	if err := cmp.Or(r.checkSeats(), first.Check()); err != nil {
		return err
	}
	return errors.Join(types.CheckWorkshopName(r.Name), checkTitle(r.Title), checkInstructions(r.Instructions), checkDeadline(r.Deadline, now),
		checkPeople(r.People), vms.CheckUserData(r.UserData))
}

func checkTitle(title string) error {
	if utf8.RuneCountInString(title) > maxTitle || strings.ContainsFunc(title, unicode.IsControl) {
		return errdefs.Invalidf("title %.40q: must be one line of at most %d characters", title, maxTitle)
	}
	return nil
}

func checkPeople(people []Person) error {
	for _, p := range people {
		if len(p.Name) > maxPersonField || len(p.Mail) > maxPersonField {
			return errdefs.Invalidf("participant %.40q: name and email address must be at most %d bytes each", cmp.Or(p.Name, p.Mail), maxPersonField)
		}
	}
	return nil
}

func checkInstructions(text string) error {
	if len(text) > maxInstructions || !utf8.ValidString(text) {
		return errdefs.Invalidf("instructions: must be at most %s of UTF-8, got %d bytes", types.FormatBytes(maxInstructions), len(text))
	}
	return nil
}

func checkDeadline(at, now time.Time) error {
	if !at.After(now) || at.Sub(now) > maxDuration {
		return errdefs.Invalidf("deadline %s: must be within the next %d days", at.Format(time.RFC3339), maxDuration/(24*time.Hour))
	}
	return nil
}

// measure checks that the template or image exists, and sets the size of each machine in w.
func (ws *Manager) measure(ctx context.Context, w *types.Workshop) error {
	if w.Image != "" {
		size, err := ws.cfg.VMs.Measure(ctx, vmRequest(w))
		w.Size = size
		return err
	}
	if imagename.Has(w.Template) {
		return errdefs.Invalidf("a workshop needs a template, because a cached image can change or expire: create one with `cloister template create NAME --from IMAGE`")
	}
	w.Template = cmp.Or(w.Template, templates.DefaultTemplate)
	_, b, err := ws.cfg.Templates.ResolveBuild(ctx, w.Template)
	w.Size = cluster.OrElse(b.Resources, ws.cluster.Limits.DefaultResources)
	return err
}

// reserve reserves quota for the seats that have no machine yet.
func (ws *Manager) reserve(w *types.Workshop) error {
	free := w.Places
	for i := range w.Participants {
		if w.Participants[i].Machine != "" {
			free--
		}
	}
	if w.Stopped {
		return nil
	}
	return ws.cluster.Quotas.Reserve(w.ID, w.Project, ws.owner(w), w.Size, int64(free))
}

// owner returns the user whose quota a workshop counts against, or "".
func (ws *Manager) owner(w *types.Workshop) string {
	return ws.cluster.Quotas.Owner(w.Owner, w.CreatedAt)
}

// List returns the workshops in the request's scope, sorted by project and name.
func (ws *Manager) List(ctx context.Context) []types.Workshop {
	return slices.DeleteFunc(ws.all(), func(w types.Workshop) bool { return !types.ScopeOf(ctx).Sees(w.Project) })
}

// Get returns a workshop by ID or name. Errors: ErrNotFound.
func (ws *Manager) Get(ctx context.Context, ref string) (types.Workshop, error) {
	for _, w := range ws.List(ctx) {
		if w.ID == ref || strings.EqualFold(w.Name, ref) {
			return w, nil
		}
	}
	return types.Workshop{}, errdefs.NotFoundf("workshop %.80q does not exist", ref)
}

// update changes a record.
func (ws *Manager) update(ctx context.Context, w *types.Workshop, change func(*types.Workshop) error) error {
	ws.writing.Lock()
	defer ws.writing.Unlock()
	next, err := ws.cfg.Records.UpdateWorkshop(ctx, *w, func(w *types.Workshop) error {
		w.Participants = slices.Clone(w.Participants)
		return change(w)
	})
	if err == nil {
		*w = next
	}
	return err
}

func (ws *Manager) emit(ctx context.Context, event string, w *types.Workshop, what string) {
	ws.cluster.Emit(ctx, cluster.Event{Type: event, Project: w.Project, Message: fmt.Sprintf("workshop %s %s", w.Name, what), Fields: map[string]string{"name": w.Name, "workshop_id": w.ID}})
}
