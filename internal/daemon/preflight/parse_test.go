package preflight

import "testing"

func TestParseVersion(t *testing.T) {
	for in, want := range map[string]version{
		"6.18.44-fc": {6, 18}, "5.4": {5, 4}, "4.19.0+\n": {4, 19}, "6.1-rc1": {6, 1},
	} {
		if got, known := parseVersion(in); got != want || !known {
			t.Errorf("%q: %v, %v, want %v", in, got, known, want)
		}
	}
	for _, in := range []string{"", "6", "6.", "x.y", "-1.2", "6.x"} {
		if got, known := parseVersion(in); known {
			t.Errorf("%q: %v, want none", in, got)
		}
	}
}

func FuzzParsers(f *testing.F) {
	f.Add([]byte("MemTotal: 1 kB\n6.1\n"))
	f.Add([]byte("-P FORWARD DROP\n-N x\n-A x -i clo+ -j ACCEPT\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if v, known := parseVersion(string(data)); known && (v.major < 0 || v.minor < 0) {
			t.Errorf("version %v", v)
		}
		parseNumber(data)
		parseLegacy(string(data))
	})
}
