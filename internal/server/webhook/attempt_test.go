package webhook

import (
	"encoding/json"
	"errors"
	"testing"
	"time"
)

func TestAttemptsAreLimitedAndStored(t *testing.T) {
	var r, loaded record
	for i := range 400 {
		r.addAttempt(Delivery{At: time.Unix(int64(i)*1800, 0), Took: time.Duration(i), State: []string{Delivered, Waiting}[i%2]})
	}
	text, err := json.Marshal(r)
	if err := errors.Join(err, json.Unmarshal(text, &loaded)); err != nil {
		t.Fatal(err)
	}
	if len(loaded.Attempts) != maxDeliveries || len(loaded.Hours) != 7*24+1 {
		t.Fatalf("%d attempts and %d hours", len(loaded.Attempts), len(loaded.Hours))
	}
	if got, want := loaded.Hours[7*24].Totals, (Totals{Count: 2, Failed: 1, Min: 398, Max: 399, Sum: 797}); got != want {
		t.Errorf("the last hour: %+v, want %+v", got, want)
	}
}
