//go:build hosts

package gvisor

import (
	"bufio"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestTooManyThreadsIsAnError(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(1024)
	conn, err := g.wire.dial(t)
	g.check(err)
	defer func() { _ = conn.Close() }()
	g.check(conn.SetDeadline(time.Time{})) // on a busy host, each thread waits for a CPU several times
	_, err = fmt.Fprintln(conn, "exceed threads")
	g.check(err)
	if got, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(got, "errno=11") {
		t.Errorf("got %q, %v; want EAGAIN", got, err)
	}
}
