// Command cloud is the init process of a minimal cloud image. It reads the user from the cloud-init seed disk, configures the network, and
// runs an SSH server that prints the host name and supports SFTP.
package main

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/pkg/sftp"
	"github.com/vishvananda/netlink"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
)

// settings is the subset of cloud-init's user data that this init supports.
type settings struct {
	Hostname string `json:"hostname"`
	Users    []struct {
		Name string   `json:"name"`
		Keys []string `json:"ssh_authorized_keys"`
	} `json:"users"`
}

func main() {
	err := run()
	fmt.Println("cloud:", err)
	unix.Sync()
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
}

func run() error {
	modules, err := filepath.Glob("/modules/*.ko")
	if err != nil {
		return err
	}
	for _, file := range modules { // sorted
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		if err := unix.FinitModule(int(f.Fd()), "", 0); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("load %s: %w", file, err)
		}
	}
	known, err := learn()
	if err != nil {
		return err
	}
	if known.Users[0].Name == "appliance" {
		return lookForRouter()
	}
	if err := takeAddress(); err != nil {
		return err
	}
	if err := startAgent(known.Users[0].Name); err != nil {
		fmt.Println("cloud: no agent:", err)
	}
	l, err := net.Listen("tcp", ":22")
	if err != nil {
		return err
	}
	config, err := door(known)
	if err != nil {
		return err
	}
	fmt.Printf("cloud: %s is ready for %s\n", known.Hostname, known.Users[0].Name)
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go answer(c, config, known.Hostname)
	}
}

// learn reads the settings from the seed disk and sets the host name.
func learn() (settings, error) {
	var out settings
	if err := errors.Join(os.MkdirAll("/dev", 0o755), os.MkdirAll("/seed", 0o755), unix.Mount("dev", "/dev", "devtmpfs", 0, "")); err != nil {
		return out, err
	}
	err := unix.Mount("/dev/vdb", "/seed", "iso9660", unix.MS_RDONLY, "")
	for range 500 { // it takes a moment to appear
		if !errors.Is(err, unix.ENOENT) {
			break
		}
		<-time.After(20 * time.Millisecond)
		err = unix.Mount("/dev/vdb", "/seed", "iso9660", unix.MS_RDONLY, "")
	}
	if err != nil {
		return out, fmt.Errorf("mount seed: %w", err)
	}
	raw, err := os.ReadFile("/seed/user-data")
	if err != nil {
		return out, err
	}
	text, ok := bytes.CutPrefix(raw, []byte("#cloud-config\n"))
	if err := json.Unmarshal(text, &out); err != nil || !ok || len(out.Users) != 1 {
		return out, fmt.Errorf("user data %q: %w", raw, err)
	}
	return out, unix.Sethostname([]byte(out.Hostname))
}

// lookForRouter simulates a guest that was configured for another network.
func lookForRouter() error {
	l, err := netlink.LinkByName("eth0")
	if err == nil {
		err = errors.Join(netlink.LinkSetUp(l), netlink.AddrAdd(l, &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(192, 0, 2, 77), Mask: net.CIDRMask(24, 32)}}))
	}
	for err == nil {
		_, _ = net.DialTimeout("tcp", "192.0.2.1:1", time.Second) // its ARP request gets no reply
		time.Sleep(100 * time.Millisecond)
	}
	return err
}

// takeAddress configures the guest address of QEMU's user network.
func takeAddress() error {
	links, err := netlink.LinkList()
	if err != nil {
		return err
	}
	for _, l := range links {
		if l.Attrs().Flags&net.FlagLoopback != 0 {
			if err := netlink.LinkSetUp(l); err != nil {
				return err
			}
			continue
		}
		if l.Type() != "device" {
			continue
		}
		addr := &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(10, 0, 2, 15), Mask: net.CIDRMask(24, 32)}}
		return errors.Join(netlink.LinkSetUp(l), netlink.AddrAdd(l, addr), netlink.RouteAdd(&netlink.Route{LinkIndex: l.Attrs().Index, Gw: net.IPv4(10, 0, 2, 2)}))
	}
	return errors.New("there is no network card")
}

// startAgent sets up a minimal root file system with a shell, and starts the guest agent that the node provides.
func startAgent(user string) error {
	for _, dir := range []string{"/bin", "/proc", "/sys", "/system", "/etc", "/tmp", "/home/" + user} {
		if err := os.MkdirAll(dir, 0o777); err != nil {
			return err
		}
	}
	err := errors.Join(unix.Mount("proc", "/proc", "proc", 0, ""), unix.Mount("sys", "/sys", "sysfs", 0, ""), unix.Mount("/dev/vda1", "/system", "ext4", unix.MS_RDONLY, ""),
		os.WriteFile("/etc/passwd", []byte("root:x:0:0::/:/bin/sh\n"+user+":x:0:0::/home/"+user+":/bin/sh\n"), 0o644))
	if err != nil {
		return err
	}
	if out, err := exec.Command("/system/busybox", "--install", "-s", "/bin").CombinedOutput(); err != nil {
		return fmt.Errorf("install BusyBox: %w: %s", err, out)
	}
	if _, err := os.Stat("/system/home"); err == nil {
		if err := persist(user); err != nil {
			return err
		}
	}
	agent := exec.Command("/bin/sh", "-c", vmidentity.StartScript())
	agent.Env = []string{"PATH=/bin"}
	out, err := agent.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// persist mounts /home from the disk, enables terminals, and powers off when the power button is pressed.
func persist(user string) error {
	buttons, _ := filepath.Glob("/sys/bus/acpi/devices/LNXPWRBN:*/input/*/event*")
	for _, button := range buttons {
		go func() {
			f, _ := os.Open("/dev/input/" + filepath.Base(button))
			if _, err := f.Read(make([]byte, 64)); err == nil {
				unix.Sync()
				_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
			}
		}()
	}
	return errors.Join(unix.Mount("", "/system", "", unix.MS_REMOUNT, ""), os.MkdirAll("/system/home/"+user, 0o777), unix.Mount("/system/home", "/home", "", unix.MS_BIND, ""),
		os.MkdirAll("/dev/pts", 0o755), unix.Mount("pts", "/dev/pts", "devpts", 0, ""))
}

// door returns an SSH configuration that authenticates the configured user by public key.
func door(known settings) (*ssh.ServerConfig, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	host, err := ssh.NewSignerFromKey(key)
	if err != nil {
		return nil, err
	}
	config := &ssh.ServerConfig{PublicKeyCallback: func(c ssh.ConnMetadata, key ssh.PublicKey) (*ssh.Permissions, error) {
		for _, line := range known.Users[0].Keys {
			may, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
			if err == nil && c.User() == known.Users[0].Name && bytes.Equal(may.Marshal(), key.Marshal()) {
				return &ssh.Permissions{}, nil
			}
		}
		return nil, errors.New("key is not authorized")
	}}
	config.AddHostKey(host)
	return config, nil
}

// answer serves an SSH connection. Every command prints the host name. The command "stay" leaves the session open.
func answer(c net.Conn, config *ssh.ServerConfig, host string) {
	_, channels, requests, err := ssh.NewServerConn(c, config)
	if err != nil {
		return
	}
	go ssh.DiscardRequests(requests)
	for next := range channels {
		session, asked, err := next.Accept()
		if err != nil {
			return
		}
		go func() {
			for r := range asked {
				_ = r.Reply(r.Type == "exec" || r.Type == "env" || r.Type == "subsystem", nil)
				switch {
				case r.Type == "subsystem":
					if files, err := sftp.NewServer(session); err == nil {
						_ = files.Serve()
					}
				case r.Type == "exec":
					_, _ = fmt.Fprintln(session, host)
				}
				if r.Type != "env" && !bytes.HasSuffix(r.Payload, []byte("stay")) {
					_, _ = session.SendRequest("exit-status", false, make([]byte, 4))
					_ = session.Close()
				}
			}
		}()
	}
}
