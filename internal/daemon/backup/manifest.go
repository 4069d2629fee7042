// Package backup creates, verifies and restores backups of a server, and runs their schedule.
//
// A backup is a tar archive, compressed with zstd and encrypted by age with a passphrase. It is logical: it has the store's records
// instead of etcd's files. docs/reference/formats.md lists its entries. The data of the server's own node is optional.
//
// This package only replaces files. Package server/restore reconciles a restored server with its nodes.
package backup

import (
	"time"
)

// The versions of the archive layout. Only a backup with a node's data has the second.
const (
	format         = 1
	formatWithNode = 2
)

// The entries of an archive.
const (
	manifestEntry = "manifest.json"
	recordsEntry  = "records.json"
	// dataPrefix precedes a path in the data directory, and hostPrefix an absolute path outside it.
	dataPrefix = "data/"
	hostPrefix = "host/"
	// nodePrefix precedes the entries of package tree, with the node's data.
	nodePrefix = "node/"
)

// Paths in the data directory.
const (
	nodeDir     = "node"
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
	// Node is nil unless the backup has the data of the server's own node.
	Node *NodeData `json:"node,omitempty"`
}

// NodeData describes the node's data in a backup.
type NodeData struct {
	// Bytes is the disk space that it needs without reflinks.
	Bytes int64 `json:"bytes"`
	// Omitted describes the volumes that could not be copied.
	Omitted []string `json:"omitted,omitempty"`
	// Storage and StorageSize are the host's settings of those names.
	Storage     string `json:"storage,omitempty"`
	StorageSize int64  `json:"storage_size,omitempty"`
}
