// Package cloudinit writes a VM's seed disk for cloud-init's NoCloud data source. It sets the host name, network and user at first boot.
package cloudinit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/iso9660"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/vmm/lan"
)

const (
	// label is how cloud-init finds the disk.
	label = "cidata"
	// mark is the first line of a cloud-config document.
	mark = "#cloud-config\n"
	// hookMark starts a script that runs at each boot, and archiveMark starts a list of parts, here in JSON.
	hookMark, archiveMark = "#cloud-boothook\n", "#cloud-config-archive\n"
	// diskMode lets the unprivileged QEMU read the disk. Its directory blocks other users.
	diskMode = 0o444
	// blockBytes is the file system's block size, and spareBytes is the space for its metadata.
	blockBytes, spareBytes = 2048, 1 << 20
)

// Identity is the identity that cloud-init gets. The ID is unique per VM.
type Identity struct {
	ID   types.VMID
	Host string
	// MAC is the address of its network card.
	MAC string
}

// Write writes a VM's seed disk to path.
func Write(path string, m Identity, first *types.FirstBoot) error {
	files, err := contents(&m, first)
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp(filepath.Dir(path), ".seed-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(work) }() // a leftover is harmless
	size := int64(spareBytes)
	for name, text := range files {
		size += int64(len(text))
		if err := os.WriteFile(filepath.Join(work, name), text, 0o600); err != nil {
			return err
		}
	}
	return pack(path, work, size/blockBytes*blockBytes)
}

// pack builds a disk from the files in a directory, and deletes the directory.
func pack(path, work string, size int64) (err error) {
	disk, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600) //nolint:gosec // in the VM's directory
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, disk.Chmod(diskMode), disk.Close()) }()
	if err := disk.Truncate(size); err != nil {
		return err
	}
	fs, err := iso9660.Create(file.New(disk, false), size, 0, blockBytes, work)
	if err != nil {
		return fmt.Errorf("create seed disk: %w", err)
	}
	if err := fs.Finalize(iso9660.FinalizeOptions{RockRidge: true, VolumeIdentifier: label}); err != nil {
		return fmt.Errorf("create seed disk: %w", err)
	}
	return durable.SyncTree(path)
}

// contents returns the files of the disk. User input is encoded as JSON, which is valid YAML and needs no further escaping.
func contents(m *Identity, first *types.FirstBoot) (map[string][]byte, error) {
	meta, err := json.Marshal(map[string]string{"instance-id": string(m.ID), "local-hostname": m.Host})
	if err != nil {
		return nil, err
	}
	net, err := network(m.MAC)
	if err != nil {
		return nil, err
	}
	config, err := json.Marshal(struct {
		Hostname string `json:"hostname"`
		Hosts    bool   `json:"manage_etc_hosts"`
		Users    []user `json:"users"`
		Password bool   `json:"ssh_pwauth"`
	}{m.Host, true, []user{userOf(first)}, false})
	if err != nil {
		return nil, err
	}
	own, hook := mark+string(config), hookMark+bootHook(m.ID, first.User)
	out := map[string][]byte{"meta-data": meta, "network-config": net, "user-data": []byte(own), "vendor-data": []byte(hook)}
	if first.UserData == "" {
		return out, nil
	}
	// The caller's user data takes precedence over our vendor data.
	both, err := json.Marshal([]part{{"text/cloud-config", own}, {"text/cloud-boothook", hook}})
	out["user-data"], out["vendor-data"] = []byte(first.UserData), append([]byte(archiveMark), both...)
	if err != nil || !mayListUsers(first.UserData) {
		return out, err
	}
	out[originalFile] = out["user-data"]
	out["user-data"], err = appendUser(first)
	return out, err
}

// part is one part of a cloud-config archive.
type part struct {
	Type    string `json:"type"`
	Content string `json:"content"`
}

// network returns a static network configuration, so that the guest needs no DHCP.
func network(mac string) ([]byte, error) {
	type route struct {
		To  string `json:"to"`
		Via string `json:"via"`
	}
	type card struct {
		Match       map[string]string   `json:"match"`
		Addresses   []string            `json:"addresses"`
		Routes      []route             `json:"routes"`
		Nameservers map[string][]string `json:"nameservers"`
	}
	return json.Marshal(struct {
		Version   int             `json:"version"`
		Ethernets map[string]card `json:"ethernets"`
	}{2, map[string]card{"net0": {
		Match: map[string]string{"macaddress": mac}, Addresses: []string{lan.Own + "/24"}, Routes: []route{{"0.0.0.0/0", lan.Gateway}},
		Nameservers: map[string][]string{"addresses": {lan.Resolver}},
	}}})
}

// Renew rewrites the seed disk at path for a duplicate VM, so that the guest gets its own host name and host keys. keys are additional SSH
// keys for its user.
func Renew(path string, m Identity, keys []string) error {
	first, err := readSeed(path)
	if err != nil {
		return fmt.Errorf("read seed disk: %w", err)
	}
	first.SSHKeys = append(first.SSHKeys, keys...)
	return Write(path, m, first)
}

// readSeed is the inverse of Write.
func readSeed(path string) (*types.FirstBoot, error) {
	disk, err := os.Open(path) //nolint:gosec // in the VM's directory
	if err != nil {
		return nil, err
	}
	defer func() { _ = disk.Close() }() // nothing was written
	info, err := disk.Stat()
	if err != nil {
		return nil, err
	}
	fs, err := iso9660.Read(file.New(disk, true), info.Size(), 0, blockBytes)
	if err != nil {
		return nil, err
	}
	text, err := fs.ReadFile(originalFile)
	if err != nil { // most disks have none
		text, err = fs.ReadFile("user-data")
	}
	if err != nil {
		return nil, err
	}
	beside, _ := fs.ReadFile("vendor-data") // disks of earlier versions may have none
	first, own, err := divide(text, beside)
	if err != nil {
		return nil, err
	}
	var config struct {
		Users []user `json:"users"`
	}
	if err := json.Unmarshal(bytes.TrimPrefix(own, []byte(mark)), &config); err != nil || len(config.Users) != 1 {
		return nil, fmt.Errorf("it has %d users: %w", len(config.Users), err)
	}
	u := config.Users[0]
	first.User, first.PasswordHash, first.SSHKeys = u.Name, strings.TrimPrefix(u.Hash, noPassword), u.Keys
	return first, nil
}

// divide separates the caller's user data from our configuration in the user data and vendor data.
func divide(text, beside []byte) (first *types.FirstBoot, own []byte, err error) {
	first = &types.FirstBoot{}
	if len(beside) == 0 || bytes.HasPrefix(beside, []byte(hookMark)) {
		return first, text, nil
	}
	first.UserData = string(text)
	raw, several := bytes.CutPrefix(beside, []byte(archiveMark))
	if !several {
		return first, beside, nil
	}
	var parts []part
	if err := json.Unmarshal(raw, &parts); err != nil || len(parts) == 0 {
		return nil, nil, fmt.Errorf("it has %d parts: %w", len(parts), err)
	}
	return first, []byte(parts[0].Content), nil
}
