package workshop

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Change lists the fields of a workshop to update. Zero and nil fields are left unchanged.
type Change struct {
	Deadline     time.Time
	Places       int
	Instructions *string
	Title        *string
}

// Update changes a workshop.
// Errors: ErrNotFound, ErrInvalid, ErrConflict for fewer seats than are taken, ErrExhausted if more seats exceed a quota, and those of
// Extend.
func (ws *Manager) Update(ctx context.Context, ref string, c Change) (types.Workshop, error) {
	w, err := ws.Get(ctx, ref)
	if err == nil && !c.Deadline.IsZero() {
		err = checkDeadline(c.Deadline, time.Now())
	}
	if err == nil && c.Instructions != nil {
		err = checkInstructions(*c.Instructions)
	}
	if err == nil && (c.Places < 0 || c.Places > maxSeats) {
		err = errdefs.Invalidf("places %d: must be 1 to %d", c.Places, maxSeats)
	}
	if err == nil && (c.Places > 0 || c.Instructions != nil || c.Title != nil) {
		err = ws.updateSeats(ctx, &w, func(w *types.Workshop) error { return c.apply(w) })
	}
	if err != nil || c.Deadline.IsZero() {
		return w, err
	}
	return ws.Extend(ctx, w.ID, c.Deadline)
}

func (c *Change) apply(w *types.Workshop) error {
	if c.Places > 0 {
		if taken := len(w.Participants); c.Places < taken {
			return errdefs.Conflictf("%d seats are too few: %d are taken in workshop %s; remove participants first", c.Places, taken, w.Name)
		}
		w.Places = c.Places
	}
	if c.Instructions != nil {
		w.Instructions = *c.Instructions
	}
	if c.Title != nil {
		w.Title = *c.Title
	}
	return checkTitle(w.Title)
}

// updateSeats changes a record and adjusts the quota reservation to the new number of seats.
func (ws *Manager) updateSeats(ctx context.Context, w *types.Workshop, change func(*types.Workshop) error) error {
	var kept int64
	more := func(by int64) error { return unless(ws.cluster.Quotas.ResizeReserve(w.ID, by), errdefs.ErrNotFound) } // a stopped workshop has no reservation
	err := ws.update(ctx, w, func(w *types.Workshop) error {
		before := w.Places
		if err := change(w); err != nil {
			return err
		}
		by := int64(w.Places-before) - kept
		if err := more(by); err != nil {
			return fmt.Errorf("reserve %d more seats: %w", by, err)
		}
		kept += by
		return nil
	})
	if err != nil && kept != 0 {
		_ = more(-kept) // restores the previous reservation
	}
	return err
}

// Invited is a participant with the seat's token, which is returned only once.
type Invited struct {
	types.Participant

	Secret string
}

// Invite adds participants, and adds seats if there are too few. Each existing seat matches at most one entry, which is skipped,
// so an extended list can be submitted again. Errors: ErrNotFound, ErrInvalid, ErrExhausted if the seats exceed a quota.
func (ws *Manager) Invite(ctx context.Context, ref string, people []Person) ([]Invited, error) {
	w, err := ws.Get(ctx, ref)
	if err == nil {
		err = checkPeople(people)
	}
	if err != nil {
		return nil, err
	}
	var made []Invited
	err = ws.updateSeats(ctx, &w, func(w *types.Workshop) error {
		made = nil
		unmatched := slices.Clone(w.Participants)
		for _, p := range people {
			if p.Name == "" && p.Mail == "" {
				return errdefs.Invalidf("each participant needs a name or an email address")
			}
			if i := slices.IndexFunc(unmatched, func(there types.Participant) bool { return p.is(&there) }); i >= 0 {
				unmatched = slices.Delete(unmatched, i, i+1)
				continue
			}
			token := addSeat(w, p, new(types.IssuerOf(ctx)))
			made = append(made, Invited{w.Participants[len(w.Participants)-1], token})
		}
		w.Places = max(w.Places, len(w.Participants))
		if w.Places > maxSeats {
			return errdefs.Invalidf("%d participants: the limit is %d", w.Places, maxSeats)
		}
		return nil
	})
	return made, err
}

func (p *Person) is(there *types.Participant) bool {
	if p.Mail != "" && there.Mail != "" {
		return strings.EqualFold(p.Mail, there.Mail) && (p.Name == "" || there.Name == "" || strings.EqualFold(p.Name, there.Name)) // siblings may share an address
	}
	return p.Name != "" && strings.EqualFold(p.Name, there.Name)
}

// ReplaceLink replaces a participant's link or, if participant is empty, the shared link. The old link stops working. Participants who joined
// through the old shared link retain their seats. Errors: ErrNotFound.
func (ws *Manager) ReplaceLink(ctx context.Context, ref, participant string) (Invited, error) {
	w, err := ws.Get(ctx, ref)
	if err != nil {
		return Invited{}, err
	}
	by := new(types.IssuerOf(ctx))
	if participant == "" {
		link := newToken(linkPrefix)
		return Invited{Secret: link}, ws.update(ctx, &w, func(w *types.Workshop) error { w.Link, w.LinkBy = hash(link), by; return nil })
	}
	made := Invited{Secret: newToken(seatPrefix)}
	err = ws.update(ctx, &w, func(w *types.Workshop) error {
		i, err := indexOf(w, participant)
		if err != nil {
			return err
		}
		w.Participants[i].Token, w.Participants[i].TokenBy = hash(made.Secret), by
		made.Participant = w.Participants[i]
		return nil
	})
	return made, err
}

// Remove removes a participant, deletes the machine and frees the seat. Errors: ErrNotFound, ErrUnavailable if the machine is unreachable.
func (ws *Manager) Remove(ctx context.Context, ref, participant string) error {
	w, _, err := ws.find(ctx, ref, participant)
	if err != nil {
		return err
	}
	_, err = ws.withSeat(ctx, &w, participant, func(ctx context.Context) (types.Participant, error) {
		w, p, err := ws.find(ctx, w.ID, participant)
		if err == nil {
			err = ws.vacate(ctx, &w, &p)
		}
		if err != nil {
			return p, err
		}
		return p, ws.update(ctx, &w, func(w *types.Workshop) error {
			w.Participants = slices.DeleteFunc(w.Participants, func(there types.Participant) bool { return there.ID == participant })
			return nil
		})
	})
	return err
}
