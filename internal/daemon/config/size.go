package config

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Size is a number of bytes, written as 512MiB, 512Mi, 1.5GiB, 10G or 4096. Units are powers of 1,024 even without the i, as in most tools
// for memory and disks.
type Size int64

var units = []struct { //nolint:gochecknoglobals // a table, never written
	suffix string
	bytes  float64
}{
	{"kib", 1 << 10},
	{"mib", 1 << 20},
	{"gib", 1 << 30},
	{"tib", 1 << 40},
	{"pib", 1 << 50},
	{"ki", 1 << 10},
	{"mi", 1 << 20},
	{"gi", 1 << 30},
	{"ti", 1 << 40},
	{"pi", 1 << 50},
	{"kb", 1 << 10},
	{"mb", 1 << 20},
	{"gb", 1 << 30},
	{"tb", 1 << 40},
	{"pb", 1 << 50},
	{"k", 1 << 10},
	{"m", 1 << 20},
	{"g", 1 << 30},
	{"t", 1 << 40},
	{"p", 1 << 50},
	{"b", 1},
}

// ParseSize reads a size of 0 or more bytes.
func ParseSize(text string) (Size, error) {
	number, factor := strings.ToLower(strings.TrimSpace(text)), 1.0
	for _, u := range units {
		if rest, ok := strings.CutSuffix(number, u.suffix); ok {
			number, factor = strings.TrimSpace(rest), u.bytes
			break
		}
	}
	n, err := strconv.ParseFloat(number, 64)
	switch {
	case err != nil && !errors.Is(err, strconv.ErrRange), n < 0, math.IsNaN(n):
		return 0, fmt.Errorf("size %q: expected a number with a unit, such as 512MiB or 10GiB", text)
	case n*factor >= math.MaxInt64:
		return 0, fmt.Errorf("size %q is too large", text)
	}
	return Size(n * factor), nil
}

// Set is part of pflag.Value.
func (s *Size) Set(text string) error {
	n, err := ParseSize(text)
	if err == nil {
		*s = n
	}
	return err
}

// String formats the size with the largest unit that divides it.
func (s *Size) String() string { return types.FormatSize(int64(*s)) }

// Type is part of pflag.Value.
func (s *Size) Type() string { return "size" }
