package templates

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates/upload"
)

// Uploads manages the files that builds copy from.
type Uploads struct {
	cl     *cluster.Cluster
	files  *upload.Store
	secret []byte // signs upload links; never sent to nodes
	// Fetch is nil on a single server. Set it before the first request.
	Fetch FetchUpload
}

// ErrNoSpace means that an upload does not fit on the server. It wraps ErrExhausted.
var ErrNoSpace = upload.ErrNoSpace

// Upload is a complete or partial file that build steps copy from.
type Upload = upload.File

// UploadPart is a chunk of an upload.
type UploadPart = upload.Part

// uploadLinkTTL is how long an upload link can be used to start an upload.
const uploadLinkTTL = time.Hour

// maxUploadFiles limits the uploads of one project. It is enough for two builds in which every step copies files.
const maxUploadFiles = 2 * recipe.MaxSteps

// owner returns the share of uploads that a project has. Uploads are a cache, so they do not count in the disk quota, but they cannot exceed it.
func (up *Uploads) owner(p types.Project) upload.Owner {
	quota, _ := up.cl.Quotas.Of(p)
	return upload.Owner{Name: string(p), MaxBytes: quota.DiskBytes}
}

func checkHash(hash string) error {
	if !validHash(hash) {
		return errdefs.Invalidf("file hash %.80q: must be 1 to %d characters of a-z, 0-9 and '-'", hash, maxHashLen)
	}
	return nil
}

// nameOf returns the stored name of an upload in the request's project. The client's hash is not verified against the content, so projects
// must not share files. The name is an HMAC, which other projects cannot compute.
func (up *Uploads) nameOf(ctx context.Context, hash string) string {
	in := types.ScopeOf(ctx).Project()
	if in == "" {
		return hash
	}
	return up.mac("files:" + in.NameKey(hash))
}

// withHash restores the client's name in a result from the store.
func withHash(hash string, f Upload, err error) (Upload, error) {
	f.Hash = hash
	return f, err
}

// GetUpload returns the status of an upload. Errors: ErrInvalid for a malformed hash.
func (up *Uploads) GetUpload(ctx context.Context, hash string) (Upload, error) {
	if err := checkHash(hash); err != nil {
		return Upload{}, err
	}
	f, err := up.files.Stat(up.nameOf(ctx, hash))
	return withHash(hash, f, err)
}

// HoldUpload pins a complete upload of the request's project until release, and returns its path. Errors: ErrInvalid if there is none.
func (up *Uploads) HoldUpload(ctx context.Context, hash string) (path string, release func(), err error) {
	if err := checkHash(hash); err != nil {
		return "", nil, err
	}
	name := up.nameOf(ctx, hash)
	if err := up.files.Pin(name); err != nil {
		return "", nil, err
	}
	return up.files.Path(name), func() { up.files.Unpin(name) }, nil
}

// ownFiles rewrites COPY steps to use the stored names of the project's uploads. Errors: ErrInvalid if an upload is missing.
func (up *Uploads) ownFiles(ctx context.Context, steps []recipe.Step) ([]recipe.Step, error) {
	if types.ScopeOf(ctx).Project() == "" {
		return steps, nil
	}
	steps = slices.Clone(steps)
	for i := range steps {
		if !steps[i].HasUpload() {
			continue
		}
		f, err := up.GetUpload(ctx, steps[i].FilesHash)
		if err != nil {
			return nil, err
		}
		if !f.Complete {
			return nil, upload.MissingError(f.Hash)
		}
		steps[i].FilesHash = up.nameOf(ctx, f.Hash)
	}
	return steps, nil
}

// PutUpload stores the whole file of an upload link. size is -1 if it is unknown. A complete file is never overwritten.
// Errors: ErrInvalid, ErrNoSpace.
func (up *Uploads) PutUpload(link UploadLink, size int64, body io.Reader) (Upload, error) {
	if err := checkHash(link.File); err != nil {
		return Upload{}, err
	}
	return up.files.Put(up.owner(link.Project), link.File, size, body)
}

// AppendUpload stores a chunk of a file. If the chunk is interrupted, the received bytes are retained.
// Errors: ErrInvalid, ErrConflict if the offset is not the current size, ErrNoSpace.
func (up *Uploads) AppendUpload(ctx context.Context, p UploadPart) (Upload, error) {
	if err := checkHash(p.Hash); err != nil {
		return Upload{}, err
	}
	hash := p.Hash
	p.Hash, p.Owner = up.nameOf(ctx, hash), up.owner(types.ScopeOf(ctx).Project())
	f, err := up.files.Append(p)
	return withHash(hash, f, err)
}

// UploadLink is a signed permission to upload one file. Expires is in Unix seconds.
type UploadLink struct {
	// File is the name under which the project's file is stored.
	File    string
	Expires int64
	// Project is charged for the file, and KeyID is the key or session that requested the link. Links of version 0.2 have neither.
	Project   types.Project
	KeyID     string
	Signature string
}

// SignUpload returns a link for a file of the request's project. keyID is empty for root.
func (up *Uploads) SignUpload(ctx context.Context, hash, keyID string, now time.Time) UploadLink {
	l := UploadLink{File: up.nameOf(ctx, hash), Expires: now.Add(uploadLinkTTL).Unix(), Project: types.ScopeOf(ctx).Project(), KeyID: keyID}
	l.Signature = up.signature(l)
	return l
}

// CheckUpload checks the signature and the expiration of a link. Errors: ErrDenied.
func (up *Uploads) CheckUpload(l UploadLink, now time.Time) error {
	if !validHash(l.File) || !hmac.Equal([]byte(l.Signature), []byte(up.signature(l))) {
		return errdefs.Deniedf("the signature of this upload link is invalid; request a new link")
	}
	if now.Unix() > l.Expires {
		return errdefs.Deniedf("this upload link has expired; request a new link")
	}
	return nil
}

func (up *Uploads) signature(l UploadLink) string {
	text := fmt.Sprintf("upload:%s:%d", l.File, l.Expires)
	if l.Project != "" || l.KeyID != "" {
		text += fmt.Sprintf(":%q:%q", string(l.Project), l.KeyID)
	}
	return up.mac(text)
}

// mac returns the HMAC of text under the server's upload secret.
func (up *Uploads) mac(text string) string {
	mac := hmac.New(sha256.New, up.secret)
	_, _ = io.WriteString(mac, text) // a hash never fails
	return hex.EncodeToString(mac.Sum(nil))
}

// NewBuildID returns a random UUID, the form of build ID that the E2B SDKs expect.
func NewBuildID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand never returns an error
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// runUploads deletes expired uploads every hour until ctx is canceled.
func (up *Uploads) runUploads(ctx context.Context) error {
	tick := time.NewTicker(time.Hour)
	defer tick.Stop()
	for {
		if err := up.files.Sweep(time.Now()); err != nil {
			up.cl.Log.WarnContext(ctx, "expired uploads not deleted", cluster.ErrAttr(err))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}
