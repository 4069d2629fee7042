package recipe

// ServicesVariable is the template variable that selects whether its builds start services.
const ServicesVariable = "CLOISTER_SERVICES"

// StartOnBootVariable is the variable of a template or a create request that selects whether a sandbox runs the start command when it
// boots from its files: "on" or "off". The default is on, except for builds before 0.7.
const StartOnBootVariable = "CLOISTER_START_ON_BOOT"

// InitVariable is the variable of the guest agent that makes it hand PID 1 to systemd.
const InitVariable = "CLOISTER_INIT"

// The values of ServicesVariable. ServicesAuto starts services unless the template has a start command. ServicesSystemd leaves them to
// systemd as PID 1. ServicesDocker is ServicesAuto for Docker alone.
const (
	ServicesAuto    = "auto"
	ServicesDocker  = "docker"
	ServicesOn      = "on"
	ServicesOff     = "off"
	ServicesSystemd = "systemd"
)

// HasServices reports whether the finished template with these variables runs its services.
func HasServices(env map[string]string) bool {
	return env[ServicesVariable] == ServicesAuto || env[ServicesVariable] == ServicesOn || UsesSystemd(env) || StartsOnlyDocker(env)
}

// StartsOnlyDocker reports whether a template with these variables starts Docker and no other service.
func StartsOnlyDocker(env map[string]string) bool { return env[ServicesVariable] == ServicesDocker }

// UsesSystemd reports whether a template with these variables selects systemd. Only gVisor runs it.
func UsesSystemd(env map[string]string) bool { return env[ServicesVariable] == ServicesSystemd }

// UseSystemPath starts the scripts that Cloister itself runs as root. Every user can write to /usr/local, which most images search first.
const UseSystemPath = `export PATH="/usr/sbin:/usr/bin:/sbin:/bin:$PATH"; `
