package history

import (
	"context"
	"errors"
	"fmt"
)

// CopyTo writes a consistent copy of the database to a new file. Appends continue meanwhile.
func (h *History) CopyTo(ctx context.Context, path string) error {
	db, err := connect(h.cfg.Path) // the readers' connections reject VACUUM, and the writer must not wait for it
	if err != nil {
		return err
	}
	_, err = db.ExecContext(ctx, "VACUUM INTO ?", path)
	if err = errors.Join(err, db.Close()); err != nil {
		return fmt.Errorf("copy the history: %w", err)
	}
	return nil
}

// Check returns an error if a database file is damaged or has a newer schema.
func Check(ctx context.Context, path string) error {
	db, err := connect(path)
	if err != nil {
		return err
	}
	var result string
	if err = db.QueryRowContext(ctx, "PRAGMA quick_check(1)").Scan(&result); err == nil && result != "ok" {
		err = errors.New(result)
	}
	if err == nil {
		err = migrate(ctx, db, singleVersion)
	}
	if err = errors.Join(err, db.Close()); err != nil {
		return fmt.Errorf("check the history: %w", err)
	}
	return nil
}
