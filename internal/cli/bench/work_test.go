package bench

import (
	"math"
	"testing"
)

func TestCompareSteps(t *testing.T) {
	inside := []stepTimes{parseSteps("a 2000\nb 8000\nonly-inside 5\na warning\n")}
	got := compareSteps(inside, []stepTimes{parseSteps("a 1000\nb 1000\nonly-host 7\n")})
	if len(got) != 6 || math.Abs(got[5].Percentile(50)-4) > 1e-9 {
		t.Errorf("got %+v; want three times, two ratios and a mean of 4", got)
	}
	if got := compareSteps(inside, []stepTimes{nil}); len(got) != 3 {
		t.Errorf("without a host: got %+v; want three times", got)
	}
}
