package image

const (
	dockerFile = "/etc/docker/daemon.json"
	// dockerConfig disables Docker's iptables rules, which gVisor does not support: the userland proxy publishes ports, and the sandbox's
	// kernel forwards outbound traffic. It also disables the default image store of Docker 29, which needs an overlay on the root.
	dockerConfig = `{"iptables": false, "ip6tables": false, "features": {"containerd-snapshotter": false}}` + "\n"
	// releasedDockerConfig is in the images of version 0.2.
	releasedDockerConfig = `{"iptables": false, "ip6tables": false}` + "\n"
)

// docker configures Docker to start in a sandbox without further setup. A user's own configuration is left unchanged.
func (f finalizer) docker() error {
	if f.exists(dockerFile) {
		return f.updateDocker()
	}
	return f.WriteFile(dockerFile, []byte(dockerConfig), f.attr(0o644))
}

// updateDocker replaces the configuration that an earlier version wrote.
func (f finalizer) updateDocker() error {
	if text, _ := f.ReadFile(dockerFile, maxTextFile); string(text) != releasedDockerConfig { // an unreadable file is not ours
		return nil
	}
	return f.WriteFile(dockerFile, []byte(dockerConfig), f.attr(0o644))
}
