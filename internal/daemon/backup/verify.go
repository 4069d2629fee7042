package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Contents describes a backup that was read completely.
type Contents struct {
	Manifest
	Keys      int `json:"keys"`
	Members   int `json:"members"`
	Templates int `json:"templates"`
	Volumes   int `json:"volumes"`
	VMs       int `json:"vms"`
	// MissingImages names the VM disk images whose files are not in the backup.
	MissingImages []string `json:"missing_images,omitempty"`
	// AuditProblems is the number of places where the audit log contradicts its hash chain.
	AuditProblems int `json:"audit_problems"`

	// FirstGVisorInBucket is the number of checkpoints in the bucket that need the sentry for 0.1 to 0.3.
	FirstGVisorInBucket int `json:"-"`

	// missing maps the file names of MissingImages to their image names.
	missing map[string][]string
}

// Verify restores the backup to a temporary directory, checks the result and deletes it. It opens no port. Errors: ErrInvalid.
func (a *Archive) Verify(ctx context.Context) (_ Contents, err error) {
	dir, err := os.MkdirTemp("", "cloister-verify-")
	if err != nil {
		return Contents{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	return a.stage(ctx, dir, false)
}

// stage builds a data directory in dir/data and checks it. It writes the disk images only if images is set.
func (a *Archive) stage(ctx context.Context, dir string, images bool) (Contents, error) {
	imageFiles := map[string]bool{}
	err := a.extract(dir, func(name string) bool {
		file, isImage := strings.CutPrefix(name, dataPrefix+imagesDir+"/")
		imageFiles[file] = isImage
		return isImage && !images
	})
	if err != nil {
		return Contents{}, err
	}
	data := filepath.Join(dir, dataPrefix)
	if _, err := os.Stat(filepath.Join(data, masterKey)); err != nil {
		return Contents{}, errdefs.Invalidf("the archive has no %s: a tar archive must have the directory server at its top level", masterKey)
	}
	cfg := store.Config{Dir: filepath.Join(data, storeDir), Logger: slog.New(slog.DiscardHandler)}
	if a.Manifest.Format > 0 {
		if err := importRecords(ctx, cfg, filepath.Join(dir, recordsEntry)); err != nil {
			return Contents{}, err
		}
	} else if _, err := os.Stat(filepath.Join(cfg.Dir, "member")); err != nil {
		return Contents{}, errdefs.Invalidf("the archive has no %s/member, which contains the records", storeDir)
	}
	st, err := store.Open(ctx, cfg)
	if err != nil {
		return Contents{}, fmt.Errorf("open the restored store: %w", err)
	}
	c := Contents{Manifest: a.Manifest, missing: map[string][]string{}}
	err = errors.Join(c.count(ctx, st, imageFiles), c.checkLogs(ctx, st, data))
	return c, errors.Join(err, st.Close())
}

func importRecords(ctx context.Context, cfg store.Config, file string) error {
	var records []store.Entry
	text, err := os.ReadFile(file) //nolint:gosec // just extracted
	if err == nil {
		err = json.Unmarshal(text, &records)
	}
	if err != nil {
		return damaged(err)
	}
	return store.Import(ctx, cfg, records)
}

// count reads the records, and decrypts the secrets.
func (c *Contents) count(ctx context.Context, st *store.Store, imageFiles map[string]bool) error {
	if err := st.CheckSecrets(ctx); err != nil {
		return err
	}
	keys, keysErr := st.Keys(ctx)
	members, membersErr := st.Members(ctx)
	templates, templatesErr := st.Templates(ctx)
	id, idErr := st.ClusterID(ctx)
	old, oldErr := st.CountFirstGVisorInBucket(ctx)
	c.FirstGVisorInBucket = old
	c.Keys, c.Members, c.Templates, c.ClusterID = len(keys), len(members), len(templates), id
	c.Servers, c.Volumes, c.VMs = max(1, c.Servers), len(st.Volumes()), len(st.VMs()) // a tar archive has no manifest
	for _, im := range st.DiskImages() {
		if file, name := strings.TrimPrefix(im.Digest, "sha256:"), im.Project.String()+"/"+im.Name; !imageFiles[file] {
			c.MissingImages, c.missing[file] = append(c.MissingImages, name), append(c.missing[file], name)
		}
	}
	return errors.Join(keysErr, membersErr, templatesErr, idErr, oldErr)
}

// checkLogs checks the history and the audit log.
func (c *Contents) checkLogs(ctx context.Context, st *store.Store, data string) error {
	if _, err := os.Stat(filepath.Join(data, historyFile)); !errors.Is(err, fs.ErrNotExist) {
		if err := history.Check(ctx, filepath.Join(data, historyFile)); err != nil {
			return err
		}
	}
	log, err := audit.Open(ctx, audit.Config{Dir: filepath.Join(data, auditDir), Heads: st, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	report, err := log.Verify(ctx)
	c.AuditProblems = len(report.Problems)
	return err
}
