package guestnet

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"
	"strconv"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// addressList is a chain with one or two sets, which accepts the packets to and from a list of addresses. All links that permit exactly those
// addresses share it, because the cost of a transaction grows with the number of chains and sets.
type addressList struct {
	name  string
	links int
}

// listDigest identifies a list of spans. It resists collisions, because one would give a sandbox the rules of another. That of the empty
// list is zero.
type listDigest [sha256.Size]byte

func digestOf(list []span) listDigest {
	if len(list) == 0 {
		return listDigest{}
	}
	raw := make([]byte, 0, 16*len(list))
	for _, s := range list {
		raw = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(raw, s.from), s.to)
	}
	return sha256.Sum256(raw)
}

// syncPermitted points a link to the list of its permitted addresses, and deletes a list that no link uses. The caller holds mu.
func (f *firewall) syncPermitted(c *nftables.Conn, link string, before, now *permit) (err error) {
	if before.digest == now.digest {
		return nil
	}
	from, to := f.lists[before.digest], f.lists[now.digest]
	missing := to == nil && len(now.permitted) > 0
	if missing && from != nil && from.links == 1 { // a small change to a long list stays cheap
		delete(f.lists, before.digest)
		f.lists[now.digest] = from
		return f.syncList(c, from.name, before.permitted, now.permitted)
	}
	if from != nil {
		err = c.SetDeleteElements(f.set(setPermits), nameElements(link))
		if from.links--; from.links == 0 {
			delete(f.lists, before.digest)
			err = errors.Join(err, f.syncList(c, from.name, before.permitted, nil))
		}
	}
	if missing {
		f.lastList++
		to = &addressList{name: listPrefix + strconv.FormatUint(f.lastList, 10)}
		f.lists[now.digest] = to
		err = errors.Join(err, f.syncList(c, to.name, nil, now.permitted))
	}
	if to != nil {
		to.links++
		jump := &expr.Verdict{Kind: expr.VerdictJump, Chain: to.name}
		err = errors.Join(err, c.SetAddElements(f.set(setPermits), []nftables.SetElement{{Key: nameKey(link), VerdictData: jump}}))
	}
	return err
}

// singlesCapacity returns the size of the set of single addresses for a list, or 0 if the list is short and has none. A set without a size
// would be rehashed many times while a long list is added.
func singlesCapacity(list []span) uint32 {
	if len(list) <= shortSpans {
		return 0
	}
	return 1 << bits.Len(uint(len(list)))
}

// syncList creates, changes or deletes the sets and the chain of a list. It sends only the changed spans, unless the sets need another
// capacity. The caller holds mu.
func (f *firewall) syncList(c *nftables.Conn, name string, before, now []span) (err error) {
	t := f.rules.tableRef()
	// The kernel adds an address to a hash set several times faster than an interval to a tree.
	intervals := &nftables.Set{Table: t, Name: name, KeyType: nftables.TypeIPAddr, Interval: true}
	singles := &nftables.Set{Table: t, Name: name + singlesSuffix, KeyType: nftables.TypeIPAddr, Size: singlesCapacity(now)}
	setsOf := func(list []span) []*nftables.Set {
		if singlesCapacity(list) == 0 {
			return []*nftables.Set{intervals}
		}
		return []*nftables.Set{intervals, singles}
	}
	if len(before) == 0 || len(now) == 0 || singlesCapacity(before) != singles.Size {
		own := &nftables.Chain{Table: t, Name: name}
		if len(before) > 0 {
			c.FlushChain(own)
			for _, set := range setsOf(before) {
				c.DelSet(set)
			}
		}
		if before = nil; len(now) == 0 {
			c.DelChain(own)
			return nil
		}
		var rules [][]expr.Any
		for _, set := range setsOf(now) {
			err, rules = errors.Join(err, c.AddSet(set, nil)), append(rules, f.rules.listRules(set.Name)...)
		}
		chain{name: name, rules: rules}.add(c, t)
	}
	change := func(apply func(*nftables.Set, []nftables.SetElement) error, list, other []span) {
		wide, single := except(list, other, singles.Size > 0)
		for part := range slices.Chunk(wide, elementsPerMessage/2) {
			err = errors.Join(err, apply(intervals, spanElements(part)))
		}
		for part := range slices.Chunk(single, elementsPerMessage) {
			err = errors.Join(err, apply(singles, singleElements(part)))
		}
	}
	change(c.SetDeleteElements, before, now)
	change(c.SetAddElements, now, before)
	return err
}

func singleElements(list []span) []nftables.SetElement {
	out := make([]nftables.SetElement, len(list))
	for i, s := range list {
		out[i].Key = key32(s.from)
	}
	return out
}

// except returns the spans of list that other does not have. With split, it returns those of one address separately. Both lists are ordered.
func except(list, other []span, split bool) (wide, single []span) {
	for _, s := range list {
		for len(other) > 0 && other[0].from < s.from {
			other = other[1:]
		}
		switch {
		case len(other) > 0 && other[0] == s:
		case split && s.to-s.from == 1:
			single = append(single, s)
		default:
			wide = append(wide, s)
		}
	}
	return wide, single
}
