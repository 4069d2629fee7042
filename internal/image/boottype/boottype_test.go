package boottype

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func disk(parts map[int]string) []byte {
	head := make([]byte, HeadBytes)
	copy(head[510:], "\x55\xaa")
	for at, text := range parts {
		copy(head[at:], text)
	}
	return head
}

func TestBootType(t *testing.T) {
	for name, test := range map[string]struct {
		parts map[int]string
		kind  types.ImageKind
		uefi  bool
	}{
		"CD":                    {parts: map[int]string{510: "\x00", 32769: "CD001"}, kind: types.ImageISO},
		"hybrid CD":             {parts: map[int]string{32769: "CD001"}, kind: types.ImageHybridISO},
		"GPT without boot code": {parts: map[int]string{512: "EFI PART", 1024: efiSystem, 1152: biosBoot}, uefi: true},
		"GPT with generic code": {parts: map[int]string{0: "3", 512: "EFI PART", 1024: efiSystem}, uefi: true},
		"GPT for both":          {parts: map[int]string{0: "3", 512: "EFI PART", 1024: efiSystem, 1152: biosBoot}},
		"GPT with syslinux":     {parts: map[int]string{0: "3", 512: "EFI PART", 1024: efiSystem, 1200: "\x04"}},
		"MBR without boot code": {parts: map[int]string{450: "\xef"}, uefi: true},
		"MBR for both":          {parts: map[int]string{0: "3", 450: "\xef"}},
	} {
		if head := disk(test.parts); Kind(head) != test.kind || NeedsUEFI(head) != test.uefi {
			t.Errorf("%s: kind %q, UEFI %t", name, Kind(head), NeedsUEFI(head))
		}
	}
}

func FuzzBootType(f *testing.F) {
	f.Add(disk(map[int]string{512: "EFI PART", 1024: efiSystem})[:1200])
	f.Fuzz(func(t *testing.T, head []byte) {
		if (NeedsUEFI(head) || Kind(head) != "") && len(head) < sector {
			t.Errorf("recognized an image of %d bytes", len(head))
		}
	})
}
