package config

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// The limits of CertificateLife. A shorter certificate would be renewed constantly, and a longer one could outlive the membership.
const (
	minCertificateLife = 10 * time.Second
	maxCertificateLife = 90 * 24 * time.Hour
)

// maxReplicas is the maximum of SnapshotReplicas.
const maxReplicas = 9

func (c *Config) validateCluster() error {
	errs := []error{validatePort("cluster-addr", c.ClusterAddr), validatePort("store-addr", c.StoreAddr)}
	if c.NodeAddr != "" {
		errs = append(errs, validatePort("node-addr", c.NodeAddr))
	}
	if c.ClusterAdvertise != "" && !dialable(c.ClusterAdvertise) {
		errs = append(errs, fmt.Errorf("cluster-advertise %q: must be a HOST:PORT that other hosts can reach, such as 192.0.2.1:3003", c.ClusterAdvertise))
	}
	if c.LinkAddr != "" {
		errs = append(errs, validatePort("link-addr", c.LinkAddr))
	}
	_, err := c.ProxyAddresses()
	errs = append(errs, err, c.validateNodeAddress())
	if _, err := c.Labels(); err != nil {
		errs = append(errs, err)
	}
	if c.CertificateLife < minCertificateLife || c.CertificateLife > maxCertificateLife {
		errs = append(errs, fmt.Errorf("certificate-life %s: must be %s to %s", c.CertificateLife, minCertificateLife, maxCertificateLife))
	}
	if c.CertificateGrace < 0 || c.CertificateGrace > maxCertificateLife {
		errs = append(errs, fmt.Errorf("certificate-grace %s: must be 0s (no grace period) to %s", c.CertificateGrace, maxCertificateLife))
	}
	if c.SnapshotReplicas < 1 || c.SnapshotReplicas > maxReplicas {
		errs = append(errs, fmt.Errorf("snapshot-replicas %d: must be 1 to %d", c.SnapshotReplicas, maxReplicas))
	}
	if c.PlacementCount() == 0 && c.TemplatePlacement != PlaceOnDemand {
		errs = append(errs, fmt.Errorf("template-placement %q: must be on_demand, all, or a positive number of nodes", c.TemplatePlacement))
	}
	return errors.Join(errs...)
}

func (c *Config) validateNodeAddress() error {
	switch {
	case c.NodeAddress == "":
		return nil
	case c.NodeAddr == "":
		return fmt.Errorf("node-address %q is set but node-addr is empty, so the node does not listen: set node-addr, or remove node-address", c.NodeAddress)
	case !dialable(c.NodeAddress) && !dialable(net.JoinHostPort(c.NodeAddress, "1")):
		return fmt.Errorf("node-address %q: must be a HOST or HOST:PORT that other hosts can reach, such as 192.0.2.7", c.NodeAddress)
	}
	return nil
}

// validatePort checks a listen address whose connections always use mutual TLS.
func validatePort(name, addr string) error {
	if _, port, err := net.SplitHostPort(addr); err != nil || !isPort(port, 0) {
		return fmt.Errorf("%s %q: expected HOST:PORT or :PORT, such as :3003", name, addr)
	}
	return nil
}

// dialable reports whether addr has both a host and a port.
func dialable(addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	return err == nil && host != "" && isPort(port, 1) && !strings.ContainsAny(host, "/ @")
}

func isPort(text string, least uint64) bool {
	n, err := strconv.ParseUint(text, 10, 16)
	return err == nil && n >= least
}

// PlacementCount returns how many nodes receive a template in advance: 0 for none, -1 for all.
func (c *Config) PlacementCount() int {
	if c.TemplatePlacement == PlaceAll {
		return -1
	}
	n, err := strconv.Atoi(c.TemplatePlacement)
	if err != nil || n < 1 {
		return 0
	}
	return n
}

// Labels returns NodeLabels as a map, with the label of an ephemeral node. Errors: ErrInvalid.
func (c *Config) Labels() (map[string]string, error) {
	out := make(map[string]string, len(c.NodeLabels))
	for _, pair := range c.NodeLabels {
		k, v, ok := strings.Cut(pair, "=")
		if !ok {
			return nil, errdefs.Invalidf("node-labels: %.80q: expected KEY=VALUE", pair)
		}
		if strings.HasPrefix(k, types.LabelPrefix) {
			return nil, errdefs.Invalidf("node-labels: %.80q: the key prefix %s is reserved for Cloister; choose another key", pair, types.LabelPrefix)
		}
		if err := errors.Join(types.CheckLabelKey(k), types.CheckLabelValue(v)); err != nil {
			return nil, fmt.Errorf("node-labels: %.80q: %w", pair, err)
		}
		out[k] = v
	}
	if c.Ephemeral {
		out[types.LabelEphemeral] = "true"
	}
	return out, nil
}

func (c *Config) validateBucket() error {
	if c.S3Bucket == "" && !c.backsUpToBucket() {
		if c.S3Endpoint != "" || c.S3AccessKey != "" || c.S3SecretKey != "" || c.S3SessionToken != "" || c.S3Prefix != "" {
			return errors.New("s3-endpoint, s3-access-key, s3-secret-key, s3-session-token and s3-prefix require s3-bucket")
		}
		return nil
	}
	var errs []error
	if !slices.Contains([]string{"auto", "virtual", "path"}, c.S3Addressing) {
		errs = append(errs, fmt.Errorf("s3-addressing %q: expected auto, virtual or path", c.S3Addressing))
	}
	if c.S3SessionToken != "" && c.S3AccessKey == "" {
		errs = append(errs, errors.New("s3-session-token requires the s3-access-key and s3-secret-key that were issued with it"))
	}
	if u, err := url.Parse(c.S3Endpoint); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		errs = append(errs, fmt.Errorf("s3-endpoint %q: must be the http://HOST or https://HOST of the service with bucket %s", c.S3Endpoint, cmp.Or(c.S3Bucket, c.BackupTo)))
	}
	if (c.S3AccessKey == "") != (c.S3SecretKey == "") {
		errs = append(errs, errors.New("only one of s3-access-key and s3-secret-key is set: set both, or neither to use the host's AWS IAM role or a public bucket"))
	}
	return errors.Join(errs...)
}

// SharedSettings returns the settings that must be the same on all servers of a cluster, by name. With other values, a new leader would
// reassign addresses, change the hostnames of sandboxes, lose the checkpoints in the bucket, lock users out, or admit servers.
func (c *Config) SharedSettings() map[string]string {
	return map[string]string{
		"overlay-range": c.Overlay().String(), "domain": c.Domain, "s3-bucket": c.S3Bucket, "s3-prefix": c.S3Prefix, "oidc-issuer": c.OIDCIssuer,
		"auth-callback-url": digest(c.AuthCallbackURL), "approve-servers": strconv.FormatBool(c.ApproveServers),
	}
}

// digest abbreviates a setting that may contain a secret.
func digest(value string) string {
	if value == "" {
		return ""
	}
	return fmt.Sprintf("sha256:%.6x", sha256.Sum256([]byte(value)))
}
