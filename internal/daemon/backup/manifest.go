// Package backup creates, verifies and restores backups of a server, and runs their schedule.
//
// A backup is a tar archive, compressed with zstd and encrypted by age with a passphrase. It is logical: it has the store's records
// instead of etcd's files. docs/reference/formats.md lists its entries. The data of nodes is not part of it.
//
// This package only replaces files. Package server/restore reconciles a restored server with its nodes.
package backup

import (
	"time"
)

// format is the version of the archive layout.
const format = 1

// The entries of an archive.
const (
	manifestEntry = "manifest.json"
	recordsEntry  = "records.json"
	// dataPrefix precedes a path in the data directory, and hostPrefix an absolute path outside it.
	dataPrefix = "data/"
	hostPrefix = "host/"
)

// Paths in the data directory.
const (
	serverDir   = "server"
	storeDir    = "server/store"
	masterKey   = "server/store/master.key"
	historyFile = "server/history.db"
	auditDir    = "server/audit"
	imagesDir   = "server/images"
)

// Manifest describes a backup. It is the first entry of the archive.
type Manifest struct {
	// Format is 0 for a plain tar archive of a data directory, which has no manifest.
	Format    int       `json:"format"`
	CreatedAt time.Time `json:"created_at,omitzero"`
	// Version is the server's version, and Host is its host name.
	Version   string `json:"version,omitempty"`
	Host      string `json:"host,omitempty"`
	ClusterID string `json:"cluster_id,omitempty"`
	DataDir   string `json:"data_dir,omitempty"`
	// Servers is the number of servers that the cluster had.
	Servers int `json:"servers"`
	// Service is true if the server ran as cloister.service.
	Service bool `json:"service,omitempty"`
}
