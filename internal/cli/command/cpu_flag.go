package command

import (
	"errors"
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
	if err != nil || !(n > 0 && n <= MaxCPUs) {
		return errors.New("must be a number of CPUs, such as 2 or 0.5")
	}
	*p = cpuFlag(n)
	return nil
}

// MaxCPUs is a sanity limit, far above any real host.
const MaxCPUs = 1 << 20

// CPUVar adds the --cpus flag.
func CPUVar(f *pflag.FlagSet, at *float64, usage string) {
	f.Var((*cpuFlag)(at), "cpus", usage+"; alias: --cpu")
}
