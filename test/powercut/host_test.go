package powercut_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// patience limits each wait for the emulated host.
const patience = 10 * time.Minute

// bootScript starts the daemon with the default storage, and prints the admin key once the image is in use.
const bootScript = `export PATH=/bin:/sbin CLOISTER_STANDING_GUESTS=0 CLOISTER_BASE_TOOLS=false
mkdir -p /dev/shm
ip addr add 10.0.2.15/24 dev eth0
ip link set eth0 up
ip route add default via 10.0.2.2
cloister up -o json --data-dir /data --api-addr 0.0.0.0:3000 --insecure-listen --base-sources dir:/tree --log-level warn \
	--reserved-memory 256MiB --sandbox-memory 256MiB --pool-min 0 --pool-max 0 --parked-sentries 0 $FLAGS | {
	key=$(sed -n '/key_file/{s/.*"key_file": *"\([^"]*\)".*/\1/p;q}')
	grep -q ' /data/node xfs ' /proc/mounts && echo "admin key: $(cat "$key")."
	cat
}
`

// host is an emulated host whose disk has a volatile write cache.
type host struct {
	t       *testing.T
	machine *emulator.Machine
	address string

	// The other fields belong to one boot.
	api     *client.Client
	disk    *volatileDisk
	running sync.WaitGroup
}

func newHost(t *testing.T, flags ...string) *host {
	t.Helper()
	m := emulator.New(t, "virtio_net", "loop", "veth", "erofs", "overlay", "nf_conntrack_netlink")
	m.Paced = true
	root := m.File("root")
	emulator.System(t, root, strings.Fields("base-files bash coreutils dash e2fsprogs grep iproute2 kmod libc-bin mount netbase procps runc sed util-linux xfsprogs")...)
	emulator.Output(t, root, "cp", "-r", m.Modules(), "lib")
	emulator.Output(t, root, "chroot", ".", "sh", "-ec", `depmod "$(ls /lib/modules)"; rm -rf /var/run; ln -s /run /var/run; echo 127.0.0.1 localhost >/etc/hosts`)
	emulator.Output(t, root, "cp", harness.Binary(t), "bin/cloister")
	emulator.Output(t, root, "cp", "-a", harness.TinyTree(t), "tree")
	for name, text := range map[string]string{"suite": "daemon /bin/sh /boot.sh\n", "boot.sh": strings.Replace(bootScript, "$FLAGS", strings.Join(flags, " "), 1)} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	m.MakeDisk(t, root, "32G")
	emulator.Output(t, root, "tune2fs", "-j", m.File("disk"))
	h := &host{t: t, machine: m, address: harness.FreeAddr(t)}
	m.NBD, m.Forward = m.File("nbd"), h.address+"-:3000"
	t.Cleanup(func() {
		if h.disk != nil {
			h.cut(rand.New(rand.NewPCG(0, 0)))
		}
	})
	return h
}

func (h *host) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h *host) output(name string) string {
	raw, _ := os.ReadFile(h.machine.File(name)) // missing until QEMU has started
	return string(raw)
}

// eventually repeats try until it succeeds.
func (h *host) eventually(try func(ctx context.Context) error) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), patience)
	defer cancel()
	for err, logged := try(ctx), ""; err != nil; err = try(ctx) {
		if err.Error() != logged {
			logged = err.Error()
			h.t.Log("waiting:", logged)
		}
		if !retry.Wait(ctx, 500*time.Millisecond) {
			h.t.Fatal(err)
		}
	}
}

// boot turns the host on, and waits for its daemon.
func (h *host) boot() {
	h.t.Helper()
	f, err := os.OpenFile(h.machine.File("disk"), os.O_RDWR, 0)
	h.check(errors.Join(err, os.RemoveAll(h.machine.File("results"))))
	listener, err := (&net.ListenConfig{}).Listen(h.t.Context(), "unix", h.machine.NBD)
	h.check(err)
	disk := newVolatileDisk(f)
	h.disk, h.machine.PowerOff = disk, disk.off
	h.running.Go(func() {
		c, err := listener.Accept()
		if err != nil {
			return // QEMU did not start
		}
		defer func() { _ = c.Close() }()
		if err := disk.serve(c); !errors.Is(err, errPowerCut) {
			disk.cutAfter(0)
		}
	})
	h.running.Go(func() {
		defer func() { _ = listener.Close() }()
		if err := h.machine.Boot(h.t, time.Hour); !errors.Is(err, emulator.ErrPowerOff) && h.t.Context().Err() == nil {
			h.t.Errorf("the host stopped: %v", err)
		}
	})
	h.eventually(func(context.Context) error {
		if disk.wasCut() {
			h.t.Fatal("the host stopped during its boot")
		}
		key := regexp.MustCompile(`admin key: (\S+)\.\n`).FindStringSubmatch(h.output("results"))
		if key == nil {
			return errors.New("the daemon is not ready, or has no storage image")
		}
		h.api = client.New("http://"+h.address, key[1])
		return nil
	})
}

// cut turns the host off if it is still on, and loses all or half of the unflushed blocks. It returns their number.
func (h *host) cut(random *rand.Rand) int {
	h.t.Helper()
	disk := h.disk
	disk.cutAfter(0)
	h.running.Wait()
	h.disk = nil
	if log := h.output("results"); h.t.Failed() || strings.Contains(log, "damaged") {
		h.t.Errorf("the daemon's log:\n%s\nthe console:\n%s", log, h.output("console"))
	}
	lost, err := disk.lose(random, 1/float64(1+random.IntN(2)))
	h.check(errors.Join(err, disk.file.Close()))
	return lost
}
