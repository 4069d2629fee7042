package guest

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/interpreter"
)

// clockTolerance is how far the clock may be off before it is set.
const clockTolerance = 500 * time.Millisecond

// sandboxIDVariable is the environment variable that contains the sandbox's ID.
const sandboxIDVariable = "E2B_SANDBOX_ID"

// hostsMark ends the lines of /etc/hosts that the agent manages.
const hostsMark = "# set by the agent"

// initRequest is the body of POST /init. Unknown fields are ignored, and absent ones change nothing.
type initRequest struct {
	AccessToken    *string           `json:"accessToken"`
	EnvVars        map[string]string `json:"envVars"`
	DefaultUser    string            `json:"defaultUser"`
	DefaultWorkdir string            `json:"defaultWorkdir"`
	Timestamp      string            `json:"timestamp"`
	CABundle       string            `json:"caBundle"`
	VolumeMounts   []volumeMount     `json:"volumeMounts"`
	Hostname       string            `json:"hostname"`
	Resolvers      []string          `json:"resolvers"`
	// Hosts maps names to addresses for /etc/hosts.
	Hosts      map[string]string `json:"hosts"`
	SandboxID  string            `json:"sandboxId"`
	TemplateID string            `json:"templateId"`
	// OwnHome qualifies DefaultWorkdir. See settings.
	OwnHome bool `json:"ownHome"`
	// Warm means that the sandbox waits in a warm pool.
	Warm bool `json:"warm"`
	// KeepStreams means that only maintenance has interrupted the sandbox. Otherwise its earlier calls cannot be continued.
	KeepStreams bool `json:"keepStreams"`
	// Services are shell commands that start the services of a sandbox that has booted.
	Services []string `json:"services"`
	// DockerMirror is the address of the node's mirror of Docker Hub, or empty.
	DockerMirror *string `json:"dockerMirror"`
}

// volumeMount is a directory that the node mounts. The agent only ensures that it exists.
type volumeMount struct {
	Path string `json:"path"`
}

func (s *Server) postInit(w http.ResponseWriter, r *http.Request) {
	var req initRequest
	if err := decodeJSON(w, r, maxInitBytes, &req); err != nil {
		writeError(w, err)
		return
	}
	if err := req.validate(); err != nil {
		writeError(w, httpErrorf(http.StatusBadRequest, "%v", err))
		return
	}
	before := ""
	err := s.settings.update(func(next *settings) error {
		before = next.env[sandboxIDVariable]
		return req.apply(next, r.Header.Get(tokenHeader))
	})
	if err != nil {
		writeError(w, err)
		return
	}
	if before != "" && req.SandboxID != "" && req.SandboxID != before {
		s.resetHistory()
	}
	if host, err := time.Parse(time.RFC3339Nano, req.Timestamp); err == nil {
		s.calls.syncClock(host)
	}
	if !req.KeepStreams && s.cfg.Identity.ID == "" { // a VM gets only the time
		s.calls.reset()
	}
	s.configureSystem(r, &req)
	if len(req.Services) > 0 && !s.servicesStarted.Swap(true) {
		s.startServices(r.Context(), req.Services)
	}
	if req.Warm && s.cfg.Init {
		interpreter.WarmUp(r.Context())
	}
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(http.StatusNoContent)
}

// resetHistory drops the logs, output and exits of the sandbox that this one was cloned from, which may belong to another user. Running
// processes are not affected.
func (s *Server) resetHistory() {
	s.ring.clear()
	s.procs.clearEnded()
	s.procs.commands.reset()
}

// validate rejects values that cannot be stored in an environment or a configuration file.
func (q *initRequest) validate() error {
	for name, value := range q.EnvVars {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.ContainsRune(value, 0) {
			return fmt.Errorf("environment variable %q: the name must not be empty or contain '=', and neither name nor value may contain a zero byte", name)
		}
	}
	for _, text := range []string{q.Hostname, q.SandboxID, q.TemplateID, q.DefaultUser} {
		if strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c == 0x7f }) || len(text) > 253 {
			return fmt.Errorf("%q: a hostname, user or ID must have at most 253 bytes and no spaces or control characters", text)
		}
	}
	for _, address := range append(slices.Collect(maps.Values(q.Hosts)), q.Resolvers...) {
		if _, err := netip.ParseAddr(address); err != nil {
			return fmt.Errorf("resolver or host address: %w", err)
		}
	}
	for name := range q.Hosts {
		if name == "" || strings.ContainsFunc(name, func(c rune) bool { return c <= ' ' || c == '#' || c == 0x7f }) {
			return fmt.Errorf("host name %q contains spaces or control characters", name)
		}
	}
	if q.Timestamp != "" {
		if _, err := time.Parse(time.RFC3339Nano, q.Timestamp); err != nil {
			return fmt.Errorf("timestamp: %w", err)
		}
	}
	return nil
}

// apply updates the settings. Any caller may set the first token, and later calls must present it.
func (q *initRequest) apply(next *settings, header string) error {
	if next.token != "" && !sameSecret(header, next.token) && (q.AccessToken == nil || !sameSecret(*q.AccessToken, next.token)) {
		return httpErrorf(http.StatusUnauthorized, "the access token is missing or does not match the one that is set")
	}
	if q.AccessToken != nil && *q.AccessToken != "" {
		next.token = *q.AccessToken
	}
	maps.Copy(next.env, q.EnvVars)
	if q.SandboxID != "" {
		next.env[sandboxIDVariable] = q.SandboxID
	}
	if q.TemplateID != "" {
		next.env["E2B_TEMPLATE_ID"] = q.TemplateID
	}
	if q.DefaultUser != "" {
		next.user = q.DefaultUser
	}
	if q.DefaultWorkdir != "" {
		next.workdir, next.ownHome = q.DefaultWorkdir, q.OwnHome
	}
	return nil
}

// configureSystem applies the parts of /init that configure the system. Failures are only logged, because a sandbox with the wrong
// hostname is better than none.
func (s *Server) configureSystem(r *http.Request, q *initRequest) {
	try := func(what string, err error) {
		if err != nil {
			s.log.LogAttrs(r.Context(), slog.LevelWarn, "cannot apply setting", slog.String("op", what), slog.Any("err", err))
		}
	}
	if q.Timestamp != "" && (s.cfg.Init || s.cfg.Identity.ID != "") {
		try("set the clock", setClock(q.Timestamp))
	}
	if q.Hostname != "" {
		if s.cfg.Init {
			try("set the host name", unix.Sethostname([]byte(q.Hostname)))
		}
		try("write the host name", s.writeFile("etc/hostname", q.Hostname+"\n"))
	}
	if q.Hostname != "" || len(q.Hosts) > 0 {
		try("write hosts", s.writeHosts(q.Hostname, q.Hosts))
	}
	if len(q.Resolvers) > 0 {
		try("write resolvers", s.writeFile("etc/resolv.conf", "nameserver "+strings.Join(q.Resolvers, "\nnameserver ")+"\n"))
	}
	if q.EnvVars["PATH"] != "" {
		try("write the search path", s.writePath(q.EnvVars["PATH"]))
	}
	s.users.anyUID.Store(s.settings.get().asDocker())
	try("create the default user", s.users.ensureNumeric(q.DefaultUser))
	try("write identity", s.writeIdentity(q))
	if q.SandboxID != "" {
		try("generate the machine ID and the host keys", s.regenerate(r.Context(), q.SandboxID))
	}
	if q.CABundle != "" {
		try("install certificates", s.installCertificates(q.CABundle))
	}
	if q.DockerMirror != nil {
		try("set Docker's mirror", s.useMirror(r.Context(), *q.DockerMirror))
	}
	for _, v := range q.VolumeMounts {
		if filepath.IsAbs(v.Path) {
			try("create the directory of a volume", os.MkdirAll(filepath.Join(s.cfg.Root, v.Path), 0o755)) //nolint:gosec // A directory that every user may enter.
		}
	}
}

// writeFile replaces a small file below the root unless it already has the content.
func (s *Server) writeFile(name, content string) error {
	path := filepath.Join(s.cfg.Root, name)
	if old, err := readSmall(path, int64(len(content))+1); err == nil && old == content {
		return nil
	}
	err := writeSmall(path, content)
	if errors.Is(err, os.ErrNotExist) {
		if err = os.MkdirAll(filepath.Dir(path), 0o755); err == nil { //nolint:gosec // Every process reads these files.
			err = writeSmall(path, content)
		}
	}
	return err
}

// pathFile is sourced by the login shells that the SDKs run commands in, after they have reset PATH.
const pathFile = "etc/profile.d/sandbox-path.sh"

// writePath makes login shells use the template's PATH. For the default PATH, it only updates an existing file.
func (s *Server) writePath(path string) error {
	if path == defaultPath {
		if _, err := os.Lstat(filepath.Join(s.cfg.Root, pathFile)); errors.Is(err, os.ErrNotExist) {
			return nil
		}
	}
	return s.writeFile(pathFile, "export PATH='"+strings.ReplaceAll(path, "'", `'\''`)+"'\n")
}

// writeIdentity writes the files in /run/e2b that identify the sandbox.
func (s *Server) writeIdentity(q *initRequest) error {
	if q.SandboxID == "" && q.TemplateID == "" && s.marked.Load() {
		return nil
	}
	err := s.writeFile("run/e2b/.E2B_SANDBOX", "true")
	s.marked.Store(err == nil)
	if q.SandboxID != "" {
		err = errors.Join(err, s.writeFile("run/e2b/.E2B_SANDBOX_ID", q.SandboxID))
	}
	if q.TemplateID != "" {
		err = errors.Join(err, s.writeFile("run/e2b/.E2B_TEMPLATE_ID", q.TemplateID))
	}
	return err
}

// writeHosts replaces the agent's lines at the end of /etc/hosts and leaves the others alone.
func (s *Server) writeHosts(hostname string, extra map[string]string) error {
	old, err := os.ReadFile(filepath.Join(s.cfg.Root, "etc/hosts"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return s.writeFile("etc/hosts", hostsFile(string(old), hostname, extra))
}

func hostsFile(old, hostname string, extra map[string]string) string {
	var b strings.Builder
	loopback := false
	for line := range strings.Lines(old) {
		line = strings.TrimRight(line, "\r\n")
		if strings.HasSuffix(line, hostsMark) {
			continue
		}
		if fields := strings.Fields(line); len(fields) > 1 && fields[0] == "127.0.0.1" && slices.Contains(fields[1:], "localhost") {
			loopback = true
		}
		b.WriteString(line + "\n")
	}
	own := func(address, names string) { b.WriteString(address + "\t" + names + "\t" + hostsMark + "\n") }
	if !loopback {
		own("127.0.0.1", "localhost")
		own("::1", "localhost ip6-localhost ip6-loopback")
	}
	if hostname != "" && extra[hostname] == "" {
		own("127.0.1.1", hostname)
	}
	for _, name := range slices.Sorted(maps.Keys(extra)) {
		own(extra[name], name)
	}
	return b.String()
}

func setClock(timestamp string) error {
	at, err := time.Parse(time.RFC3339Nano, timestamp)
	if err != nil {
		return err
	}
	if off := time.Since(at); off.Abs() < clockTolerance {
		return nil
	}
	ts := unix.NsecToTimespec(at.UnixNano())
	return unix.ClockSettime(unix.CLOCK_REALTIME, &ts)
}

func (s *Server) getEnvs(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	writeJSON(w, http.StatusOK, s.settings.get().env)
}
