// Package s3 stores files in an S3-compatible object store, so that they survive the loss of a node.
//
// It owns the connection to one bucket and the objects under one prefix. It does not interpret the files, and never logs or returns the
// credentials. A Bucket is safe for concurrent use.
package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/envproxy"
)

// partBytes is the part size for uploads of unknown length, and so their memory use. With 10,000 parts, it limits such a file to 156 GiB.
const partBytes = 16 << 20

// Config locates the bucket. Endpoint and Bucket are required.
type Config struct {
	// Endpoint is the service's URL, "https://s3.example.com" or "http://10.0.0.1:9000".
	Endpoint string
	// Bucket is the bucket's name; it must exist.
	Bucket string
	// Prefix is prepended to each name, with a slash. It may be empty.
	Prefix string
	// Region is the bucket's region. If it is empty, the service is queried, with us-east-1 as the fallback.
	Region string
	// AccessKey and SecretKey sign requests, and SessionToken accompanies temporary keys. If all are empty, the host's IAM role from Amazon
	// or RoleEndpoint is used. Without a role, requests are unsigned.
	AccessKey, SecretKey, SessionToken string
	// RoleEndpoint is the URL that provides the credentials of the host's role. Default: Amazon's, for buckets at Amazon.
	RoleEndpoint string
	// Addressing selects how requests name the bucket. Default: AddressAuto.
	Addressing Addressing
	// Transport carries the requests. Default: the client library's.
	Transport http.RoundTripper
}

// Addressing is how requests name the bucket.
type Addressing string

// Addressing styles: virtual-hosted (https://BUCKET.HOST) or path (https://HOST/BUCKET). AddressAuto uses the first for services that are
// known to require it, and otherwise the second.
const (
	AddressAuto    Addressing = "auto"
	AddressVirtual Addressing = "virtual"
	AddressPath    Addressing = "path"
)

// lookup returns the client library's equivalent.
func (a Addressing) lookup() (minio.BucketLookupType, error) {
	switch a {
	case AddressAuto, "":
		return minio.BucketLookupAuto, nil
	case AddressVirtual:
		return minio.BucketLookupDNS, nil
	case AddressPath:
		return minio.BucketLookupPath, nil
	}
	return 0, errdefs.Invalidf("addressing %.80q of the bucket: expected auto, virtual or path", string(a))
}

// String omits the keys.
func (c Config) String() string { return c.Endpoint + "/" + c.Bucket + "/" + c.Prefix }

// Bucket provides access to the objects under the prefix.
type Bucket struct {
	client *minio.Client
	name   string
	prefix string
}

// New returns the bucket of a configuration. It does not connect. Errors: ErrInvalid.
func New(cfg Config) (*Bucket, error) {
	u, err := url.Parse(cfg.Endpoint)
	if err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" || u.Path != "" && u.Path != "/" || u.User != nil {
		return nil, errdefs.Invalidf("bucket endpoint %.200q: expected https://HOST or http://HOST, without a path", redacted(cfg.Endpoint))
	}
	if (cfg.AccessKey == "") != (cfg.SecretKey == "") || cfg.AccessKey == "" && cfg.SessionToken != "" {
		return nil, errdefs.Invalidf("bucket %.80q: expected both an access key and a secret key, or neither and no session token", cfg.Bucket)
	}
	prefix := strings.Trim(cfg.Prefix, "/")
	if prefix != "" && path.Clean(prefix) != prefix {
		return nil, errdefs.Invalidf("bucket prefix %.200q: expected names with single slashes between them", cfg.Prefix)
	}
	lookup, err := cfg.Addressing.lookup()
	if err != nil {
		return nil, err
	}
	secure, transport := u.Scheme == "https", cfg.Transport
	if transport == nil {
		standard, err := minio.DefaultTransport(secure)
		if err != nil {
			return nil, fmt.Errorf("bucket %.80q: %w", cfg.Bucket, err)
		}
		standard.Proxy, transport = envproxy.For, standard
	}
	own := &role{next: transport}
	own.Endpoint = cfg.RoleEndpoint
	client, err := minio.New(u.Host, &minio.Options{
		Secure: secure, Region: cfg.Region, Transport: regions{own}, BucketLookup: lookup, Creds: signer(cfg, u, own),
	})
	if err != nil {
		return nil, errdefs.Invalidf("bucket %.80q at %s: %v", cfg.Bucket, u.Host, err)
	}
	if cfg.Bucket == "" || strings.Contains(cfg.Bucket, "/") {
		return nil, errdefs.Invalidf("bucket name %.80q: expected a plain name", cfg.Bucket)
	}
	return &Bucket{client: client, name: cfg.Bucket, prefix: prefix}, nil
}

// redacted removes the user and password from a URL.
func redacted(endpoint string) string {
	if _, rest, ok := strings.Cut(endpoint, "@"); ok {
		return rest
	}
	return endpoint
}

// Put writes a file of the given size, or of unknown length if size is -1. The file is committed when Put returns nil. A nonempty file is
// encrypted if key is set.
func (b *Bucket) Put(ctx context.Context, name string, r io.Reader, size int64, key []byte) error {
	if key != nil && size != 0 {
		var err error
		if r, err = seal(r, key, name); err != nil {
			return err
		}
		name, size = name+sealedSuffix, sealedSize(size)
	}
	return b.put(ctx, name, r, size)
}

func (b *Bucket) put(ctx context.Context, name string, r io.Reader, size int64) error {
	// Signing the payload needs a chunked encoding that not every service supports.
	opts := minio.PutObjectOptions{ContentType: "application/octet-stream", DisableContentSha256: true}
	// Object Lock requires a checksum. The client sends a file to Google in one request, and would buffer all of it to compute one.
	opts.SendContentMd5 = size >= 0 && size <= partBytes || !s3utils.IsGoogleEndpoint(*b.client.EndpointURL())
	if size < 0 {
		opts.PartSize = partBytes
	}
	if _, again := r.(io.Seeker); !again && size >= 0 && size <= partBytes {
		raw, err := io.ReadAll(io.LimitReader(r, size)) // the client retries only if it can rewind the body
		if err != nil {
			return fmt.Errorf("write %s to bucket %s: %w", name, b.name, err)
		}
		r = bytes.NewReader(raw)
	}
	if _, err := b.client.PutObject(ctx, b.name, b.key(name), r, size, opts); err != nil {
		return fmt.Errorf("write %s to bucket %s: %w", name, b.name, classifyError(ctx, err))
	}
	return nil
}

// Copy has the service copy a nonempty file that was written with key. Both names must have the same base, which ends in ContentSuffix.
func (b *Bucket) Copy(ctx context.Context, from, to string, key []byte) error {
	if key != nil {
		from, to = from+sealedSuffix, to+sealedSuffix
	}
	_, err := b.client.CopyObject(ctx, minio.CopyDestOptions{Bucket: b.name, Object: b.key(to)}, minio.CopySrcOptions{Bucket: b.name, Object: b.key(from)})
	if err != nil {
		return fmt.Errorf("copy %s in bucket %s: %w", from, b.name, classifyError(ctx, err))
	}
	return nil
}

// Get reads a file from an offset on. It also finds an unencrypted file when key is set. It returns ErrNotFound if there is none.
func (b *Bucket) Get(ctx context.Context, name string, from int64, key []byte) (io.ReadCloser, error) {
	body, err := b.GetSealed(ctx, name, from, key)
	if errors.Is(err, errdefs.ErrNotFound) {
		return b.get(ctx, name, from)
	}
	return body, err
}

// GetSealed is Get for a file that must be encrypted. Without a key, it returns ErrNotFound.
func (b *Bucket) GetSealed(ctx context.Context, name string, from int64, key []byte) (io.ReadCloser, error) {
	if key == nil {
		return nil, errdefs.NotFoundf("no key was given for %s", name)
	}
	body, err := b.get(ctx, name+sealedSuffix, sealedOffset(from))
	if err != nil {
		return nil, err
	}
	plain, err := unseal(body, key, name, from)
	if err != nil {
		return nil, errors.Join(err, body.Close())
	}
	return &unsealed{Reader: plain, Closer: body, name: name}, nil
}

func (b *Bucket) get(ctx context.Context, name string, from int64) (io.ReadCloser, error) {
	opts := minio.GetObjectOptions{}
	if from > 0 {
		if err := opts.SetRange(from, 0); err != nil {
			return nil, errdefs.Invalidf("read %s of bucket %s from %d: %v", name, b.name, from, err)
		}
	}
	core := minio.Core{Client: b.client}
	body, _, _, err := core.GetObject(ctx, b.name, b.key(name), opts)
	if err != nil {
		return nil, fmt.Errorf("read %s of bucket %s: %w", name, b.name, classifyError(ctx, err))
	}
	return body, nil
}

// List returns the names that start with a prefix, sorted.
func (b *Bucket) List(ctx context.Context, prefix string) ([]string, error) {
	sizes, err := b.Sizes(ctx, prefix)
	return slices.Sorted(maps.Keys(sizes)), err
}

// Sizes returns the stored sizes of the files whose names start with a prefix.
func (b *Bucket) Sizes(ctx context.Context, prefix string) (map[string]int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	base := b.key("")
	sizes := map[string]int64{}
	for o := range b.client.ListObjects(ctx, b.name, minio.ListObjectsOptions{Prefix: base + prefix, Recursive: true}) {
		if o.Err != nil {
			return nil, fmt.Errorf("list %s in bucket %s: %w", prefix, b.name, classifyError(ctx, o.Err))
		}
		sizes[strings.TrimSuffix(strings.TrimPrefix(o.Key, base), sealedSuffix)] = o.Size
	}
	return sizes, nil
}

// Remove deletes a file, encrypted or not. A missing file is not an error.
func (b *Bucket) Remove(ctx context.Context, name string) error {
	return errors.Join(b.remove(ctx, name), b.remove(ctx, name+sealedSuffix))
}

func (b *Bucket) remove(ctx context.Context, name string) error {
	err := b.client.RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{})
	if err = classifyError(ctx, err); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return fmt.Errorf("remove %s from bucket %s: %w", name, b.name, err)
	}
	return nil
}

func (b *Bucket) key(name string) string {
	if b.prefix == "" {
		return name
	}
	return b.prefix + "/" + name
}

// classifyError maps a service error to an error kind. It keeps the service's message, which contains no credentials.
func classifyError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	resp := minio.ToErrorResponse(err)
	switch resp.StatusCode {
	case http.StatusNotFound:
		return errdefs.NotFoundf("the bucket returned an error: %v", err)
	case http.StatusForbidden, http.StatusUnauthorized:
		return errdefs.Deniedf("the bucket returned an error: %v", err)
	case http.StatusBadRequest, http.StatusRequestedRangeNotSatisfiable:
		return errdefs.Invalidf("the bucket returned an error: %v", err)
	}
	return errdefs.Unavailablef("the bucket is unavailable: %v", err)
}
