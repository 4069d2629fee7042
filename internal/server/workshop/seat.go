package workshop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Seat is a participant's seat in a workshop.
type Seat struct {
	types.Workshop

	Participant types.Participant
}

// errInvalidLink is the same for a guessed and an expired link, so that it reveals nothing.
func errInvalidLink() error {
	return errdefs.Deniedf("this workshop link is invalid, or the workshop is over; contact the instructor for a new link")
}

// SeatOfToken returns the seat that a token belongs to.
func (ws *Manager) SeatOfToken(token string) (Seat, bool) {
	if !strings.HasPrefix(token, seatPrefix) {
		return Seat{}, false
	}
	want := hash(token)
	for _, w := range ws.all() {
		if i := slices.IndexFunc(w.Participants, func(p types.Participant) bool { return p.Token == want }); i >= 0 {
			return Seat{w, w.Participants[i]}, true
		}
	}
	return Seat{}, false
}

// IsSeatToken reports whether a token has the form of a seat's token.
func IsSeatToken(token string) bool { return strings.HasPrefix(token, seatPrefix) }

// Preview returns the workshop of a link, and for a seat's token also the participant. It changes nothing. Errors: ErrDenied.
func (ws *Manager) Preview(id, token string) (Seat, error) {
	if at, known := ws.SeatOfToken(token); known && at.ID == id {
		return at, nil
	}
	for _, w := range ws.all() {
		if w.ID == id && w.Link == hash(token) {
			return Seat{Workshop: w}, nil
		}
	}
	return Seat{}, errInvalidLink()
}

// Join returns the seat for a seat's token, or assigns a new seat for the shared link. It starts the seat's machine and returns the seat's
// token.
// Errors: ErrDenied for an invalid token, ErrConflict if the workshop is over or full, and those of creating a machine.
func (ws *Manager) Join(ctx context.Context, ref, token, name string) (Seat, string, error) {
	at, err := ws.Preview(ref, token)
	if err != nil {
		return Seat{}, "", err
	}
	known := at.Participant.ID != ""
	if !time.Now().Before(at.Deadline) {
		return Seat{}, "", errdefs.Conflictf("workshop %s ended at %s; the instructor can extend it", at.Name, at.Deadline.Format(time.RFC3339))
	}
	if !known {
		if at.Participant, token, err = ws.admit(ctx, &at.Workshop, name); err != nil {
			return Seat{}, "", err
		}
	}
	err = ws.ensureRunning(ctx, &at)
	if err != nil && !known { // the caller never gets the new token
		err = errors.Join(err, ws.releaseSeat(context.WithoutCancel(ctx), &at))
	}
	return at, token, err
}

// releaseSeat frees a seat whose machine could not be created.
func (ws *Manager) releaseSeat(ctx context.Context, at *Seat) error {
	return ws.update(ctx, &at.Workshop, func(w *types.Workshop) error {
		w.Participants = slices.DeleteFunc(w.Participants, func(p types.Participant) bool { return p.ID == at.Participant.ID && p.Machine == "" })
		return nil
	})
}

const maxName = 100

// admit assigns a seat to a new participant. It does not create the machine.
func (ws *Manager) admit(ctx context.Context, w *types.Workshop, name string) (types.Participant, string, error) {
	name = strings.Join(strings.Fields(strings.ToValidUTF8(name, "")), " ")
	if len(name) > maxName {
		return types.Participant{}, "", errdefs.Invalidf("name of %d bytes: the limit is %d", len(name), maxName)
	}
	var p types.Participant
	token := ""
	err := ws.update(ctx, w, func(w *types.Workshop) error {
		if w.Link == "" { // revoked since Join checked it
			return errInvalidLink()
		}
		if len(w.Participants) >= w.Places {
			return errdefs.Conflictf("all %d seats of workshop %s are taken; the instructor can add more", w.Places, w.Name)
		}
		token = addSeat(w, Person{Name: name}, w.LinkBy)
		p = w.Participants[len(w.Participants)-1]
		return nil
	})
	return p, token, err
}

// addSeat appends a participant to w and returns the seat's token.
func addSeat(w *types.Workshop, who Person, by *types.Issuer) (token string) {
	last := 0
	for _, p := range w.Participants {
		n, _ := strconv.Atoi(p.ID) // IDs are generated below and are always numbers
		last = max(last, n)
	}
	token = newToken(seatPrefix)
	w.Participants = append(w.Participants, types.Participant{ID: strconv.Itoa(last + 1), Name: who.Name, Mail: who.Mail, Token: hash(token), TokenBy: by})
	return token
}

// ensureRunning creates or starts a seat's machine. Concurrent calls share one attempt.
func (ws *Manager) ensureRunning(ctx context.Context, at *Seat) error {
	p, _, err := ws.seatOps.Do(ctx, at.ID+"/"+at.Participant.ID, func(ctx context.Context) (types.Participant, error) {
		ctx = types.InProject(ctx, at.Project)
		w, p, err := ws.find(ctx, at.ID, at.Participant.ID)
		if err != nil {
			return p, err
		}
		there, err := ws.backend(&w).start(ctx, &w, &p)
		if err != nil || there {
			return p, err
		}
		return p, ws.createMachine(ctx, &w, &p)
	})
	if err == nil {
		at.Participant = p
	}
	return err
}

// find returns the current records of a workshop and a participant.
func (ws *Manager) find(ctx context.Context, workshop, participant string) (types.Workshop, types.Participant, error) {
	w, err := ws.Get(ctx, workshop)
	if err != nil {
		return w, types.Participant{}, err
	}
	i, err := indexOf(&w, participant)
	if err != nil {
		return w, types.Participant{}, err
	}
	return w, w.Participants[i], nil
}

// indexOf finds a participant. Errors: ErrNotFound.
func indexOf(w *types.Workshop, participant string) (int, error) {
	i := slices.IndexFunc(w.Participants, func(p types.Participant) bool { return p.ID == participant })
	if i < 0 {
		return i, errdefs.NotFoundf("workshop %s has no participant %.40q; `cloister workshop show %s` lists their numbers", w.Name, participant, w.Name)
	}
	return i, nil
}

// Seat returns a participant's seat. Errors: ErrNotFound.
func (ws *Manager) Seat(ctx context.Context, workshop, participant string) (Seat, error) {
	w, p, err := ws.find(ctx, workshop, participant)
	return Seat{w, p}, err
}

// createMachine creates the machine for a seat that has none.
func (ws *Manager) createMachine(ctx context.Context, w *types.Workshop, p *types.Participant) error {
	if err := ws.backend(w).create(types.WithUser(ctx, ws.owner(w)), w, p); err != nil {
		return fmt.Errorf("create a sandbox or VM for workshop %s: %w", w.Name, err)
	}
	joined := p.JoinedAt.IsZero()
	if joined {
		p.JoinedAt = time.Now().UTC()
	}
	if err := ws.put(ctx, w, p); err != nil { // no record would name the machine
		return errors.Join(err, ws.backend(w).remove(context.WithoutCancel(ctx), p))
	}
	if joined {
		ws.emit(ctx, "workshop_joined", w, "has a new participant in seat "+p.ID)
	}
	if p.NeedsFiles {
		ws.deliver(ctx, w, p)
	}
	return nil
}

// put records a participant's new machine, or that there is none.
func (ws *Manager) put(ctx context.Context, w *types.Workshop, p *types.Participant) error {
	return ws.update(ctx, w, func(w *types.Workshop) error {
		i, err := indexOf(w, p.ID)
		if err := cmp.Or(err, checkNotOver(w)); err != nil { // a deletion in progress would miss the machine
			return err
		}
		p.Token, p.TokenBy = w.Participants[i].Token, w.Participants[i].TokenBy // the token may have been replaced in the meantime
		p.NeedsFiles = p.Machine != "" && len(w.Files) > 0
		w.Participants[i] = *p
		return nil
	})
}

// Reset replaces a seat's machine with a new one. The old machine's data is lost. Errors: ErrNotFound, ErrConflict if the workshop is over.
func (ws *Manager) Reset(ctx context.Context, workshop, participant string) (Seat, error) {
	w, _, err := ws.find(ctx, workshop, participant)
	if err != nil {
		return Seat{}, err
	}
	if !time.Now().Before(w.Deadline) {
		return Seat{}, errdefs.Conflictf("workshop %s is over: extend it first", w.Name)
	}
	p, err := ws.withSeat(ctx, &w, participant, func(ctx context.Context) (types.Participant, error) { return ws.replace(ctx, w.ID, participant) })
	return Seat{w, p}, err
}

// Restart restarts a seat's machine and retains its files. Errors: ErrNotFound, ErrConflict if the workshop is over.
func (ws *Manager) Restart(ctx context.Context, at Seat) (Seat, error) {
	if !time.Now().Before(at.Deadline) {
		return Seat{}, errdefs.Conflictf("workshop %s is over: extend it first", at.Name)
	}
	_, err := ws.withSeat(ctx, &at.Workshop, at.Participant.ID, func(ctx context.Context) (types.Participant, error) {
		w, p, err := ws.find(ctx, at.ID, at.Participant.ID)
		if err == nil {
			err = ws.backend(&w).restart(ctx, &p)
		}
		if err == nil {
			_, err = ws.backend(&w).start(ctx, &w, &p)
		}
		return p, err
	})
	if errors.Is(err, errdefs.ErrNotFound) { // nothing is left of its machine
		err = ws.ensureRunning(ctx, &at)
	}
	return at, err
}

// withSeat calls do once no other operation on the seat is in flight.
func (ws *Manager) withSeat(ctx context.Context, w *types.Workshop, participant string, do func(context.Context) (types.Participant, error)) (types.Participant, error) {
	for {
		p, first, err := ws.seatOps.Do(ctx, w.ID+"/"+participant, func(ctx context.Context) (types.Participant, error) {
			return do(types.InProject(ctx, w.Project))
		})
		if first || ctx.Err() != nil {
			return p, err
		}
	}
}

// replace deletes a seat's machine and creates a new one.
func (ws *Manager) replace(ctx context.Context, workshop, participant string) (types.Participant, error) {
	w, p, err := ws.find(ctx, workshop, participant)
	if err != nil {
		return p, err
	}
	if err := ws.measure(ctx, new(w)); err != nil { // keep the old machine if the template or image is gone
		return p, err
	}
	if err := ws.vacate(ctx, &w, &p); err != nil {
		return p, err
	}
	p.Machine, p.Password = "", ""
	if err := ws.put(ctx, &w, &p); err != nil {
		return p, err
	}
	return p, ws.createMachine(ctx, &w, &p)
}

// vacate deletes a seat's machine and keeps its quota reserved for the next one.
func (ws *Manager) vacate(ctx context.Context, w *types.Workshop, p *types.Participant) error {
	if err := ws.backend(w).remove(ctx, p); err != nil || p.Machine == "" {
		return err
	}
	ws.Screens.Delete(p.Machine)
	ws.cluster.Quotas.Spare(w.ID)
	return nil
}
