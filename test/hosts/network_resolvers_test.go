package hosts_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/test/harness"
)

// serveOwnAddress runs a DNS server that resolves every name to its host.
func serveOwnAddress(t *testing.T, m *harness.Machine) {
	t.Helper()
	conn := persist(t, func(ctx context.Context) (net.PacketConn, error) { return m.ListenPacket(ctx, m.Addr.String()+":53") })
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		_ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			reply := new(dns.Msg).SetReply(q)
			if reply.RecursionAvailable = true; q.Question[0].Qtype == dns.TypeA {
				reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: m.Addr.AsSlice()}}
			}
			_ = w.WriteMsg(reply)
		}))
	}()
}

// useNameServer writes the file that withOwnResolvConf mounts.
func useNameServer(t *testing.T, m, server *harness.Machine) {
	t.Helper()
	serveOwnAddress(t, server)
	if err := os.WriteFile(filepath.Join(m.Dir, "resolv.conf"), []byte("nameserver "+server.Addr.String()+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}

// withOwnResolvConf makes a host run a binary with a private /etc/resolv.conf.
func withOwnResolvConf(t *testing.T, m *harness.Machine, binary string) {
	t.Helper()
	wrapper := filepath.Join(m.Dir, "wrapper")
	script := fmt.Sprintf(`#!/bin/sh
exec unshare -m sh -c 'mount --bind %s/resolv.conf /etc/resolv.conf && exec "$0" "$@"' %s "$@"`, m.Dir, binary)
	// A child that another test forks could inherit our descriptor, and the script would be busy.
	if _, code := m.Run(t.Context(), "sh", "-c", `echo "$1" >"$0" && chmod +x "$0"`, wrapper, script); code != 0 {
		t.Fatalf("write %s: exit code %d", wrapper, code)
	}
	m.Use(wrapper)
}

func TestNameServersChange(t *testing.T) { changeNameServers(t, harness.Binary(t)) }

// changeNameServers creates sandboxes with the first binary. It then changes the host's DNS server during a restart, and while the daemon runs.
func changeNameServers(t *testing.T, first string) {
	t.Helper()
	lab := harness.NewLab(t)
	m := lab.Machine("server")
	useNameServer(t, m, lab.Machine("dns1"))
	withOwnResolvConf(t, m, first)
	m.Start("up", "--base-sources", "dir:"+harness.TinyTree(t, "getent"))
	cliOn(t, m, "network", "create", "backend")
	create := func(flags ...string) string {
		return cliOn(t, m, append([]string{"sandbox", "create", "--timeout", "1h"}, flags...)...)
	}
	paused := create("--network", "backend")
	all := map[string]string{
		"plain": create(), "member": create("--network", "backend"), "paused": paused,
		"allow list": create("--no-internet", "--allow-out", "a.test"), "deny list": create("--deny-out", "192.0.2.1"),
	}
	for _, name := range []string{"dns2", "dns3"} {
		server := lab.Machine(name)
		cliOn(t, m, "sandbox", "pause", paused)
		if name == "dns2" {
			m.Signal(syscall.SIGTERM)
		}
		useNameServer(t, m, server)
		if !m.Running() {
			withOwnResolvConf(t, m, harness.Binary(t))
			m.Again()
		}
		expect := func(kind, command string) {
			harness.Eventually(t, func(ctx context.Context) error {
				if out, _ := m.CLI(ctx, "sandbox", "exec", all[kind], command); !strings.Contains(out, server.Addr.String()) {
					return fmt.Errorf("%s in the %s sandbox printed %q, want the address of %s", command, kind, out, name)
				}
				return nil
			})
		}
		expect("member", "getent hosts a.test")
		cliOn(t, m, "sandbox", "resume", paused)
		all["new"] = create()
		for kind := range all {
			expect(kind, "getent hosts a.test")
		}
		expect("paused", "cat /etc/resolv.conf")
		expect("new", "cat /etc/resolv.conf")
		cliOn(t, m, "sandbox", "exec", all["member"], "getent hosts "+paused+".default.cloister.internal")
	}
	for _, id := range []string{paused, all["new"]} {
		cliOn(t, m, "sandbox", "exec", "--user", "root", id, "echo search own.test >>/etc/resolv.conf")
		cliOn(t, m, "sandbox", "pause", id)
		cliOn(t, m, "sandbox", "resume", id)
		if out := cliOn(t, m, "sandbox", "exec", id, "cat /etc/resolv.conf"); !strings.Contains(out, "own.test") {
			t.Errorf("a resume with the same servers replaced the user's file: %q", out)
		}
	}
}

func TestNameServersAfterAMove(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	from, id := c.Server, cliOn(t, c.Server, "sandbox", "create", "--timeout", "1h")
	for i, want := range []string{"nameserver 10.99.0.53", "search own.test"} {
		cliOn(t, c.Server, "sandbox", "exec", "--user", "root", id, "echo search own.test >/etc/resolv.conf")
		to := c.Join(c.Lab.Machine(fmt.Sprint("node", i)), "node", "--resolvers", "10.99.0.53")
		cliOn(t, c.Server, "node", "drain", from.Name)
		c.Wait("the move", func(ctx context.Context) bool {
			s, err := c.Client().GetSandbox(ctx, id)
			return err == nil && s.State == "running" && s.NodeID == to.Ready.Member.ID
		})
		if got := cliOn(t, c.Server, "sandbox", "exec", id, "cat /etc/resolv.conf"); got != want {
			t.Errorf("on %s, resolv.conf has %q, want %q", to.Name, got, want)
		}
		from = to
	}
}
