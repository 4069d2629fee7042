package guestnet

import (
	"cmp"
	"fmt"
	"net/netip"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	setDrops  = "drops" // counts each guest's packets that a connection limit has dropped
	chainFull = "full"
)

// fullChain counts a packet and drops it. These are two rules, because a full set ends its rule.
func fullChain() chain {
	count := []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4},
		&expr.Dynset{SrcRegKey: 1, SetName: setDrops, Operation: unix.NFT_DYNSET_OP_UPDATE, Exprs: []expr.Any{&expr.Counter{}}},
	}
	return chain{name: chainFull, rules: [][]expr.Any{rule(ipv4(expr.CmpOpEq), count), verdict(expr.VerdictDrop)}}
}

// dropReader reads setDrops. It has its own connection, so that a kill does not wait for the firewall's transactions.
type dropReader struct {
	mu   sync.Mutex
	conn *nftables.Conn
	seen map[netip.Addr]uint64
}

// TakeDrops returns how many packets of each guest the connection limits have dropped since the last call. Those of released networks
// have the empty ID.
func (m *Manager) TakeDrops() (map[types.SandboxID]int64, error) {
	d := &m.drops
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.conn == nil {
		if err := inNamespace(m.host, func() (err error) { d.conn, err = dialNftables(); return err }); err != nil {
			return nil, err
		}
	}
	elements, err := d.conn.GetSetElements(&nftables.Set{Table: ruleSet{plan: m.plan}.tableRef(), Name: setDrops})
	if err != nil {
		d.disconnect()
		return nil, fmt.Errorf("list nftables set %s: %w", setDrops, err)
	}
	before, drops := d.seen, map[types.SandboxID]int64{}
	d.seen = make(map[netip.Addr]uint64, len(elements))
	for _, e := range elements {
		guest, _ := netip.AddrFromSlice(e.Key) // the set's type
		n := cmp.Or(e.Counter, &expr.Counter{}).Packets
		if d.seen[guest] = n; n >= before[guest] { // a new table restarts the count
			n -= before[guest]
		}
		if n > 0 {
			drops[m.ownerOf(guest)] += int64(n) //nolint:gosec // a count of packets
		}
	}
	return drops, nil
}

func (m *Manager) ownerOf(guest netip.Addr) types.SandboxID {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, s := range m.attached {
		if s != nil && m.plan.guest(s.index) == guest {
			return id
		}
	}
	return ""
}

// disconnect closes the connection. The caller holds mu.
func (d *dropReader) disconnect() {
	if d.conn != nil {
		_ = d.conn.CloseLasting() // nothing is buffered
		d.conn = nil
	}
}
