// Package meter counts the bytes of the connections that outbound rules allow by address. They bypass the egress filter, so a Meter follows
// each in the kernel's connection tracking, from the firewall's log entry to its end.
//
// It enables net.netfilter.nf_conntrack_acct, and never disables it. A Meter is safe for concurrent use.
package meter

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
)

const (
	// maxFlows limits the followed connections of one guest. Further ones get no byte counts.
	maxFlows = 1024
	// firstPoll delays the first poll. The firewall logs a packet before the kernel lists its connection, which would seem to have ended.
	firstPoll = 100 * time.Millisecond
	// maxInterval limits the time between two polls of a connection. The kernel tracks a reset connection for 10 more seconds.
	maxInterval = 8 * time.Second
)

// Meter follows the connections of a node's guests. It follows none until Open succeeds.
type Meter struct {
	mu        sync.Mutex // held across netlink calls, which do not wait
	packets   int        // the NFLOG socket
	conntrack int        // the socket for queries
	buf       []byte
	// flows has the connections of each guest, by their encoded tuple. It is nil unless the Meter is open.
	flows map[netip.Addr]map[string]*Flow
}

// Flow is a connection that a Meter follows.
type Flow struct {
	Guest netip.Addr
	// Entry is the log entry for its end, with the counts of the last poll.
	Entry types.EgressEntry

	tuple      string
	start, due time.Time
}

// Open starts to follow the connections whose first packet the firewall sends to an NFLOG group. It does nothing on an open Meter.
func (m *Meter) Open(group uint16) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.flows != nil {
		return nil
	}
	if err := os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_acct", []byte("1"), 0); err != nil {
		return fmt.Errorf("enable connection accounting: %w", err)
	}
	conntrack, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return fmt.Errorf("open netlink: %w", err)
	}
	packets, err := filter.OpenPacketLog(group)
	if err != nil {
		return errors.Join(err, unix.Close(conntrack))
	}
	m.packets, m.buf, m.conntrack, m.flows = packets, make([]byte, 64<<10), conntrack, make(map[netip.Addr]map[string]*Flow)
	return nil
}

// Close closes the sockets, and stops following all connections.
func (m *Meter) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.flows != nil {
		_, _ = unix.Close(m.packets), unix.Close(m.conntrack) // nothing is buffered
	}
	m.flows = nil
}

// receive starts to follow the connections that the firewall has logged since the last call.
func (m *Meter) receive(now time.Time) {
	for m.flows != nil {
		n, _, err := unix.Recvfrom(m.packets, m.buf, unix.MSG_DONTWAIT)
		if err != nil {
			return
		}
		for _, packet := range filter.LoggedPackets(m.buf[:n]) {
			guest, e := filter.ParsePacket(packet)
			tuple := tupleOf(packet)
			if tuple == "" || len(m.flows[guest]) >= maxFlows {
				continue
			}
			if m.flows[guest] == nil {
				m.flows[guest] = make(map[string]*Flow)
			}
			e.Verdict, e.Closed = types.EgressAllowed, true
			m.flows[guest][tuple] = &Flow{Guest: guest, Entry: e, tuple: tuple, start: now, due: now.Add(firstPoll)}
		}
	}
}

// Due returns the connections to poll. Call it several times a second.
func (m *Meter) Due(now time.Time) (due []*Flow) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.receive(now)
	for _, flows := range m.flows {
		for _, f := range flows {
			if !f.due.After(now) {
				f.due, due = now.Add(min(now.Sub(f.start), maxInterval)), append(due, f)
			}
		}
	}
	return due
}

// Poll updates a connection's counts. It reports true once, when the connection has ended and has counts.
func (m *Meter) Poll(f *Flow) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.flows[f.Guest][f.tuple] != f || m.read(f) {
		return false
	}
	if delete(m.flows[f.Guest], f.tuple); len(m.flows[f.Guest]) == 0 {
		delete(m.flows, f.Guest)
	}
	return f.Entry.SentBytes > 0
}

// Refresh updates the counts of a guest's connections. Call it before cutting any, because that deletes the kernel's counts.
func (m *Meter) Refresh(guest netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refresh(guest)
}

func (m *Meter) refresh(guest netip.Addr) {
	m.receive(time.Now())
	for _, f := range m.flows[guest] {
		m.read(f)
	}
}

// Remove stops following a guest's connections, and returns those that have counts.
func (m *Meter) Remove(guest netip.Addr) (ended []*Flow) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refresh(guest)
	for _, f := range m.flows[guest] {
		if f.Entry.SentBytes > 0 {
			ended = append(ended, f)
		}
	}
	delete(m.flows, guest)
	return ended
}
