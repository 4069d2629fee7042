package harness

import (
	"net/http"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// ServeBucket adds a host that serves the S3 bucket "kept" at the given address.
func (c *Cluster) ServeBucket(at string) gofakes3.Backend {
	c.tb.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket("kept"); err != nil {
		c.tb.Fatal(err)
	}
	host := c.Lab.Machine("s3")
	for name := range c.Lab.machines { // an ARP lookup from before the host existed would also fail new connections
		c.Lab.ip("-n", c.Lab.prefix+name, "neigh", "flush", "to", host.Addr.String())
	}
	l, err := host.Listen(c.tb.Context(), at)
	if err != nil {
		c.tb.Fatal(err)
	}
	srv := &http.Server{Handler: gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server(), ReadHeaderTimeout: time.Minute}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	c.tb.Cleanup(func() { _ = srv.Close(); <-served })
	return backend
}
