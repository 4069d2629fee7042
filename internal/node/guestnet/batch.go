package guestnet

import (
	"errors"
	"net/netip"

	"github.com/google/nftables"
)

// maxBatch limits the changes in one transaction, and so the latency of the first one.
const maxBatch = 256

// change is a request to set or delete the permit of a link. The zero permit stands for a link that is not in the table.
type change struct {
	link        string
	before, now permit
	err         error
}

// batch has the changes that arrived while mu was held, at most one for each link. The kernel validates the whole table for each transaction
// that adds a jump, so they share one.
type batch struct {
	changes map[string]*change
	done    chan struct{}
}

// put sets the permit of a link in the table.
func (f *firewall) put(link string, p permit) error {
	return f.submit(&change{link: link, now: p})
}

// drop removes the link from the table, and reports whether its connections may have been translated: it had a network or outbound rules.
func (f *firewall) drop(link string) (translated bool, err error) {
	c := &change{link: link}
	err = f.submit(c)
	return c.before.Member.Address.IsValid() || c.before.Rules != nil, err
}

// submit returns when the kernel has the change. The caller that opens a batch commits it.
func (f *firewall) submit(c *change) error {
	f.batchMu.Lock()
	b := f.open
	leads := b == nil || b.changes[c.link] != nil || len(b.changes) >= maxBatch
	if leads {
		b = &batch{changes: map[string]*change{}, done: make(chan struct{})}
		f.open = b
	}
	b.changes[c.link] = c
	f.batchMu.Unlock()
	if leads {
		f.commit(b)
	}
	<-b.done
	return c.err
}

func (f *firewall) commit(b *batch) {
	defer close(b.done)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.batchMu.Lock()
	if f.open == b {
		f.open = nil
	}
	f.batchMu.Unlock()

	var accepted []*change
	whole := false
	for _, c := range b.changes {
		if c.err = f.checkSpans(c.link, &c.now); c.err != nil {
			continue
		}
		c.before, accepted = f.permits[c.link], append(accepted, c)
		if !c.now.exists() {
			f.deleteDesired(c.link)
			continue
		}
		f.setDesired(c.link, c.now)
		retryEgress := c.now.Rules.NeedFilter() && !f.rules.egress
		whole = whole || !f.built || retryEgress || c.before.exists() && c.before.guest != c.now.guest
	}
	var err error
	if whole || f.built && f.transact(func(conn *nftables.Conn) error { return f.syncChanges(conn, accepted) }) != nil {
		err = f.replace()
	}
	for _, c := range accepted {
		if c.err = err; c.now.exists() && c.before.sealed() != c.now.sealed() {
			c.err = errors.Join(err, f.setForwarding(c.link))
		}
		if c.err == nil {
			c.err = f.checkEgress(&c.now)
		}
	}
}

// syncChanges adds recorded changes to a transaction. The caller holds mu.
func (f *firewall) syncChanges(conn *nftables.Conn, changes []*change) (err error) {
	var members []netip.Addr
	for _, c := range changes {
		switch was, is := c.before.exists(), c.now.exists(); {
		case is && !was:
			err = errors.Join(err, conn.SetAddElements(f.set(setGuests), guestElements(c.link, c.now)))
		case was && !is:
			err = errors.Join(err, conn.SetDeleteElements(f.set(setGuests), guestElements(c.link, c.before)))
		}
		err = errors.Join(err, f.syncLink(conn, c.link, &c.before, &c.now))
		members = append(members, c.before.Member.Address, c.now.Member.Address)
	}
	return errors.Join(err, f.syncMembers(conn, members...))
}
