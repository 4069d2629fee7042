package command

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// GPUVars adds the flags that set the GPUs of a size. otherwise describes their default.
func GPUVars(f *pflag.FlagSet, size *client.Resources, otherwise string) {
	f.Func("gpus", "`N` whole GPUs per sandbox, or 0 for none (default: "+otherwise+")", func(text string) error {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < 0 || n > types.MaxGPUs {
			return fmt.Errorf("must be a whole number from 0 to %d", types.MaxGPUs)
		}
		size.GPUs = cmp.Or(n, client.NoGPUs)
		return nil
	})
	f.StringVar(&size.GPUModel, "gpu-model", "", "words of the GPUs' `MODEL`, such as h100 or a100-80gb")
}

// GPURow prints the GPUs of a size, if it has any.
func GPURow(w io.Writer, size client.Resources) {
	if size.GPUs > 0 {
		Row(w, "gpus", strings.TrimSpace(fmt.Sprint(size.GPUs, " ", size.GPUModel)))
	}
}
