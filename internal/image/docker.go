package image

import "slices"

const (
	dockerFile = "/etc/docker/daemon.json"
	// dockerConfig selects Docker's defaults. The file exists for the scripts that edit it.
	dockerConfig = "{}\n"
	// vfsDockerConfig is for an image with layers of the driver vfs, which the default image store of Docker 29 would not show.
	vfsDockerConfig = `{"features": {"containerd-snapshotter": false}}` + "\n"
)

// releasedDockerConfigs returns the files of versions 0.2 to 0.5. They disable the rules that isolate Docker's networks.
func releasedDockerConfigs() []string {
	return []string{
		`{"iptables": false, "ip6tables": false}` + "\n",
		`{"iptables": false, "ip6tables": false, "features": {"containerd-snapshotter": false}}` + "\n",
	}
}

// docker writes Docker's configuration. A user's own is left unchanged.
func (f finalizer) docker() error {
	if f.exists(dockerFile) {
		return f.updateDocker()
	}
	return f.WriteFile(dockerFile, []byte(dockerConfig), f.attr(0o644))
}

// updateDocker replaces the configuration that an earlier version wrote.
func (f finalizer) updateDocker() error {
	if text, _ := f.ReadFile(dockerFile, maxTextFile); !slices.Contains(releasedDockerConfigs(), string(text)) { // an unreadable file is not ours
		return nil
	}
	config := dockerConfig
	if len(f.Glob("/var/lib/docker/vfs/dir/*")) > 0 {
		config = vfsDockerConfig
	}
	return f.WriteFile(dockerFile, []byte(config), f.attr(0o644))
}
