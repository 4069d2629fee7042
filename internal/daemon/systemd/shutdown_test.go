package systemd

import "testing"

func TestReadShutdown(t *testing.T) {
	for jobs, want := range map[string][2]bool{
		"":                                     {false, false},
		"12 multi-user.target start waiting\n": {false, false},
		"7 shutdown.target stop waiting\n":     {false, false},
		"5 poweroff.target start waiting\n9 shutdown.target start waiting\n": {true, false},
		"9 shutdown.target start waiting\n5 reboot.target start waiting\n":   {true, true},
		"5 kexec.target start waiting\n9 shutdown.target start waiting\n":    {true, true},
	} {
		if stopping, rebooting := readShutdown(jobs); [2]bool{stopping, rebooting} != want {
			t.Errorf("%q: stopping %t, rebooting %t; want %v", jobs, stopping, rebooting, want)
		}
	}
}

func FuzzReadShutdown(f *testing.F) {
	f.Add("9 shutdown.target start waiting\n5 reboot.target start waiting\n")
	f.Fuzz(func(t *testing.T, jobs string) {
		if stopping, rebooting := readShutdown(jobs); rebooting && !stopping {
			t.Error("a reboot without a shutdown")
		}
	})
}
