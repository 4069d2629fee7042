package guestnet

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// interlockPoll is how long an interlock may outlast its purpose.
const interlockPoll = 100 * time.Millisecond

// ShareInterlock returns a duplicate of the socket that owns the interlock, named after its table. The interlock outlasts the Manager while
// any process has the socket. That process must exit when AwaitInterlockObsolete returns. The file is nil if there is no interlock.
func (m *Manager) ShareInterlock() (*os.File, error) {
	m.fw.mu.Lock()
	defer m.fw.mu.Unlock()
	lock := &m.fw.interlock
	if lock.owner == nil {
		return nil, nil //nolint:nilnil // the kernel may not support it
	}
	var dup int
	raw, err := lock.socket.SyscallConn()
	if err == nil {
		controlErr := raw.Control(func(fd uintptr) { dup, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
		err = errors.Join(controlErr, err)
	}
	if err != nil {
		return nil, fmt.Errorf("duplicate the interlock's socket: %w", err)
	}
	lock.shared = true
	return os.NewFile(uintptr(dup), lock.table.Name), nil
}

// AwaitInterlockObsolete returns once the interlock with that table name must end: its node has no guests, or a newer interlock.
// Call it after the interlock's Manager has ended.
func AwaitInterlockObsolete(table string) error {
	w := interlockWatch{table: table}
	w.plan.name, _, _ = strings.Cut(strings.TrimPrefix(table, interlockPrefix), "-")
	var err error
	if w.conn, err = nftables.New(nftables.AsLasting()); err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	poll := time.NewTicker(interlockPoll)
	defer poll.Stop()
	for !w.superseded() && w.hasGuests() {
		<-poll.C
	}
	return w.conn.CloseLasting()
}

// interlockWatch checks whether an interlock is still needed. After an error, it is.
type interlockWatch struct {
	table string
	plan  plan // has only the name
	conn  *nftables.Conn
	// link is the interface index of a guest, which saves listing all links.
	link int
}

func (w *interlockWatch) superseded() bool {
	newest := w.table
	tables, err := w.conn.ListTablesOfFamily(nftables.TableFamilyINet) // oldest first
	for _, t := range tables {
		if strings.HasPrefix(t.Name, interlockPrefix+w.plan.name) {
			newest = t.Name
		}
	}
	return err == nil && newest != w.table
}

func (w *interlockWatch) hasGuests() bool {
	if _, err := netlink.LinkByIndex(w.link); err == nil {
		return true
	}
	links, err := dump(netlink.LinkList)
	for _, l := range links {
		if strings.HasPrefix(l.Attrs().Name, w.plan.own()) {
			w.link = l.Attrs().Index
			return true
		}
	}
	return err != nil
}
