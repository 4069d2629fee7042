package command

import (
	"fmt"
	"strconv"

	"github.com/spf13/pflag"
)

// cpuFlag is a flag value for a positive number of CPUs. It is 0 if the flag is not set.
type cpuFlag float64

func (p *cpuFlag) String() string { return strconv.FormatFloat(float64(*p), 'g', -1, 64) }

// Type returns the placeholder for help texts.
func (p *cpuFlag) Type() string { return "number" }

// Set parses the value. It rejects 0, which the API would read as the template's default.
func (p *cpuFlag) Set(text string) error {
	n, err := strconv.ParseFloat(text, 64)
	if err != nil || !(n >= MinCPUs && n <= MaxCPUs) {
		return fmt.Errorf("must be a number of CPUs, such as 2 or 0.5, and at most %d", MaxCPUs)
	}
	*p = cpuFlag(n)
	return nil
}

// MinCPUs is the API's unit; less would be rounded to 0. MaxCPUs is its limit, far above any real host.
const (
	MinCPUs = 0.001
	MaxCPUs = 1_000_000
)

// CPUVar adds the --cpus flag.
func CPUVar(f *pflag.FlagSet, at *float64, usage string) {
	f.Var((*cpuFlag)(at), "cpus", usage+"; alias: --cpu")
}
