package warmpool

import "testing"

func TestUnderPressure(t *testing.T) {
	for _, c := range []struct {
		psi, info string
		want      bool
	}{
		{"", "", false},
		{"some avg10=0.50 avg60=0.00 avg300=0.00 total=1\nfull avg10=0.00", "MemTotal: 1000 kB\nMemAvailable:    500 kB\n", false},
		{"some avg10=12.00 avg60=0.00 avg300=0.00 total=1\n", "", true},
		{"", "MemTotal: 1000 kB\nMemAvailable:    49 kB\n", true},
		{"some avg10=90.00\n", "MemTotal: 1000 kB\nMemAvailable: 800 kB\n", false}, // one sandbox is at its own limit
		{"some avg10=90.00\n", "MemTotal: 1000 kB\nMemAvailable: 200 kB\n", true},
		{"some avg10=x\n", "MemTotal: x kB\n", false},
	} {
		if got := underPressure([]byte(c.psi), []byte(c.info)); got != c.want {
			t.Errorf("underPressure(%q, %q) = %v", c.psi, c.info, got)
		}
	}
	MemoryPressure()
}
