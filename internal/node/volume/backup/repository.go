package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Store stores files by name, encrypted if a key is given.
type Store interface {
	Put(ctx context.Context, name string, r io.Reader, size int64, key []byte) error
	// GetSealed reads only an encrypted file, because any node can write another.
	GetSealed(ctx context.Context, name string, from int64, key []byte) (io.ReadCloser, error)
	List(ctx context.Context, prefix string) ([]string, error)
	Remove(ctx context.Context, name string) error
}

// Repository has the backups of one directory.
type Repository struct {
	Store Store
	// Prefix starts the names of all its objects, and has a trailing slash.
	Prefix string
	Key    []byte
	// Generation is the generation with which this host owns the directory.
	Generation int64
	// Keep is how many backups are retained. At least MinKeep are, so that another host can restore the last one while this host writes the
	// next.
	Keep int
}

// MinKeep is the minimum number of retained backups.
const MinKeep = 2

// Info describes one backup.
type Info struct {
	// Time is when the backup started. It contains everything written before that.
	Time time.Time `json:"time"`
	// Files and Bytes are the directory's totals. Moved is how many bytes this backup uploaded.
	Files int64 `json:"files"`
	Bytes int64 `json:"bytes"`
	Moved int64 `json:"moved"`
}

// head is the header of a backup.
type head struct {
	Format int `json:"format"`
	Info
	// Packs are the packs that it refers to.
	Packs map[string]usage `json:"packs"`
}

// usage is how many of a pack's bytes a backup refers to.
type usage struct {
	Live int64 `json:"live"`
	Size int64 `json:"size"`
}

const (
	format = 1
	// maxHead limits a header, in bytes. It is enough for 100 TiB of packs.
	maxHead = 1 << 30
	claim   = "claim"
)

// copyName is GENERATION-NUMBER, or GENERATION-claim.
var copyName = regexp.MustCompile(`^([0-9]{12})-([0-9]{12}|` + claim + `)$`)

func nameOf(generation, number int64) string { return fmt.Sprintf("%012d-%012d", generation, number) }

func generationOf(name string) int64 {
	n, _ := strconv.ParseInt(name[:12], 10, 64) // the format was validated
	return n
}

// names returns the backups in order, and the highest claimed generation.
func (v *Repository) names(ctx context.Context) (all []string, claimed int64, err error) {
	list, err := v.Store.List(ctx, v.Prefix+"copies/")
	if err != nil {
		return nil, 0, err
	}
	for _, name := range list {
		name = strings.TrimPrefix(name, v.Prefix+"copies/")
		if !copyName.MatchString(name) {
			continue
		}
		claimed = max(claimed, generationOf(name))
		if !strings.HasSuffix(name, claim) {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return all, claimed, nil
}

// listIfOwner returns the backups, or ErrConflict if another host has claimed the directory.
func (v *Repository) listIfOwner(ctx context.Context) ([]string, error) {
	all, claimed, err := v.names(ctx)
	if err == nil && claimed > v.Generation {
		err = errdefs.Conflictf("another node has taken it over from its last copy")
	}
	return all, err
}

// Fence makes the backups of hosts with a lower generation fail.
func (v *Repository) Fence(ctx context.Context) error {
	if _, err := v.listIfOwner(ctx); err != nil {
		return err
	}
	return v.Store.Put(ctx, v.Prefix+"copies/"+fmt.Sprintf("%012d-%s", v.Generation, claim), strings.NewReader(""), 0, nil)
}

func (v *Repository) head(ctx context.Context, name string) (*head, error) {
	body, err := v.Store.GetSealed(ctx, v.Prefix+"copies/"+name, 0, v.Key)
	if err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(io.LimitReader(body, maxHead))
	if err := errors.Join(err, body.Close()); err != nil {
		return nil, errdefs.Unavailablef("read copy %s: %v", name, err)
	}
	return parseHead(raw)
}

func parseHead(raw []byte) (*head, error) {
	h := &head{}
	if err := json.Unmarshal(raw, h); err != nil {
		return nil, fmt.Errorf("parse the header of a copy: %w", err)
	}
	if h.Format != format {
		return nil, errdefs.Unsupportedf("a copy has format %d, and this version reads %d: upgrade this node", h.Format, format)
	}
	return h, nil
}

// commit writes the header, which commits the backup.
func (v *Repository) commit(ctx context.Context, name string, h *head) ([]byte, error) {
	raw, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	return raw, v.Store.Put(ctx, v.Prefix+"copies/"+name, bytes.NewReader(raw), int64(len(raw)), v.Key)
}

// prune deletes old backups and the packs of interrupted ones. A host that has not yet noticed that it was fenced deletes nothing that the
// new owner needs: the new owner started from one of the last two backups, and its own packs have a higher generation.
func (v *Repository) prune(ctx context.Context) error {
	all, err := v.listIfOwner(ctx)
	if err != nil {
		return err
	}
	old := max(0, len(all)-max(v.Keep, MinKeep))
	needed := make(map[string]bool)
	for _, name := range all[old:] {
		h, err := v.head(ctx, name)
		if err != nil {
			return err
		}
		for pack := range h.Packs {
			needed[pack] = true
		}
	}
	for _, name := range all[:old] {
		if err := errors.Join(v.Store.Remove(ctx, v.Prefix+"copies/"+name), v.Store.Remove(ctx, v.Prefix+"trees/"+name)); err != nil {
			return err
		}
	}
	packs, err := v.Store.List(ctx, v.Prefix+"packs/")
	if err != nil {
		return err
	}
	for _, name := range packs {
		pack := strings.TrimPrefix(name, v.Prefix+"packs/")
		if len(pack) > 12 && generationOf(pack) <= v.Generation && !needed[pack] {
			if err := v.Store.Remove(ctx, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// Remove deletes all backups. It is idempotent, so a failed call can be retried.
func (v *Repository) Remove(ctx context.Context) error {
	for _, dir := range []string{"copies/", "trees/", "packs/"} {
		names, err := v.Store.List(ctx, v.Prefix+dir)
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := v.Store.Remove(ctx, name); err != nil {
				return err
			}
		}
	}
	return nil
}
