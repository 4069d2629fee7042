package pressure

import "fmt"

// useStep is how many bytes a stream reserves at a time.
const useStep = 256 << 10

// Claim is the disk space or memory that one operation has reserved. It implements diskclaim.Claim.
type Claim struct {
	ledger  *Ledger
	request Request
	// sharedNode is read when the claim is opened, because its own project may change it.
	sharedNode bool

	// The ledger's mu guards the rest. reserved is part of *sum, which is the ledger's aboveFloor or inReserve.
	reserved int64
	sum      *int64
	released bool
}

// Claim opens an empty claim for an operation. The caller must release it.
func (g *Ledger) Claim(r Request) *Claim {
	return &Claim{ledger: g, request: r, sharedNode: g.sharedNode(), sum: &g.aboveFloor}
}

// set replaces the reservation. A shared download can outlive its claim, and then reserves nothing. It requires the ledger's mu.
func (c *Claim) set(bytes int64, sum *int64) {
	if c.released {
		bytes = 0
	}
	if bytes != c.reserved {
		c.ledger.balanceOf(c.request.Project).reserved += bytes - c.reserved
	}
	*c.sum -= c.reserved
	*sum += bytes
	c.reserved, c.sum = bytes, sum
}

// Reserve replaces the reservation with one of bytes, if they are admitted. Errors: ErrExhausted.
func (c *Claim) Reserve(bytes int64) error {
	g, l := c.ledger, c.ledger.level()
	g.mu.Lock()
	defer g.mu.Unlock()
	c.set(0, c.sum)
	// A reservation that is partly written counts twice. One above the floor must therefore not reduce the reserve.
	l.Free = max(l.Free-g.aboveFloor, min(l.Free, l.Floor)) - g.inReserve
	p := g.stateOf(c.request.Project)
	p.sharedNode = c.sharedNode
	v := decide(c.request, bytes, l, p)
	if v == exempt {
		return nil
	}
	b, sum := g.balanceOf(c.request.Project), &g.aboveFloor
	if v == rejected {
		return g.reject(explain(l, bytes, b.charged))
	}
	if v == fromReserve {
		sum = &g.inReserve
	}
	c.set(max(0, bytes), sum)
	return nil
}

// explain returns the figures of a rejection.
func explain(l Level, need, charged int64) string {
	text := fmt.Sprintf("it has %d MiB free and reserves %d MiB", max(0, l.Free)>>20, l.Floor>>20)
	if need>>20 > 0 {
		text += fmt.Sprintf(", and the operation needs %d MiB", need>>20)
	}
	if charged>>20 > 0 {
		text += fmt.Sprintf("; the project has taken %d MiB since the node began to run low", charged>>20)
	}
	return text
}

// Use charges bytes that no ProjectUsage will include. It reserves them if necessary.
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
	c.set(max(0, c.reserved-bytes), c.sum)
	g.balanceOf(c.request.Project).used += bytes
	return nil
}

// Cancel drops a reservation that the operation will not use.
func (c *Claim) Cancel() {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	c.set(0, c.sum)
}

// Release closes the claim. Its reservation counts against the project until the next sample shows what the operation has taken.
func (c *Claim) Release() {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	if c.released = true; c.reserved > 0 {
		c.ledger.balanceOf(c.request.Project).released += c.reserved
		c.set(0, c.sum)
	}
}
