package backups

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
)

// headBytes is enough of a backup to decrypt and decompress its manifest.
const headBytes = 1 << 20

// head is a writer that retains the start of a backup.
type head struct{ start []byte }

func (h *head) Write(p []byte) (int, error) {
	h.start = append(h.start, p[:min(len(p), headBytes-len(h.start))]...)
	return len(p), nil
}

// describeNode returns what a new backup has of the node's data, and warns of the volumes that it lacks.
func (bc commands) describeNode(ctx context.Context, h *head, passphrase string) (*client.NodeBackup, error) {
	a, err := backup.Open(ctx, bytes.NewReader(h.start), func() (string, error) { return passphrase, nil })
	if err != nil {
		return nil, fmt.Errorf("read the new backup: %w", err)
	}
	defer a.Close()
	node := &client.NodeBackup{CreatedAt: a.Manifest.CreatedAt}
	if a.Manifest.Node != nil {
		node.Omitted = a.Manifest.Node.Omitted
	}
	for _, volume := range node.Omitted {
		_, _ = fmt.Fprintf(bc.Err, "warning: the backup lacks %s\n", command.OneLine(volume))
	}
	return node, nil
}

// checkNewest stops the restore of a location's newest backup if that would lose the node's data in an older one.
func checkNewest(ctx context.Context, t *target, newest *backup.Manifest) error {
	if !t.newest || newest.Node != nil || backup.HasNodeData(t.cfg.DataDir) {
		return nil
	}
	all, err := t.location.List(ctx)
	for _, f := range slices.Backward(all) {
		if f.Name != t.name && (f.All || f.ScheduledBy == "") && hasNodeOf(ctx, t, f, newest.ClusterID) {
			return &command.StateError{Err: fmt.Errorf("this host and the newest backup have no volumes, snapshots, paused sandboxes or VM disks, but an older backup does: "+
				"run `cloister restore %s`; to restore only the server, name %s", t.location.Path(f.Name), t.location.Path(t.name))}
		}
	}
	return err
}

// hasNodeOf reports whether a backup has the node's data of a cluster. If it is unreadable, as with another passphrase, its name decides.
func hasNodeOf(ctx context.Context, t *target, f backup.File, cluster string) bool {
	in, err := t.location.Open(ctx, f.Name)
	if err != nil {
		return f.All
	}
	defer func() { _ = in.Close() }() // read-only
	a, err := backup.Open(ctx, in, func() (string, error) { return t.passphrase, nil })
	if err != nil {
		return f.All
	}
	defer a.Close()
	return a.Manifest.Node != nil && a.Manifest.ClusterID == cluster
}
