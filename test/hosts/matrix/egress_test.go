package matrix_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// The addresses of the lab's internet. Every name leads to namedAddr.
const (
	namedAddr    = "203.0.113.10"
	listedAddr   = "203.0.113.11"
	resolverAddr = "203.0.113.53"
)

// internet is a host of the lab with a DNS server and a web server. It has no route out of the lab.
type internet struct {
	mu       sync.Mutex
	received []string
}

func newInternet(t *testing.T, c *harness.Cluster, secure *http.Server) *internet {
	t.Helper()
	m, in := c.Lab.Machine("internet"), &internet{}
	ip := func(on *harness.Machine, args ...string) {
		if out, code := on.Run(t.Context(), "ip", args...); code != 0 {
			t.Fatalf("ip %v: exit code %d, %s", args, code, out)
		}
	}
	for _, a := range []string{namedAddr, listedAddr, resolverAddr} {
		ip(m, "address", "add", a+"/32", "dev", "lo")
	}
	for _, node := range c.Nodes {
		ip(node, "route", "add", "203.0.113.0/24", "via", m.Addr.String())
	}
	web, err := m.Listen(t.Context(), ":80")
	must(t, err)
	https, err := m.Listen(t.Context(), ":443")
	must(t, err)
	go func() { _ = secure.ServeTLS(https, "", "") }()
	queries, err := m.ListenPacket(t.Context(), resolverAddr+":53")
	must(t, err)
	t.Cleanup(func() { _, _ = web.Close(), queries.Close() })
	go func() { _ = http.Serve(web, in) }()
	go func() { _ = (&dns.Server{PacketConn: queries, Handler: in}).ActivateAndServe() }()
	return in
}

func (in *internet) record(text string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.received = append(in.received, text)
}

func (in *internet) has(text string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.ContainsFunc(in.received, func(r string) bool { return strings.Contains(r, text) })
}

func (in *internet) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	in.record(r.Host + r.URL.Path)
	_, _ = fmt.Fprint(w, "served")
}

func (in *internet) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	m, question := new(dns.Msg).SetReply(q), q.Question[0]
	in.record(question.Name)
	if m.RecursionAvailable = true; question.Qtype == dns.TypeA {
		m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(namedAddr)}}
	}
	_ = w.WriteMsg(m)
}

// wantReach requests each host from the sandbox, and checks what the lab's servers have received. Names get a new first label.
func (s *subject) wantReach(t *testing.T, allowed, denied []string) {
	t.Helper()
	request := func(host, want string) (label string) {
		if label = s.newName() + "-x"; net.ParseIP(host) == nil {
			host = label + "." + host
		}
		s.want(t, "fetch", "http://"+host+"/"+label, want)
		return label
	}
	var unwanted []string
	for _, host := range denied {
		unwanted = append(unwanted, request(host, "failed"))
	}
	for _, host := range allowed {
		if label := request(host, "served"); !s.internet.has("/" + label) {
			t.Errorf("the server has not received the request for %s", host)
		}
	}
	for i, label := range unwanted {
		if s.internet.has(label) {
			t.Errorf("a server has received a query or request for %s", denied[i])
		}
	}
}

// outboundRules creates the sandbox with rules and changes them, so the operation must keep the latest ones.
func outboundRules() feature {
	rules := func(r *createRequest, allow ...string) {
		r.Network.AllowOut, r.Network.DenyOut = allow, []string{client.AllTraffic}
	}
	return feature{
		name:    "outbound rules",
		request: func(_ *testing.T, s *subject) { rules(&s.request, "*.first.test") },
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			s.wantReach(t, []string{"first.test"}, []string{"second.test", listedAddr})
			rules(&s.request, "*.second.test", listedAddr)
			_, err := s.api.SetSandboxEgress(t.Context(), s.ID, client.EgressRules{Allow: s.request.Network.AllowOut, Deny: s.request.Network.DenyOut})
			must(t, err)
		},
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			if e == deleted {
				return
			}
			result.wantReach(t, []string{"second.test", listedAddr}, []string{"first.test", namedAddr})
			label := s.newName()
			result.want(t, "fetch", "http://"+label+".first.test", "failed")
			s.cluster.Wait("the denied query in the log", func(ctx context.Context) bool {
				entries, _ := s.api.GetSandboxEgressLog(ctx, result.ID, time.Time{}, 0)
				return slices.ContainsFunc(entries, func(e client.EgressEntry) bool { return e.Name == label+".first.test" && e.Verdict == "denied" })
			})
			if got := result.get(t).Egress.Allow; !slices.Equal(got, s.request.Network.AllowOut) {
				t.Errorf("the API reports the rules %v", got)
			}
		},
	}
}

// egressCommands changes the rules of a sandbox that is in no network, and reads its log, with the CLI.
func egressCommands(t *testing.T, f *fixture) {
	t.Helper()
	s := f.start(t, baseRequest())
	cli := func(ctx context.Context, args ...string) string {
		out, code := f.cluster.Server.CLI(ctx, append([]string{"--project", project, "sandbox"}, args...)...)
		if code != 0 {
			t.Fatalf("sandbox %v: exit code %d, %s", args, code, out)
		}
		return out
	}
	s.wantReach(t, []string{"first.test", namedAddr}, nil)
	s.want(t, "connect", namedAddr+":80", "open")
	cli(t.Context(), "set-egress", s.ID, "--no-internet", "--allow-out", "*.second.test,"+listedAddr)
	s.eventually(t, "connection", "", "closed")
	s.wantReach(t, []string{"second.test", listedAddr}, []string{"first.test", namedAddr})
	want := []string{"denied dns 0.0.0.0/0", "allowed dns *.second.test", "allowed http *.second.test", "denied http 0.0.0.0/0", "allowed tcp " + listedAddr}
	harness.Eventually(t, func(ctx context.Context) error {
		missing := slices.Clone(want)
		for line := range strings.Lines(cli(ctx, "egress", s.ID, "-o", "json")) {
			var e client.EgressEntry
			must(t, json.Unmarshal([]byte(line), &e))
			missing = slices.DeleteFunc(missing, func(w string) bool { return w == e.Verdict+" "+e.Protocol+" "+e.Rule })
		}
		if len(missing) > 0 {
			return fmt.Errorf("the egress log lacks %q", missing)
		}
		return nil
	})
	cli(t.Context(), "set-egress", s.ID, "--clear")
	s.wantReach(t, []string{"first.test", namedAddr}, nil)
}

// egressDefaults sets a project's ceiling and a template's rules with the CLI, and checks them in sandboxes and builds.
func egressDefaults(t *testing.T, f *fixture) {
	t.Helper()
	cli := func(line string) {
		if out, code := f.cluster.Server.CLI(t.Context(), strings.Fields("--project "+project+" "+line)...); code != 0 {
			t.Fatalf("%s: exit code %d, %s", line, code, out)
		}
	}
	build := func(allowed, denied string) {
		dir, label := t.TempDir(), f.newName()+"-x."
		must(t, os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte("FROM base\nRUN /bin/probe http://"+label+denied+" http://"+label+allowed+"\n"), 0o600))
		cli("template build --name ruled --from-template base --bare " + dir)
		if !f.internet.has(label+allowed+"/") || f.internet.has(label+denied) {
			t.Errorf("the build must reach %s, and not %s", allowed, denied)
		}
	}
	s := f.start(t, baseRequest())
	cli("project set-egress " + project + " --no-internet --allow-out *.first.test,*.second.test")
	defer cli("project set-egress " + project + " --clear")
	s.wantReach(t, []string{"first.test"}, []string{"third.test", namedAddr})
	build("first.test", "third.test")
	cli("template set-egress ruled --no-internet --allow-out *.second.test,*.third.test")
	build("second.test", "first.test")
	r := baseRequest()
	r.TemplateID = "ruled"
	f.start(t, r).wantReach(t, []string{"second.test"}, []string{"first.test", "third.test"})
}
