package guest

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"
)

const (
	// removedFile lists the kinds of secret that the build has removed from the image. See package image.
	removedFile = "etc/cloister/removed"
	// keygenWait limits how long a start waits for new keys.
	keygenWait = 10 * time.Second
)

// regenerate replaces what the build has removed, because all users of the image know it.
func (s *Server) regenerate(ctx context.Context, sandboxID string) error {
	removed, err := readSmall(filepath.Join(s.cfg.Root, removedFile), 1<<10)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if strings.Contains(removed, "machine-id") && !s.cfg.Systemd { // systemd has generated one, under which its journal is stored
		sum := sha256.Sum256([]byte("machine-id " + sandboxID))
		err = s.writeFile("etc/machine-id", hex.EncodeToString(sum[:16])+"\n")
	}
	keys, _ := filepath.Glob(filepath.Join(s.cfg.Root, "etc/ssh/ssh_host_*_key")) // the pattern is valid
	if !strings.Contains(removed, "ssh-host-keys") || len(keys) > 0 || s.keysGenerated.Swap(true) {
		return err
	}
	done := make(chan error, 1)
	go func() {
		status, err := s.runShell("ssh-keygen -A", []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin"})
		if err == nil && status != 0 {
			err = fmt.Errorf("ssh-keygen: %s", statusText(status))
		}
		done <- err
	}()
	select {
	case failed := <-done:
		return errors.Join(err, failed)
	case <-ctx.Done():
	case <-time.After(keygenWait):
	}
	return err
}
