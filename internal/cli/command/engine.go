package command

// EmulationWarning is the warning for a sandbox or VM that runs without KVM.
const EmulationWarning = "its node has no KVM, and emulation is slow and is no security boundary"

// EngineNames returns the names of the sandbox engines.
func EngineNames() []string { return []string{"gvisor", "qemu", "container"} }

// EngineSetting converts the argument of a command that sets a default engine. "default" removes the setting.
func EngineSetting(arg string) *string {
	if arg == "default" {
		arg = ""
	}
	return &arg
}
