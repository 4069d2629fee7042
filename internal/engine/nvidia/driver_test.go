package nvidia

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const information = "Model: \t\t NVIDIA H200\nGPU UUID: \t GPU-1f\nBus Location: \t 0000:19:00.0\nDevice Minor: \t 3\nGPU Excluded:\t No\n"

func TestParseInformation(t *testing.T) {
	if g, ok := parseInformation("0000:19:00.0", information); !ok || g != (GPU{"0000:19:00.0", "GPU-1f", "NVIDIA H200", 3}) {
		t.Errorf("got %+v, %t", g, ok)
	}
	for _, text := range []string{"", strings.Replace(information, "\t No", "\t Yes", 1)} {
		if g, ok := parseInformation("", text); ok {
			t.Errorf("%q: got %+v", text, g)
		}
	}
}

func FuzzParseInformation(f *testing.F) {
	f.Add(information)
	f.Fuzz(func(t *testing.T, text string) {
		if g, ok := parseInformation("", text); ok && (g.minor < 0 || g.minor > 255 || strings.Contains(g.Model, "\n")) {
			t.Errorf("got %+v", g)
		}
	})
}

func TestSelect(t *testing.T) {
	d := &Driver{GPUs: []GPU{{Address: "a", UUID: "GPU-aa", minor: 2}, {Address: "b", UUID: "GPU-bb", minor: 0}, {Address: "c", UUID: "GPU-cc", minor: 1}}}
	for list, want := range map[string]string{"all": "abc", "ALL,1": "abc", "2, 0": "ac", "gpu-BB,1": "b", "3": "", "-1": "", "GPU-a": "", "0,": ""} {
		gpus, err := d.Select(strings.Split(list, ","))
		got := ""
		for _, g := range gpus {
			got = fmt.Sprint(got, g.Address)
		}
		if got != want || errors.Is(err, errdefs.ErrInvalid) != (want == "") {
			t.Errorf("%q: got %q, %v; want %q", list, got, err, want)
		}
	}
}
