package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// S3Scheme starts a backup location in a bucket.
const S3Scheme = "s3://"

func (c *Config) backsUpToBucket() bool { return strings.HasPrefix(c.BackupTo, S3Scheme) }

func (c *Config) validateBackup() error {
	var errs []error
	if c.BackupTo != "" && !filepath.IsAbs(c.BackupTo) && (!c.backsUpToBucket() || strings.Trim(c.BackupTo[len(S3Scheme):], "/") == "") {
		errs = append(errs, fmt.Errorf("backup-to %q: expected an absolute path, or s3://BUCKET/PREFIX", c.BackupTo))
	}
	if c.BackupInterval != 0 && c.BackupInterval < time.Second {
		errs = append(errs, fmt.Errorf("backup-interval %s: must be at least 1s, or 0 to disable scheduled backups", c.BackupInterval))
	}
	if c.BackupsKept < 1 {
		errs = append(errs, fmt.Errorf("backups-kept %d: must be at least 1", c.BackupsKept))
	}
	return errors.Join(errs...)
}

// CurrentBackupPassphrase returns BackupPassphrase. If that is from a file, it reads the file again.
func (c *Config) CurrentBackupPassphrase() (string, error) {
	if c.passphraseFile == "" {
		return c.BackupPassphrase, nil
	}
	return readSecret(c.passphraseFile)
}

// Files returns the absolute paths of the files that a start with these settings needs. Some may not exist, or are directories.
func (c *Config) Files() []string {
	all := append([]string{c.file, c.TLSCert, c.TLSKey, c.EgressCAFile, c.SandboxCAFile, c.ACMECAFile}, c.secretFiles...)
	if (Host{}).Main().DataDir == c.DataDir {
		all = append(all, VariablesFile, DataDirFile, c.StorageSecrets)
	}
	all = slices.DeleteFunc(all, func(name string) bool { return name == "" })
	for i, name := range all {
		if abs, err := filepath.Abs(name); err == nil {
			all[i] = abs
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
