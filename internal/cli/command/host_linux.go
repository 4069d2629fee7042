package command

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// mayOpenSocket reports whether this is root, or the user of an unprivileged daemon.
func mayOpenSocket(dataDir string) bool {
	return os.Geteuid() == 0 || unix.Access(datadir.SocketPath(dataDir), unix.W_OK) == nil
}

// Node returns the ID of the node on this host, or "" if none is running.
func (t *Target) Node() string {
	h, running := datadir.HolderOf(t.DataDir)
	if !running {
		return ""
	}
	return string(h.Node)
}

// startCommand returns the command that starts this host's daemon in its role.
func (t *Target) startCommand() string {
	roles, err := daemon.RolesOf(&config.Config{DataDir: t.DataDir})
	switch {
	case err != nil || roles.Server:
		return "cloister up"
	case roles.Proxy:
		return "cloister proxy"
	}
	return "cloister node"
}

// awaitSocket waits briefly for a running daemon that has no socket. A daemon reopens it when it joins a cluster, and when a second server
// joins.
func (t *Target) awaitSocket() {
	const timeout, interval = 10 * time.Second, 50 * time.Millisecond
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for again := true; again; again = retry.Wait(ctx, interval) {
		if _, err := os.Stat(t.Socket()); err == nil {
			return
		}
		if h, running := datadir.HolderOf(t.DataDir); !running || h.PID == os.Getpid() {
			return
		}
	}
}

// FindingRows prints findings, each with its remedy on the next line.
func FindingRows(w io.Writer, all []preflight.Finding) {
	for _, f := range all {
		Row(w, string(f.Level), f.Check, f.Detail)
		if f.Remedy != "" {
			Row(w, "", "", "-> "+f.Remedy)
		}
	}
}
