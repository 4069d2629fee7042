package artifacts

import "context"

// Withdraw deletes a damaged image, unless it is in use or has been replaced.
func (t *Tracker) Withdraw(ctx context.Context, digest string) (deleted bool, err error) {
	done, ok := t.Holds.Exclude(digest)
	if !ok {
		return false, nil
	}
	defer done()
	if im, err := t.cfg.Images.Get(ctx, digest); err != nil || !im.Damaged || t.imageUsed(digest) {
		return false, err
	}
	if err := t.cfg.Images.Remove(ctx, digest); err != nil {
		return false, err
	}
	return true, t.cfg.Journal.RemoveImage(context.WithoutCancel(ctx), digest)
}
