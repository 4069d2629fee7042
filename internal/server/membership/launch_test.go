package membership_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// fakeLaunch is a fake launch handshake that accepts one proof.
type fakeLaunch struct{}

// Answer accepts only the right proof.
func (fakeLaunch) Answer(_ context.Context, proof []byte) ([]byte, error) {
	if string(proof) != "ask" {
		return nil, errdefs.Deniedf("another token")
	}
	return []byte("answer"), nil
}

func (fakeLaunch) Ring(types.Member, []byte) [][]byte { return nil }

func TestInvite(t *testing.T) {
	c := newJoinCluster(t)
	if _, err := c.Membership.Invite(t.Context(), &clusterv1.InviteRequest{Proof: []byte("ask")}); err == nil || !strings.Contains(err.Error(), "was not started with `cloister launch`") {
		t.Errorf("invite on a server that was not launched: %v", err)
	}
	c.Membership.SetLaunch(1, 0, fakeLaunch{})
	if _, err := c.Membership.Invite(t.Context(), &clusterv1.InviteRequest{Proof: []byte("guess")}); err == nil || !strings.Contains(err.Error(), "another token") {
		t.Errorf("wrong proof: %v", err)
	}
	got, err := c.Membership.Invite(t.Context(), &clusterv1.InviteRequest{Proof: []byte("ask")})
	if err != nil || string(got.GetProof()) != "answer" {
		t.Fatalf("%v, %v", got, err)
	}
	if err := c.join(t, newJoiningHost(t, "bbbbbb", "second"), got.GetToken()); err != nil {
		t.Errorf("join with the invitation: %v", err)
	}
	if err := c.join(t, newJoiningHost(t, "cccccc", "third"), got.GetToken()); err == nil {
		t.Error("one invitation admitted two hosts")
	}
}

// TestLaunchIDsAreUnique joins hosts with the same launch ID concurrently.
func TestLaunchIDsAreUnique(t *testing.T) {
	c, any := newJoinCluster(t), 0
	c.Membership.SetLaunch(1, 0, fakeLaunch{})
	token := c.token(t, membership.TokenRequest{Uses: &any})
	ask := func(id string, number uint32) error {
		req, _ := newJoiningHost(t, id, "node-"+id).request(t, token)
		req.Number = number
		_, err := c.Membership.Join(t.Context(), req)
		return err
	}
	if err := ask("kkkkkk", 1); err == nil || !strings.Contains(err.Error(), "the server was launched as 1") {
		t.Errorf("join with the server's launch ID: %v", err)
	}
	var asking sync.WaitGroup
	errs := make([]error, 4)
	for i, id := range []string{"bbbbbb", "cccccc", "dddddd", "eeeeee"} {
		asking.Go(func() { errs[i] = ask(id, 2) })
	}
	asking.Wait()
	in := 0
	for _, err := range errs {
		if err == nil {
			in++
		} else if !strings.Contains(err.Error(), "was launched as 2") {
			t.Errorf("unexpected join error: %v", err)
		}
	}
	if in != 1 {
		t.Errorf("%d hosts joined with launch ID 2: %v", in, errors.Join(errs...))
	}
	if err := errors.Join(ask("ffffff", 0), ask("gggggg", 0)); err != nil {
		t.Errorf("join without a launch ID: %v", err)
	}
}

// TestRevokeInvites checks that a join token that was obtained with the old launch token is useless afterwards, and that others still work.
func TestRevokeInvites(t *testing.T) {
	c := newJoinCluster(t)
	c.Membership.SetLaunch(1, 0, fakeLaunch{})
	ordinary := c.token(t, membership.TokenRequest{})
	invite, err := c.Membership.Invite(t.Context(), &clusterv1.InviteRequest{Proof: []byte("ask")})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Membership.RevokeInvites(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.join(t, newJoiningHost(t, "bbbbbb", "second"), invite.GetToken()); err == nil {
		t.Error("a host joined with a revoked invitation")
	}
	if err := c.join(t, newJoiningHost(t, "cccccc", "third"), ordinary); err != nil {
		t.Errorf("join with an ordinary token: %v", err)
	}
}
