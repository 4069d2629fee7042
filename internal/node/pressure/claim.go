package pressure

import "github.com/cloister-dev/cloister/internal/core/types"

// useStep is how many bytes a stream reserves at a time.
const useStep = 256 << 10

// Refusal explains why a claim got no space. Free excludes the reservations of other claims.
type Refusal struct {
	Level

	// Need is what the claim asked for, and Charged the charge of its project, in bytes.
	Need, Charged int64
}

// Claim is what one operation takes for a project. It implements diskclaim.Claim.
type Claim struct {
	ledger  *Ledger
	project types.Project

	// The ledger's mu guards the rest. reserved is part of *pool, which is the ledger's above or below.
	reserved int64
	pool     *int64
	done     bool
}

// Claim starts an operation for a project. The caller ends it with Done.
func (g *Ledger) Claim(p types.Project) *Claim { return &Claim{ledger: g, project: p, pool: &g.above} }

// hold replaces the reservation. Shared work can outlive its claim, and then reserves nothing. It requires the ledger's mu.
func (c *Claim) hold(bytes int64, pool *int64) {
	if c.done {
		bytes = 0
	}
	c.ledger.balanceOf(c.project).reserved += bytes - c.reserved
	*c.pool -= c.reserved
	*pool += bytes
	c.reserved, c.pool = bytes, pool
}

// Reserve admits bytes if they fit above the floor, or into the project's share of the reserve. It replaces the previous reservation.
func (c *Claim) Reserve(bytes int64) error {
	g, l := c.ledger, c.ledger.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	bytes = max(0, bytes)
	c.hold(0, c.pool)
	// What is partly written counts twice. That must not cost other projects the reserve, which those writes never reach.
	l.Free = max(l.Free-g.above, min(l.Free, l.Floor)) - g.below
	switch {
	case l.Floor == 0 || l.Free >= l.Floor && bytes <= l.Free-l.Floor:
		c.hold(bytes, &g.above)
	case bytes <= l.Free && g.mayUseReserve(c.project, l, bytes):
		c.hold(bytes, &g.below)
	default:
		return g.refuse(Refusal{Level: l, Need: bytes, Charged: g.balanceOf(c.project).charged})
	}
	return nil
}

// Use charges bytes that no Holding will include. It reserves them if necessary.
func (c *Claim) Use(bytes int64) error {
	g := c.ledger
	g.mu.Lock()
	enough := c.reserved >= bytes
	g.mu.Unlock()
	if !enough {
		if err := c.Reserve(max(bytes, useStep)); err != nil {
			return err
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	c.hold(max(0, c.reserved-bytes), c.pool)
	g.balanceOf(c.project).used += bytes
	return nil
}

// Done releases the reservation. It counts against the project until the next sample shows what the operation has taken.
func (c *Claim) Done() {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	if c.done = true; c.reserved > 0 {
		c.ledger.balanceOf(c.project).ended += c.reserved
		c.hold(0, c.pool)
	}
}
