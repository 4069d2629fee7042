package api_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// runningVM returns the request for a VM that starts from the image "disk".
func runningVM(name string) *vms.Request {
	return &vms.Request{Name: name, Image: "disk", First: types.FirstBoot{User: "ada"}}
}

func TestUnconfirmedWriteKeepsDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVMCluster(t, nil)
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		admin.addImage(t, "disk")
		c.Records.Intercept("vms/", func(commit func()) error {
			_, updated := c.Records.VMNamed("", "a")
			if commit(); updated {
				return storetest.ErrTimeout
			}
			return nil
		})
		if _, err := c.VMs.Create(t.Context(), runningVM("a")); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("got %v, want the store's error", err)
		}
		synctest.Wait()
		if v, err := c.VMs.Get(t.Context(), "a"); err != nil || v.Status.State != types.VMRunning {
			t.Errorf("the VM whose record was committed: %+v, %v", v.Status, err)
		}
		c.Records.Intercept("", func(commit func()) error {
			time.AfterFunc(time.Second, commit)
			return storetest.ErrTimeout
		})
		admin.ok(t, "PUT", "/v1/files/late?complete=true", string(make([]byte, 1024)))
		if _, err := c.VMImages.Create(t.Context(), vmimages.Request{Name: "late", File: "late"}); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("got %v, want the store's error", err)
		}
		servertest.Sleep(2 * time.Second)
		late, err := c.VMImages.Find(t.Context(), "late")
		if err != nil {
			t.Fatal(err)
		}
		f, err := c.VMImages.Open(late.Digest)
		if err == nil {
			err = f.Close()
		}
		if err != nil {
			t.Errorf("the image whose record was committed: %v", err)
		}
	})
}
