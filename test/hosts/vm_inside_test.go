package hosts_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// outerAddress returns the address of a VM's network namespace. To the guest, it is outside of QEMU's user network.
func outerAddress(t *testing.T, dataDir, id string) string {
	t.Helper()
	var record struct{ Network guestnet.Attachment }
	raw, err := os.ReadFile(filepath.Join(dataDir, "node", "vms", id, "machine.json"))
	if err := errors.Join(err, json.Unmarshal(raw, &record)); err != nil {
		t.Fatal(err)
	}
	return record.Network.GuestAddr.String()
}

// TestVMInside runs commands, copies files and reaches ports in a VM, with the same API calls and permissions as for a sandbox.
func TestVMInside(t *testing.T) {
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	run := func(args ...string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("%s: exit code %d, %s\n%s", strings.Join(args, " "), code, out, d.Log())
		}
		return strings.TrimSpace(out)
	}
	run("image", "add", "linux", emulator.CloudDisk(t))
	run("vm", "create", "web", "--image", "linux", "--cpus", "1", "--memory", "256MiB", "--user", "ada")
	eventually(t, vmWaitTimeout, func() error {
		if out, code := d.CLI(t.Context(), "vm", "exec", "web", "hostname"); code != 0 || strings.TrimSpace(out) != "web" {
			return fmt.Errorf("exit code %d, %q", code, out)
		}
		return nil
	})
	if out, code := d.CLI(t.Context(), "vm", "exec", "web", "--", "sh", "-c", "echo $HOME; exit 7"); code != 7 || !strings.Contains(out, "/home/ada") {
		t.Errorf("exit code %d, %q; want the command's exit code and the VM user's home", code, out)
	}
	if out := run("vm", "exec", "web", "-e", "LATE=flag", "--", "echo $LATE"); out != "flag" {
		t.Errorf("with a flag after the name: %q", out)
	}
	run("vm", "exec", "-u", "root", "web", "ip address add 192.0.2.9/32 dev eth0")
	wantAddresses(t, d.Client(), "web", "10.0.2.15", "192.0.2.9")
	run("vm", "exec", "-u", "root", "web", "date -s 2001-01-01") // as after a long pause
	run("vm", "pause", "web")
	run("vm", "resume", "web")
	eventually(t, vmWaitTimeout, func() error {
		if out, code := d.CLI(t.Context(), "vm", "exec", "web", "date +%Y"); code != 0 || strings.Contains(out, "2001") {
			return fmt.Errorf("the clock after a resume: exit code %d, %q", code, out)
		}
		return nil
	})
	page := filepath.Join(t.TempDir(), "index.html")
	if err := os.WriteFile(page, []byte("from inside"), 0o600); err != nil {
		t.Fatal(err)
	}
	run("vm", "cp", page, "web:/tmp/index.html")
	if out := run("vm", "cp", "web:/tmp/index.html", "-"); out != "from inside" {
		t.Errorf("the copied file contains %q", out)
	}
	run("vm", "exec", "web", "httpd -p 127.0.0.1:8080 -h /tmp")

	v, err := d.Client().GetVM(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	if out := run("sandbox", "exec", v.ID, "hostname"); out != "web" { // through the sandbox API
		t.Errorf("hostname through the sandbox API: %q", out)
	}
	run("vm", "exec", "-u", "root", "web", "ping -c 1 -W 120 "+outerAddress(t, d.DataDir(), v.ID))
	if _, code := d.CLI(t.Context(), "sandbox", "kill", v.ID); code != 6 { // the sandbox API cannot kill a VM
		t.Errorf("kill through the sandbox API: exit code %d; want a conflict", code)
	}
	web := &http.Client{Timeout: vmWaitTimeout}
	open := func(port, token string) *http.Response {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, d.ProxyURL+"/sandbox/"+v.ID+"/"+port+"/", http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("E2b-Traffic-Access-Token", token)
		resp, err := web.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	get := func(port, token string) (int, string) {
		t.Helper()
		resp := open(port, token)
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		return resp.StatusCode, string(body)
	}
	expect := func(port, token string, status int, text string) {
		t.Helper()
		if got, body := get(port, token); got != status || !strings.Contains(body, text) {
			t.Errorf("port %s: status %d, %q; want %d, %q", port, got, body, status, text)
		}
	}
	expect("8080", "", http.StatusOK, "from inside")
	expect("8081", "", http.StatusBadGateway, "port is not open")
	run("vm", "ports", "web", "closed")
	expect("8080", "", http.StatusForbidden, "traffic access token")
	if v, err = d.Client().GetVM(t.Context(), "web"); err != nil {
		t.Fatal(err)
	}
	expect("8080", v.TrafficToken, http.StatusOK, "from inside")

	leaked := v.TrafficToken
	run("vm", "exec", "web", `cd /tmp; mkfifo request
		({ read line; printf 'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n'; while read line; do :; done; } <request | nc -l -p 8082 >request) >/dev/null 2>&1 &
		until netstat -ltn | grep -q :8082; do sleep 1; done`) // a response that never ends
	stream := open("8082", leaked)
	run("vm", "rotate-token", "web")
	if body, err := io.ReadAll(stream.Body); err == nil || os.IsTimeout(err) || stream.StatusCode != http.StatusOK {
		t.Errorf("an open request after the rotation: status %d, %.40q, %v", stream.StatusCode, body, err)
	}
	_ = stream.Body.Close()
	expect("8080", leaked, http.StatusForbidden, "traffic access token")
	if v, err = d.Client().GetVM(t.Context(), "web"); err != nil {
		t.Fatal(err)
	}

	d.Signal(syscall.SIGKILL)
	d.Up()
	eventually(t, vmWaitTimeout, func() error { // once its node has reported that it is running
		if out, code := d.CLI(t.Context(), "vm", "exec", "web", "hostname"); code != 0 || strings.TrimSpace(out) != "web" {
			return fmt.Errorf("exit code %d, %q", code, out)
		}
		return nil
	})
	expect("8080", v.TrafficToken, http.StatusOK, "from inside")
	run("vm", "stop", "web", "--force")
	eventually(t, vmWaitTimeout, func() error { return vmIs(t, d.Client(), "web", "stopped") })
	eventually(t, vmWaitTimeout, func() error {
		if status, body := get("8080", v.TrafficToken); status != http.StatusBadGateway || !strings.Contains(body, "it is stopped") {
			return fmt.Errorf("status %d, %q", status, body)
		}
		return nil
	})
	run("vm", "rm", "web")
	expect("8080", v.TrafficToken, http.StatusBadGateway, "not found")
}
