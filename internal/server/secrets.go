package server

import (
	"context"
	"fmt"
)

const secretBytes = 32

// secretSet has the secrets from which tokens, links and keys are derived.
type secretSet struct {
	// agents is for sandboxes whose agent token equals their client token. It is the only one that nodes receive.
	agents, clients, uploads []byte
	// copies encrypts objects in the bucket. It is nil without a bucket.
	copies []byte
	// grants is for transfers between nodes.
	grants []byte
	// factors is for the second factors of users. It is nil without a user store.
	factors []byte
	// volumes is for volume access tokens. It is nil without a volume store.
	volumes []byte
	// vms derives the keys with which the server logs in to VMs. It is nil without a VM store.
	vms []byte
}

func readSecrets(ctx context.Context, cfg *Config) (secretSet, error) {
	var out secretSet
	for _, s := range []struct {
		name, what string
		to         *[]byte
	}{
		{"sandbox-access-token", "the token secret", &out.agents},
		{"client-access-token", "the client token secret", &out.clients},
		{"upload-links", "the upload link secret", &out.uploads},
		{"second-factors", "the second factor secret", &out.factors},
		{"volume-files", "the volume token secret", &out.volumes},
		{"machine-keys", "the VM key secret", &out.vms},
		{"transfer-grants", "the transfer grant secret", &out.grants},
		{"bucket-copies", "the bucket encryption secret", &out.copies},
	} {
		if cfg.Store == nil && (s.to == &out.factors || s.to == &out.volumes || s.to == &out.vms) {
			continue
		}
		var err error
		if *s.to, err = cfg.Secrets.Secret(ctx, s.name, secretBytes); err != nil {
			return secretSet{}, fmt.Errorf("read %s: %w", s.what, err)
		}
	}
	if !cfg.Limits.Bucket { // it is stored anyway, so that a backup can decrypt what a later bucket gets
		out.copies = nil
	}
	return out, nil
}
