package guestnet

import (
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	mdlayher "github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// The interlock is a second table. It drops the packets of guests while the node's table is missing. The node's table marks each such
// packet just before the interlock sees it, and clears the mark just afterwards.
//
// The interlock belongs to a socket, so `nft flush ruleset` skips it, and it ends with the last process that has the socket. Each Manager
// creates its own. See ShareInterlock.
const (
	interlockPrefix = "cloister-interlock-"
	// interlockPriority precedes defragmentation, and thus the chains of other software.
	interlockPriority = -450
	interlockMark     = 0x636c6f69
	chainMarkSet      = "mark_set"
	// tableHasOwner is NFT_TABLE_F_OWNER. Kernels before 5.12 reject it.
	tableHasOwner = 2
)

// markChains are the interlock's part of the node's table. Packets from a guest's namespace arrive without a mark.
func (r ruleSet) markChains() []chain {
	set := func(name string, priority nftables.ChainPriority, mark uint32) chain {
		return chain{name, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priority, [][]expr.Any{rule(iif(expr.CmpOpEq, r.plan.own()), []expr.Any{
			&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(mark)},
			&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1},
		})}}
	}
	return []chain{set(chainMarkSet, interlockPriority-1, interlockMark), set("mark_clear", interlockPriority+1, 0)}
}

// interlock is the state of the interlock table.
type interlock struct {
	// owner is the connection that owns the table, or nil. socket is the one below it.
	owner  *nftables.Conn
	socket *mdlayher.Conn
	table  *nftables.Table
	// shared means that another process may have the socket.
	shared bool
	// unsupported means that the kernel has no tables with an owner.
	unsupported bool
}

// engageInterlock creates the interlock, unless it exists or the kernel has rejected flags. Call it once the node's table exists.
func (f *firewall) engageInterlock(flags uint32) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.interlock.owner != nil || f.interlock.unsupported {
		return nil
	}
	var (
		conn   *nftables.Conn
		socket *mdlayher.Conn
	)
	if err := inNamespace(f.host, func() (err error) {
		conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(c *mdlayher.Conn) error { socket = c; return nil }))
		return err
	}); err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	t := &nftables.Table{Name: interlockPrefix + f.rules.plan.name + "-" + rand.Text()[:8], Family: nftables.TableFamilyINet}
	err := createTable(socket, t, flags)
	f.interlock.unsupported = errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP)
	if err == nil {
		chain{"unmarked", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, interlockPriority, [][]expr.Any{
			rule(iif(expr.CmpOpEq, f.rules.plan.own()), []expr.Any{
				&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
				&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(interlockMark)},
			}, verdict(expr.VerdictDrop)),
		}}.add(conn, t)
		err = conn.Flush()
	}
	if err != nil {
		return errors.Join(fmt.Errorf("create nftables table inet %s: %w", t.Name, err), conn.CloseLasting())
	}
	f.interlock = interlock{owner: conn, socket: socket, table: t}
	return nil
}

// createTable creates a table with flags, which google/nftables does not send.
func createTable(socket *mdlayher.Conn, t *nftables.Table, flags uint32) error {
	attributes, err := mdlayher.MarshalAttributes([]mdlayher.Attribute{
		{Type: unix.NFTA_TABLE_NAME, Data: []byte(t.Name + "\x00")},
		{Type: unix.NFTA_TABLE_FLAGS, Data: binaryutil.BigEndian.PutUint32(flags)},
	})
	if err != nil {
		return err
	}
	delimiter := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	_, err = socket.SendMessages([]mdlayher.Message{
		{Header: mdlayher.Header{Type: unix.NFNL_MSG_BATCH_BEGIN, Flags: mdlayher.Request}, Data: delimiter},
		{
			Header: mdlayher.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE, Flags: mdlayher.Request | mdlayher.Acknowledge | mdlayher.Excl},
			Data:   append([]byte{byte(t.Family), unix.NFNETLINK_V0, 0, 0}, attributes...),
		},
		{Header: mdlayher.Header{Type: unix.NFNL_MSG_BATCH_END, Flags: mdlayher.Request}, Data: delimiter},
	})
	if err == nil {
		_, err = socket.Receive()
	}
	return err
}

// releaseInterlock closes the socket. With keep, the interlock lasts while another process has it. The caller holds mu.
func (f *firewall) releaseInterlock(keep bool) {
	if c := f.interlock.owner; c != nil {
		if !keep {
			c.DelTable(f.interlock.table)
		}
		_, _ = c.Flush(), c.CloseLasting() // closing suffices, but a child process may have the socket until its exec
		f.interlock.owner = nil
	}
}
