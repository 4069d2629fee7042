package quota

import (
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// check returns an error if used plus want exceeds the quota. It ignores resources that the request does not increase.
func check(whose string, q types.Quota, used, want types.QuotaUse) error {
	if want.GPUs > 0 && q.GPUs == 0 && strings.HasPrefix(whose, "project ") { // a user's quota only narrows it
		return errNoGrant(whose)
	}
	for _, part := range []struct {
		limit, used, want int64
		what, flag        string
		write             func(int64) string
	}{
		{q.Sandboxes, used.Sandboxes, want.Sandboxes, "running sandboxes", "sandboxes", count},
		{q.MilliCPU, used.MilliCPU, want.MilliCPU, "CPUs", "cpus", formatCPUs},
		{q.MemoryBytes, used.MemoryBytes, want.MemoryBytes, "memory", "memory", types.FormatBytes},
		{q.DiskBytes, used.DiskBytes, want.DiskBytes, "disk", "disk", types.FormatBytes},
		{q.GPUs, used.GPUs, want.GPUs, "GPUs", "gpus", count},
	} {
		if part.limit == 0 || part.want <= 0 || part.used <= part.limit-part.want { // a sum could overflow
			continue
		}
		remedy := "Kill or pause sandboxes"
		if part.what == "disk" { // pausing frees no disk space
			remedy = "Kill sandboxes, or remove volumes, snapshots, templates, VMs or images"
		}
		err := errdefs.WithCode(errdefs.CodeQuota, errdefs.Exhaustedf(
			"the quota of %s is reached: it uses %s of %s %s, and this request needs %s more. %s, or contact a cluster administrator for a larger quota (%s)",
			whose, part.write(part.used), part.write(part.limit), part.what, part.write(part.want), remedy, setting(whose, part.flag)))
		if part.want > part.limit { // no retry can succeed
			return err
		}
		return errdefs.WithRetryAfter(time.Second, err)
	}
	return nil
}

// CheckGrant returns ErrDenied if a project may use no GPU.
func (b *Tracker) CheckGrant(p types.Project) error {
	if q, _ := b.Of(p); q.GPUs == 0 {
		return errNoGrant("project " + p.String())
	}
	return nil
}

func errNoGrant(whose string) error {
	return errdefs.Deniedf("%s has no GPUs: ask a cluster administrator to grant some (%s)", whose, setting(whose, "gpus"))
}

// checkAll checks the quota of each account. It requires the tracker's mu.
func checkAll(accounts []*account, want types.QuotaUse) error {
	for _, a := range accounts {
		if err := check(a.owner, a.quota, a.used, want); err != nil {
			return err
		}
	}
	return nil
}

func tooFast(whose string, limit int64, wait time.Duration) error {
	seconds := int((wait + time.Second - 1) / time.Second)
	return errdefs.WithRetryAfter(time.Duration(seconds)*time.Second, errdefs.WithCode(errdefs.CodeRateLimited, errdefs.Exhaustedf(
		"%s has reached its quota of %d sandbox creations per minute: retry in %d s, or contact a cluster administrator for a larger quota (%s)",
		whose, limit, seconds, setting(whose, "creates-per-minute"))))
}

// setting returns the command that sets a limit of an owner, such as "project course".
func setting(whose, flag string) string {
	kind, name, _ := strings.Cut(whose, " ")
	return "`cloister " + kind + " quota " + name + " --" + flag + "`"
}

func count(n int64) string { return strconv.FormatInt(n, 10) }

func formatCPUs(milli int64) string { return strconv.FormatFloat(float64(milli)/1000, 'f', -1, 64) }
