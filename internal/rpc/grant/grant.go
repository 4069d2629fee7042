// Package grant signs and verifies the server's permission for one node to fetch artifacts from another.
//
// A grant is a list of MACs, one for each artifact. Each covers the receiver and the artifact, under a key that only the servers and the
// source have. Grants do not expire: an artifact never changes, so a second use yields nothing new, and a removed receiver cannot connect.
// They therefore depend on no clock, and on no state of a server or node.
package grant

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Header is the HTTP header that carries a grant.
const Header = "Cloister-Grant"

// Artifact names what a grant gives access to.
type Artifact string

// Sentries are the sentry binaries, which are the same for all projects.
const Sentries Artifact = "sentries"

// Image is the content of an image.
func Image(digest string) Artifact { return Artifact("image " + digest) }

// Retention is the confirmation that the source retains an image.
func Retention(digest string) Artifact { return Artifact("retention " + digest) }

// Checkpoint is the content of a checkpoint, and that of its image.
func Checkpoint(id string) Artifact { return Artifact("checkpoint " + id) }

// Guest is the state of a sandbox that has departed with a generation.
func Guest(id string, generation int64) Artifact {
	return Artifact("guest " + strconv.FormatInt(generation, 10) + " " + id)
}

// Key signs and verifies the grants for one source.
type Key []byte

// KeyOf derives a node's key from the cluster's secret.
func KeyOf(secret []byte, source types.NodeID) Key { return Key(secret).sum(string(source)) }

func (k Key) sum(text string) []byte {
	mac := hmac.New(sha256.New, k)
	_, _ = mac.Write([]byte(text)) // a hash never fails
	return mac.Sum(nil)
}

// Sign returns a grant.
func (k Key) Sign(receiver types.NodeID, artifacts ...Artifact) string {
	macs := make([]string, len(artifacts))
	for i, a := range artifacts {
		macs[i] = hex.EncodeToString(k.sum(string(receiver) + " " + string(a)))
	}
	return strings.Join(macs, ",")
}

// Allows reports whether a grant lets the receiver fetch an artifact. An empty key allows nothing.
func (k Key) Allows(text string, receiver types.NodeID, a Artifact) bool {
	want := []byte(k.Sign(receiver, a))
	for mac := range strings.SplitSeq(text, ",") {
		if hmac.Equal([]byte(mac), want) {
			return len(k) > 0
		}
	}
	return false
}
