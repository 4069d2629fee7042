package guestnet

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
	mdlayher "github.com/mdlayher/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

const (
	// elementsPerMessage keeps a message below the 64 KiB that one netlink attribute can hold.
	elementsPerMessage = 400
	// socketBytes fits one transaction with tens of thousands of elements.
	socketBytes = 32 << 20
)

// firewall keeps a node's nftables table in sync with its permits. A batch of changes is one transaction on the elements of their links. If the
// kernel rejects it because another process changed the table, the whole table is replaced atomically.
type firewall struct {
	rules ruleSet
	// all is the configured limit on the tracked connections of all guests.
	all  int
	host netns.NsHandle

	// batchMu guards open, the batch that new changes join, and its changes.
	batchMu sync.Mutex
	open    *batch

	// mu serializes the use of conn, which would otherwise interleave its callers' messages.
	mu        sync.Mutex
	conn      *nftables.Conn
	interlock interlock
	permits   map[string]permit
	built     bool
	// lists has the table's address lists, by their digests. lastList is the number in the newest one's name.
	lists    map[listDigest]*addressList
	lastList uint64
	// inspected means that the host has been read for the first table.
	inspected bool
	// egressErr is why the table lacks the chains for outbound rules.
	egressErr error
	// localMembers maps the overlay addresses of local members to their links, and remoteMembers maps those of remote members to their networks. applied
	// is the state that the table currently has, and groups numbers the networks.
	localMembers  map[netip.Addr]string
	remoteMembers map[netip.Addr]string
	asleep        map[netip.Addr]string // the networks of paused members that a connection resumes
	applied       map[netip.Addr]memberState
	groups        map[string]uint32
}

func newFirewall(rules ruleSet, all int, host netns.NsHandle) *firewall {
	return &firewall{
		rules: rules, all: all, host: host, permits: make(map[string]permit),
		localMembers: make(map[netip.Addr]string), applied: make(map[netip.Addr]memberState), groups: make(map[string]uint32),
	}
}

// setDesired records the desired state of a link. The caller holds mu.
func (f *firewall) setDesired(link string, p permit) {
	f.deleteDesired(link)
	f.permits[link] = p
	if p.Member.Address.IsValid() {
		f.localMembers[p.Member.Address] = link
	}
}

// deleteDesired deletes the desired state of a link. The caller holds mu.
func (f *firewall) deleteDesired(link string) {
	if a := f.permits[link].Member.Address; f.localMembers[a] == link {
		delete(f.localMembers, a)
	}
	delete(f.permits, link)
}

// expect records the desired state of a link, to be applied by the next rebuild.
func (f *firewall) expect(link string, p permit) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.setDesired(link, p)
}

// rebuild replaces the table, and restores the forwarding setting of each link.
func (f *firewall) rebuild() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return errors.Join(f.replace(), f.setForwarding(slices.Collect(maps.Keys(f.permits))...))
}

// ensure builds the table if this process has not done so yet.
func (f *firewall) ensure() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.built {
		return nil
	}
	return f.replace()
}

// replace replaces the whole table. If the kernel lacks what outbound rules need, the table drops all traffic of links with rules. The
// caller holds mu.
func (f *firewall) replace() (err error) {
	if !f.inspected {
		err = f.inspect()
	}
	if err == nil {
		f.rules.host, err = f.hostSpans()
	}
	if err != nil {
		f.built = false
		return err
	}
	f.rules.egress = true
	if f.egressErr = f.writeWithLimit(); f.egressErr == nil {
		return nil
	}
	f.rules.egress = false
	return f.writeWithLimit()
}

// writeWithLimit writes the table with the limit on all connections. If the table is the first on the host to use connection tracking, the
// conntrack limit is known only afterwards, and the table is written again. The caller holds mu.
func (f *firewall) writeWithLimit() error {
	f.rules.all = newConnBuckets(f.all)
	err := f.write()
	if err == nil && f.rules.all.count == 0 {
		if f.rules.all = newConnBuckets(f.all); f.rules.all.count > 0 {
			err = f.write()
		}
	}
	if err != nil && f.rules.all.count > 0 { // a kernel without nft_hash or nft_connlimit
		f.rules.all = connBuckets{}
		err = errors.Join(err, f.write())
		if f.built {
			return nil
		}
	}
	return err
}

// write writes the table in one transaction. The caller holds mu.
func (f *firewall) write() error {
	f.built, f.lists = false, make(map[listDigest]*addressList)
	err := f.transact(func(c *nftables.Conn) error {
		t := f.rules.tableRef()
		c.AddTable(t) // deleting a missing table is an error
		c.DelTable(t)
		c.AddTable(t)
		if err := f.addSets(c); err != nil {
			return err
		}
		for _, ch := range f.rules.chains() {
			ch.add(c, t)
		}
		return f.addRuledLinks(c)
	})
	if err != nil {
		return fmt.Errorf("replace nftables table inet %s: %w", f.rules.plan.table(), err)
	}
	f.built = true
	return nil
}

func (f *firewall) addSets(c *nftables.Conn) error {
	for set, fixed := range f.rules.sets() {
		elements := fixed
		for link, p := range f.permits {
			switch {
			case set.Name == setGuests:
				elements = append(elements, guestElements(link, p)...)
			case set.Name == setDirect && p.AllowInternet:
				elements = append(elements, f.rules.serviceElements(setDirect, &p)...)
			case set.Name == setInternet && p.AllowInternet:
				elements = append(elements, nameElements(link)...)
			}
		}
		if err := c.AddSet(set, nil); err != nil {
			return fmt.Errorf("add set %s: %w", set.Name, err)
		}
		for part := range slices.Chunk(elements, elementsPerMessage) {
			if err := c.SetAddElements(set, part); err != nil {
				return fmt.Errorf("fill set %s: %w", set.Name, err)
			}
		}
	}
	return errors.Join(f.addMembers(c), f.addExposure(c))
}

// intact reports whether the table exists in the kernel with all its chains and rules. It counts rules without decoding them, because
// google/nftables cannot read the direction of a ct expression.
func (f *firewall) intact() (bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var conn *mdlayher.Conn
	if err := inNamespace(f.host, func() (err error) { conn, err = mdlayher.Dial(unix.NETLINK_NETFILTER, nil); return err }); err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	defer func() { _ = conn.Close() }() // nothing was changed
	for _, ch := range f.rules.chains() {
		got, err := countRules(conn, f.rules.plan.table(), ch.name)
		if err != nil {
			return false, fmt.Errorf("list rules of chain %s: %w", ch.name, err)
		}
		if got != len(ch.rules) {
			return false, nil
		}
	}
	return true, nil
}

func countRules(conn *mdlayher.Conn, table, chain string) (int, error) {
	which := mdlayher.NewAttributeEncoder()
	which.String(unix.NFTA_RULE_TABLE, table)
	which.String(unix.NFTA_RULE_CHAIN, chain)
	attributes, err := which.Encode()
	if err != nil {
		return 0, err
	}
	rules, err := conn.Execute(mdlayher.Message{
		Header: mdlayher.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETRULE, Flags: mdlayher.Request | mdlayher.Dump},
		Data:   append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, attributes...),
	})
	return len(rules), err
}

// remove deletes the table. A missing table is not an error.
func (f *firewall) remove() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.built = false
	f.releaseInterlock(false)
	clear(f.permits)
	clear(f.localMembers)
	err := f.transact(func(c *nftables.Conn) error {
		c.AddTable(f.rules.tableRef())
		c.DelTable(f.rules.tableRef())
		return nil
	})
	if err != nil {
		return fmt.Errorf("delete nftables table inet %s: %w", f.rules.plan.table(), err)
	}
	return nil
}

// tableRanges returns the ranges of the nodes on this host, by table name.
func (f *firewall) tableRanges() (map[string][]netip.Prefix, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.dial(); err != nil {
		return nil, err
	}
	out, err := nodeRanges(f.conn)
	if err != nil {
		f.disconnect()
	}
	return out, err
}

// transact sends the changes that fill adds as one transaction. The caller holds mu.
func (f *firewall) transact(fill func(*nftables.Conn) error) error {
	if err := f.dial(); err != nil {
		return err
	}
	err := fill(f.conn)
	if err == nil {
		err = f.conn.Flush()
	}
	if err != nil {
		f.disconnect() // unread messages would be mistaken for the next response
	}
	return err
}

// dial opens the connection in the host's namespace. The caller holds mu.
func (f *firewall) dial() error {
	if f.conn != nil {
		return nil
	}
	return inNamespace(f.host, func() error {
		conn, err := dialNftables()
		f.conn = conn
		return err
	})
}

func dialNftables() (*nftables.Conn, error) {
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(c *mdlayher.Conn) error {
		return errors.Join(c.SetWriteBuffer(socketBytes), c.SetReadBuffer(socketBytes))
	}))
	if err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	return conn, nil
}

// disconnect closes the connection. The caller holds mu.
func (f *firewall) disconnect() {
	if f.conn != nil {
		_ = f.conn.CloseLasting() // nothing is buffered
		f.conn = nil
	}
}

func (f *firewall) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.releaseInterlock(f.interlock.shared)
	f.disconnect()
}

// set returns a reference to one of the table's sets, for changing its elements.
func (f *firewall) set(name string) *nftables.Set {
	return &nftables.Set{Table: f.rules.tableRef(), Name: name}
}

func nameElements(link string) []nftables.SetElement {
	return []nftables.SetElement{{Key: nameKey(link)}}
}

func guestElements(link string, p permit) []nftables.SetElement {
	return []nftables.SetElement{{Key: append(nameKey(link), p.guest.AsSlice()...)}}
}
