package vms

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// defaultTTL and maxTTL are the default and maximum lifetimes of a credential.
	defaultTTL, maxTTL = 24 * time.Hour, 366 * 24 * time.Hour
	// maxCredentials limits the credentials of one VM, which are all stored in its record.
	maxCredentials = 200
	// revocationCheckInterval is how often the credential of an open connection is checked.
	revocationCheckInterval = time.Second
	// loginTimeout limits the SSH handshake with a VM. It is long because emulated CPUs are slow.
	loginTimeout = time.Minute
)

// credentials issues and checks the credentials that give access to one VM, and logs in to the VM for their holders.
type credentials struct {
	vms        *Manager
	records    Records
	keySecret  []byte
	sshAddress string
}

// Access is an authenticated credential and the VM that it grants access to.
type Access struct {
	VM         types.VM
	Credential types.VMCredential
}

// IsCredential reports whether secret has the form of a VM credential: a VM ID, "_" and a random suffix.
func IsCredential(secret string) bool {
	id, rest, found := strings.Cut(secret, "_")
	return found && rest != "" && types.VMID(id).Valid()
}

func hashOf(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// CreateCredential creates a credential for a VM and returns it with its secret, which is not stored. A lifetime of 0 means one day.
// Errors: ErrNotFound, ErrInvalid, ErrConflict if the name is taken, ErrExhausted.
func (cs *credentials) CreateCredential(ctx context.Context, ref, name string, ttl time.Duration, by string) (c types.VMCredential, secret string, err error) {
	ttl = cmp.Or(ttl, defaultTTL)
	if err := types.CheckVMCredentialName(name); err != nil {
		return c, "", err
	}
	if ttl < time.Second || ttl > maxTTL {
		return c, "", errdefs.Invalidf("credential lifetime %v: must be 1s to %d days", ttl, maxTTL/(24*time.Hour))
	}
	v, err := cs.vms.find(ctx, ref)
	if err != nil {
		return c, "", err
	}
	now := time.Now().UTC()
	secret = string(v.ID) + "_" + strings.ToLower(rand.Text())
	c = types.VMCredential{Name: name, Hash: hashOf(secret), CreatedAt: now, ExpiresAt: now.Add(ttl), CreatedBy: by, IssuedBy: new(types.IssuerOf(ctx))}
	_, err = cs.records.UpdateVM(ctx, v, func(v *types.VM) error {
		valid := slices.DeleteFunc(slices.Clone(v.Credentials), func(old types.VMCredential) bool { return !now.Before(old.ExpiresAt) })
		if slices.ContainsFunc(valid, func(old types.VMCredential) bool { return old.Name == name }) {
			return errdefs.Conflictf("VM %s already has a credential %q; revoke it with `cloister vm credential revoke`", v.Name, name)
		}
		if len(valid) >= maxCredentials {
			return errdefs.Exhaustedf("VM %s has reached the limit of %d credentials; revoke one first", v.Name, maxCredentials)
		}
		v.Credentials = append(valid, c)
		return nil
	})
	if err != nil {
		return types.VMCredential{}, "", err
	}
	cs.emitCredential(ctx, "vm_credential_created", &v, name, "credential %s created")
	return c, secret, nil
}

func (cs *credentials) emitCredential(ctx context.Context, kind string, v *types.VM, name, what string) {
	cs.vms.cluster.Emit(ctx, cluster.Event{
		Type: kind, NodeID: v.Node, Project: v.Project, Message: "VM " + v.Name + ": " + fmt.Sprintf(what, name),
		Fields: map[string]string{"vm_id": string(v.ID), "name": v.Name, "credential": name},
	})
}

// ListCredentials returns the credentials of a VM, oldest first. Errors: ErrNotFound.
func (cs *credentials) ListCredentials(ctx context.Context, ref string) ([]types.VMCredential, error) {
	v, err := cs.vms.find(ctx, ref)
	return v.Credentials, err
}

// RevokeCredential deletes a credential. Connections that use it are closed within seconds. Errors: ErrNotFound.
func (cs *credentials) RevokeCredential(ctx context.Context, ref, name string) error {
	v, err := cs.vms.find(ctx, ref)
	if err != nil {
		return err
	}
	_, err = cs.records.UpdateVM(ctx, v, func(v *types.VM) error {
		left := slices.DeleteFunc(slices.Clone(v.Credentials), func(c types.VMCredential) bool { return c.Name == name })
		if len(left) == len(v.Credentials) {
			return errdefs.NotFoundf("VM %s has no credential %.80q", v.Name, name)
		}
		v.Credentials = left
		return nil
	})
	if err == nil {
		cs.emitCredential(ctx, "vm_credential_revoked", &v, name, "credential %s revoked")
	}
	return err
}

// Issued returns the unexpired credentials of the issuers that match.
func (cs *credentials) Issued(ctx context.Context, match func(types.Issuer) bool) []types.Issued {
	var out []types.Issued
	for _, v := range cs.vms.List(ctx) {
		for _, c := range v.Credentials {
			if time.Now().Before(c.ExpiresAt) && match(c.IssuedBy.OrKey(c.CreatedBy)) {
				out = append(out, types.Issued{
					Kind: types.IssuedVMCredential, Name: v.Name, Detail: c.Name, Project: &v.Project,
					Revoke: func(ctx context.Context) error { return cs.RevokeCredential(ctx, string(v.ID), c.Name) },
				})
			}
		}
	}
	return out
}

// Authenticate authenticates a credential's secret. It reads memory only. Errors: ErrDenied if it is unknown, revoked or expired.
func (cs *credentials) Authenticate(secret string) (Access, error) {
	id, _, _ := strings.Cut(secret, "_")
	if cs.records != nil && IsCredential(secret) {
		if c, v, ok := cs.lookup(types.VMID(id), hashOf(secret)); ok {
			return Access{VM: v, Credential: c}, nil
		}
	}
	return Access{}, errdefs.Deniedf("the credential is unknown, revoked or expired")
}

func (cs *credentials) lookup(id types.VMID, hash string) (types.VMCredential, types.VM, bool) {
	v, ok := cs.records.VMOf(id)
	at := slices.IndexFunc(v.Credentials, func(c types.VMCredential) bool { return c.Hash == hash })
	if !ok || at < 0 || v.Removing || !time.Now().Before(v.Credentials[at].ExpiresAt) {
		return types.VMCredential{}, v, false
	}
	return v.Credentials[at], v, true
}

// Valid reports whether a credential is neither revoked nor expired. It reads memory only.
func (cs *credentials) Valid(p *Access) bool {
	_, _, ok := cs.lookup(p.VM.ID, p.Credential.Hash)
	return ok
}

// WithCredential returns a context that is canceled shortly after the credential expires or is revoked.
func (cs *credentials) WithCredential(ctx context.Context, p *Access) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithDeadline(ctx, p.Credential.ExpiresAt)
	go func() {
		defer cancel()
		for retry.Wait(ctx, revocationCheckInterval) {
			if !cs.Valid(p) {
				return
			}
		}
	}()
	return ctx, cancel
}

// Login connects to the SSH server of the credential's VM. It logs in as the VM's initial user, with the key installed at first boot.
// Errors: ErrConflict if the VM is off, ErrUnavailable if its SSH server does not respond, ErrDenied if it rejects the key.
//
//nolint:revive // the results are those of ssh.NewClientConn
func (cs *credentials) Login(ctx context.Context, p *Access) (ssh.Conn, <-chan ssh.NewChannel, <-chan *ssh.Request, error) {
	signer, err := cs.loginKey(p.VM.ID)
	if err != nil {
		return nil, nil, nil, err
	}
	stream, err := cs.vms.Streams.Dial(types.InProject(ctx, p.VM.Project), string(p.VM.ID), sshPort)
	if err != nil {
		return nil, nil, nil, err
	}
	timeout := time.AfterFunc(loginTimeout, func() { _ = stream.Close() })
	defer timeout.Stop()
	user := cmp.Or(p.VM.User, defaultUser)
	conn, chans, reqs, err := ssh.NewClientConn(pipe{stream}, p.VM.Name, &ssh.ClientConfig{
		User: user, Auth: []ssh.AuthMethod{ssh.PublicKeys(signer)},
		HostKeyCallback: ssh.InsecureIgnoreHostKey(), //nolint:gosec // the node connects only to this VM, and the guest generates its host key at first boot, so the key is unknown here
	})
	if err != nil {
		err = fmt.Errorf("log in to VM %s as %s: %w", p.VM.Name, user, err)
		if strings.Contains(err.Error(), "unable to authenticate") {
			return nil, nil, nil, errdefs.Deniedf("%v; to allow credential logins, add this line to ~/.ssh/authorized_keys in the VM: %s", err, authorizedLine(signer))
		}
		return nil, nil, nil, errdefs.Unavailablef("%v; its SSH server may not have started yet", err)
	}
	return conn, chans, reqs, nil
}

const (
	sshPort     = 22
	defaultUser = "user"
)

// loginKey returns the key with which the server logs in to a VM. It is derived from the ID, so it survives the loss of the VM's record.
func (cs *credentials) loginKey(id types.VMID) (ssh.Signer, error) {
	mac := hmac.New(sha256.New, cs.keySecret)
	_, _ = io.WriteString(mac, string(id)) // a hash never fails
	signer, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(mac.Sum(nil)))
	if err != nil {
		return nil, fmt.Errorf("derive SSH key of VM %s: %w", id, err)
	}
	return signer, nil
}

func (cs *credentials) loginKeyLine(id types.VMID) (string, error) {
	signer, err := cs.loginKey(id)
	if err != nil {
		return "", err
	}
	return authorizedLine(signer), nil
}

func authorizedLine(signer ssh.Signer) string {
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(signer.PublicKey()))) + " cloister"
}

// SSHAddress returns the HOST:PORT of the SSH gateway, or "" if the gateway is disabled.
func (cs *credentials) SSHAddress() string { return cs.sshAddress }

// pipe adapts a stream to the net.Conn that package ssh requires. It has no real addresses and ignores deadlines.
type pipe struct{ io.ReadWriteCloser }

func (pipe) LocalAddr() net.Addr              { return &net.UnixAddr{Name: "server", Net: "unix"} }
func (pipe) RemoteAddr() net.Addr             { return &net.UnixAddr{Name: "machine", Net: "unix"} }
func (pipe) SetDeadline(time.Time) error      { return nil }
func (pipe) SetReadDeadline(time.Time) error  { return nil }
func (pipe) SetWriteDeadline(time.Time) error { return nil }
