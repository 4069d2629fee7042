package journal

import (
	"context"
	"fmt"
	"os"
)

// CopyTo writes a consistent copy of the journal to a new file. Writes wait meanwhile.
func (j *Journal) CopyTo(ctx context.Context, path string) error {
	release, err := j.take(ctx)
	if err != nil {
		return err
	}
	defer release()
	if _, err := j.conn.ExecContext(context.WithoutCancel(ctx), "VACUUM INTO ?", path); err != nil { // a cancellation would close the only connection
		return fmt.Errorf("copy the journal: %w", err)
	}
	return os.Chmod(path, 0o600)
}
